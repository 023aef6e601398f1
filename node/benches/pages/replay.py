"""The replay of real arrivals, on the page about scaling policies."""

import itertools
import statistics

from .benchmarks import Json
from .markdown import paragraph, table

BEGIN = "<!-- begin: written by node/benches/replay.py -->"
END = "<!-- end: written by node/benches/replay.py -->"
SOURCES = ("live", "simulated", "ideal")


def with_section(page: str, text: str) -> str:
    """Replaces the text between the marks."""
    before, rest = page.split(BEGIN)
    _, after = rest.split(END)
    return f"{before}{BEGIN}\n\n{text}\n\n{END}{after}"


def section(results: list[Json], commit: str, machine: Json, engine: str) -> str:
    """`results` has one entry for each function of each run."""
    method = f"""Measured once, at commit {commit} with the {engine} engine on {machine["cpus"]} cores ({machine["model"]}).
        Each cell gives **live / simulated / ideal**, as the mean of four functions."""
    groups = itertools.groupby(results, lambda result: (result["trace"], result["settings"], result["load_ms"]))
    rows = [
        (f"`{trace}`", settings, f"{load_ms:,} ms", *cells(list(group))) for (trace, settings, load_ms), group in groups
    ]
    close = sum(result["live"]["wait_ms"] <= 1.5 * result["ideal"]["wait_ms"] + 15 for result in results)
    waits = [result["live"]["wait_ms"] - result["simulated"]["wait_ms"] for result in results]
    awake = [result["live"]["awake_seconds"] / result["simulated"]["awake_seconds"] for result in results]
    summary = f"""{sum(result["live"]["errors"] for result in results)} requests failed. {close} of {len(results)}
        functions waited at most 1.5 times as long as under the ideal rule, plus 15 ms. The live wait of a function differs
        from the simulated one by {min(waits):+.0f} to {max(waits):+.0f} ms (median {statistics.median(waits):+.0f}), and
        its time awake is {min(awake):.2f} to {max(awake):.2f} times the simulated one."""
    header = ("Trace", "Settings", "Start-up", "Mean wait, ms", "Awake, s", "Launches")
    return "\n\n".join([paragraph(method), table(header, rows), paragraph(summary)])


def cells(results: list[Json]) -> list[str]:
    return [
        " / ".join(f"{statistics.mean(result[source][measure] for result in results):,.0f}" for source in SOURCES)
        for measure in ("wait_ms", "awake_seconds", "launches")
    ]
