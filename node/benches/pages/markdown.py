"""Tables, paragraphs and numbers as the manual writes them."""

import math
import textwrap
from collections.abc import Iterable, Sequence

WIDTH = 120
BEGIN = "<!-- begin: written by node/benches/run.py -->"
END = "<!-- end -->"


def between_marks(page: str, text: str) -> str:
    """Replaces the generated part of a page."""
    before, rest = page.split(BEGIN)
    _, after = rest.split(END)
    return f"{before}{BEGIN}\n\n{text}\n\n{END}{after}"


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    lines = [f"| {' | '.join(row)} |" for row in (header, *rows)]
    lines.insert(1, "|---" * len(header) + "|")
    return "\n".join(lines)


def paragraph(text: str) -> str:
    words = " ".join(text.split())
    return textwrap.fill(words, WIDTH, break_long_words=False, break_on_hyphens=False)


def number(value: float, digits: int = 3) -> str:
    """Rounds to significant digits, without an exponent."""
    if value == 0:
        return "0"
    rounded = float(f"{value:.{digits}g}")
    decimals = digits - 1 - math.floor(math.log10(abs(rounded)))
    return f"{rounded:,.{max(0, decimals)}f}"


def size(count: float) -> str:
    """A number of bytes."""
    for unit, scale in (("GiB", 2**30), ("MiB", 2**20), ("KiB", 2**10)):
        if abs(count) >= scale:
            return f"{number(count / scale, 2)} {unit}"
    return f"{number(count, 2)} B"
