"""The chart of Muster's ratios to other systems."""

import math
from collections.abc import Iterator, Sequence
from html import escape

from .rows import Row

WIDTH, LINE, MARGIN = 820, 19, 16
OTHER_X, EQUAL_X, DOUBLING = 270, 570, 64
# The ends of the axis. A bar stops there, and its label has the ratio.
RATIO_MIN, RATIO_MAX = 0.25, 8
TICKS = (RATIO_MIN, 0.5, 1, 2, 4, RATIO_MAX)
AHEAD, BEHIND = "#0072b2", "#e69f00"
TITLE = "Muster's figure divided by the other system's"


def svg(rows: Sequence[Row]) -> str:
    """It has its own background, because an image cannot see the theme of the page around it."""
    parts, top = [text(MARGIN, 28, TITLE, 'font-size="16"')], 60
    for x, colour, label in ((540, AHEAD, "Muster is ahead"), (680, BEHIND, "Muster is behind")):
        parts += [bar(x, x + 12, 28, colour), text(x + 18, 28, label)]
    for are_rates in (True, False):
        if shown := [row for row in rows if row.ours.endswith("/s") == are_rates]:
            parts += panel(shown, top, are_rates)
            top += (len(shown) + 2) * LINE
    height = top - LINE
    return "\n".join([
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" width="{WIDTH}" height="{height}"',
        '  font-family="DejaVu Sans, Helvetica, Arial, sans-serif" font-size="12" fill="#222">',
        f"<title>{TITLE}</title>",
        f'<rect width="{WIDTH}" height="{height}" rx="6" fill="#fff"/>',
        *parts,
        "</svg>\n",
    ])


def panel(rows: Sequence[Row], top: int, are_rates: bool) -> Iterator[str]:
    yield text(MARGIN, top, "Rates: higher is better" if are_rates else "Times: lower is better", 'font-weight="bold"')
    yield text(OTHER_X, top, "Compared with", 'font-weight="bold"')
    for tick in TICKS:
        yield text(position(tick), top, f"{tick:g}", 'text-anchor="middle"')
    for index, row in enumerate(rows, 1):
        y, ratio = top + index * LINE, float(row.ratio)
        if index % 2:
            yield f'<rect x="{MARGIN // 2}" y="{y - 14}" width="{WIDTH - MARGIN}" height="{LINE}" fill="#f2f2f2"/>'
        yield text(MARGIN, y, row.measure) + text(OTHER_X, y, row.other)
        end = position(ratio)
        yield bar(EQUAL_X, end, y, AHEAD if (ratio > 1) == are_rates else BEHIND)
        yield text(end + 5, y, row.ratio) if ratio >= 1 else text(end - 5, y, row.ratio, 'text-anchor="end"')
    yield f'<path d="M{EQUAL_X} {top + 5}v{len(rows) * LINE}" stroke="#222"/>'


def position(ratio: float) -> int:
    return round(EQUAL_X + DOUBLING * math.log2(min(max(ratio, RATIO_MIN), RATIO_MAX)))


def bar(start: int, end: int, baseline: int, colour: str) -> str:
    return f'<rect x="{min(start, end)}" y="{baseline - 10}" width="{abs(end - start)}" height="11" fill="{colour}"/>'


def text(x: int, y: int, markdown: str, attributes: str = "") -> str:
    return f'<text x="{x}" y="{y}" {attributes}>{escape(markdown.replace("`", ""))}</text>'
