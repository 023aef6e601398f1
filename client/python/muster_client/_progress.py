"""Tells how far a `map` has come."""

import sys
import time
from collections.abc import Callable
from dataclasses import dataclass

# The pause between lines is a tenth of the time so far, within these limits.
PAUSE_MIN_S = 1.0
PAUSE_MAX_S = 30.0


@dataclass(frozen=True)
class Progress:
    """`done` includes `failed`. `total` is known if the inputs have a length, or once they have ended."""

    done: int
    failed: int
    total: int | None


class Reporter:
    """Prints whole lines, which mix with the program's own output and also suit logs and notebooks."""

    def __init__(self, name: str, wanted: bool | Callable[[Progress], object] | None) -> None:
        self._name = name
        self._callback = wanted if callable(wanted) else None
        self._prints = wanted is True or (wanted is None and sys.stderr is not None and sys.stderr.isatty())
        self._prints_end = wanted is True
        self._began = time.monotonic()
        self._due = self._began + PAUSE_MIN_S

    def report(self, progress: Progress) -> None:
        if self._callback:
            self._callback(progress)
        elif self._prints and time.monotonic() >= self._due and progress.done != progress.total:
            self._print(progress)

    def end(self, progress: Progress) -> None:
        if self._prints_end:
            self._print(progress)

    def _print(self, progress: Progress) -> None:
        elapsed = time.monotonic() - self._began
        self._due = self._began + elapsed + min(max(elapsed / 10, PAUSE_MIN_S), PAUSE_MAX_S)
        self._prints_end = True
        total = "" if progress.total is None else f"/{progress.total}"
        failed = f", {progress.failed} failed" if progress.failed else ""
        print(f"{self._name}: {progress.done}{total} done{failed}, {elapsed:.1f} s", file=sys.stderr, flush=True)
