#!/usr/bin/env python3
"""Fails if the Rust files of this repository cram too many statements together. Each idiom is right in a few places, such as a swap."""

import re
import subprocess
import sys
from pathlib import Path

LIMIT = 50
# Each idiom, and what to write in its place.
IDIOMS = {
    r"\blet \([^=;\n]*,[^=;\n]*\)(:[^=;\n]*)? =\s+\(": "instead of `let (a, b) = (x, y)`, give each binding its own `let`",
    r"(?m)^ *\([^=;\n]*,[^=;\n]*\) =\s+\(": "instead of `(a, b) = (x, y)`, give each assignment its own line",
    r"(?m)^ *true =>": "instead of a `match` on a `bool`, write an `if`",
    r"\.filter\((move )?\|_\|": "instead of `.filter(|_| condition)`, write an `if`",
    r"\b[A-Z]\w*::from_iter\(": "instead of `Vec::from_iter(…)`, end the chain with `.collect()`",
}


def main() -> int:
    names = subprocess.check_output(["git", "ls-files", "*.rs", ":!*/golden/*"], text=True).splitlines()
    sources = {name: Path(name).read_text() for name in names if Path(name).exists()}
    failed = False
    for pattern, advice in IDIOMS.items():
        places = [
            f"{name}:{len(text[: found.end()].splitlines())}" for name, text in sources.items() for found in re.finditer(pattern, text)
        ]
        if len(places) > LIMIT:
            print(*places, f"{len(places)} places, and at most {LIMIT} are allowed: {advice}", sep="\n")
            failed = True
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
