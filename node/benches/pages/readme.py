"""The README's table, which is a selection of the benchmark page's rows."""

from collections.abc import Iterator, Mapping

from .benchmarks import Figures
from .markdown import between_marks, table
from .questions import BROWSERS, COLD_SANDBOX, COSTS, EVERYDAY, FAILOVER

# The label in the README, and the benchmark and measure that it shows.
LINES = (
    ("warm requests", EVERYDAY, "GET, 32 connections"),
    ("the same with 1,000 connections", EVERYDAY, "GET, 1,000 connections"),
    ("warm requests over HTTPS and HTTP/2", BROWSERS, "HTTPS and HTTP/2, a browser's headers"),
    ("requests to a Python handler", EVERYDAY, "Python template, 32 connections"),
    ("jobs from 8 senders, until their results are kept", EVERYDAY, "Jobs from 8 senders"),
    ("the same through `map`", EVERYDAY, "Jobs through `map`"),
    ("writes of one client", EVERYDAY, "Writes, 1 client"),
    ("cold start in a sandbox", COLD_SANDBOX, "Cold start, `sandbox`"),
    ("leader failover", FAILOVER, "Failover after SIGKILL"),
    ("memory of an idle node", COSTS, "Memory of an idle node (RSS)"),
)


def with_figures(page: str, figures: Mapping[str, Figures]) -> str:
    return between_marks(page, table(["", "Muster", "For comparison"], list(lines(figures))))


def lines(figures: Mapping[str, Figures]) -> Iterator[list[str]]:
    """Leaves out what has not been measured."""
    for label, benchmark, measure in LINES:
        if found := figures.get(benchmark.command):
            rows = [row for row in found.rows if row.measure == measure]
            yield [label, rows[0].ours, "; ".join(f"{row.other}: {row.theirs}" for row in rows if row.other)]
