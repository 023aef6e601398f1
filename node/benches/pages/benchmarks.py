"""The benchmark page, and the file that keeps its figures between runs."""

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import median, mode

from . import chart
from .markdown import number, paragraph, table
from .questions import BENCHMARKS, QUESTIONS, Benchmark, Question
from .rows import Json, Row

__all__ = ["Figures", "Json", "read", "write"]

PAGE, FIGURES, CHART = "benchmarks.md", "benchmarks/figures.json", "benchmarks/ratios.svg"

INTRODUCTION = """Three nodes and the load generator share one machine, so ratios say more than absolute figures. Figures are medians,
    and the compared systems alternate. A ratio is Muster's figure divided by the other. It is the median of the ratios within each
    round, so it can differ from the ratio of the two figures shown. Where a table shows no ratios of rounds, it is the ratio of the
    medians."""
# By the name of the directory that Cargo puts the binaries in.
BUILDS = {
    "dist": "The binaries are those of the packages, from `deploy/build.sh`.",
    "release": """The binaries are from `cargo build --release`, like those of `cargo install`. The packages also use LTO and
        [PGO](decisions/code.md#164-releases-are-optimized-with-a-profile-against-an-old-glibc), which saves CPU time.""",
}
COMMANDS = """\
    python3 node/benches/run.py                         # builds the binaries of a release, and runs every benchmark
    python3 node/benches/run.py --only writes failover  # runs the commands that contain one of these texts
    python3 node/benches/run.py --only                  # only writes this page"""
REPEATING = """`run.py` writes this page and the README's table after each command, and drops the figures of any other machine.
    With `--output`, it writes to another directory. `run.py --help` lists what the comparisons need. The scripts take built
    binaries from `MUSTER_BIN_DIR`, and some install libraries with pip, into `target` or `BENCH_CACHE`."""
OTHERS = """`compare.py OTHER/muster-node` compares two builds in alternating rounds, and `replay.py` measures
    [scaling](scaling-policies.md) with real arrivals. `calls.py`, `fairness.py`, `growth.py`, `launches.py`, `memory.py` and
    `cargo bench -p muster-bench --bench billing` or `placements` measure more than this page shows."""


@dataclass(frozen=True)
class Figures:
    """What one command has measured."""

    date: str
    commit: str
    machine: str
    build: str
    fdatasync_ms: float
    rows: list[Row]

    @staticmethod
    def of(benchmark: Benchmark, record: Json, build: str) -> "Figures":
        machine = "{cpus} cores ({model}), {memory_gb} GiB and Linux {kernel}".format(**record["machine"])
        rows = list(benchmark.rows(record["results"]))
        return Figures(record["date"][:10], record["commit"], machine, build, record["fdatasync_p50_ms"], rows)

    def is_comparable(self, other: "Figures") -> bool:
        return self.machine == other.machine


def read(directory: Path) -> dict[str, Figures]:
    """The figures by their command."""
    file = directory / FIGURES
    stored = json.loads(file.read_text()) if file.exists() else {}
    return {command: Figures(**found | {"rows": [Row(*row) for row in found["rows"]]}) for command, found in stored.items()}


def write(directory: Path, figures: Mapping[str, Figures]) -> None:
    """Drops the figures of commands that no longer exist."""
    measured = {benchmark: figures[benchmark.command] for benchmark in BENCHMARKS if benchmark.command in figures}
    stored = {benchmark.command: asdict(found) for benchmark, found in measured.items()}
    rows = [row for benchmark, found in measured.items() if benchmark.is_charted for row in found.rows]
    (directory / FIGURES).parent.mkdir(parents=True, exist_ok=True)
    (directory / FIGURES).write_text(json.dumps(stored, indent=1, ensure_ascii=False) + "\n")
    (directory / CHART).write_text(chart.svg([row for row in rows if row.ratio and not row.measure.startswith("…")]))
    (directory / PAGE).write_text("\n\n".join(page(measured)) + "\n")


def page(measured: Mapping[Benchmark, Figures]) -> Iterator[str]:
    yield from ("# Benchmarks", "<!-- written by node/benches/run.py -->", paragraph(INTRODUCTION))
    if measured:
        yield paragraph(origin(list(measured.values())))
    yield f"![{chart.TITLE}, on a logarithmic scale]({CHART})"
    for question in QUESTIONS:
        yield from section(question, measured)
    yield from ("## Repeating the benchmarks", COMMANDS, paragraph(REPEATING), paragraph(OTHERS))


def origin(figures: Sequence[Figures]) -> str:
    machine = figures[0].machine
    dates, commits = (" and ".join(sorted(set(values))) for values in zip(*((each.date, each.commit) for each in figures), strict=True))
    sync = number(median(each.fdatasync_ms for each in figures), 2)
    return f"""The machine has {machine}, and `fdatasync` takes {sync} ms. The figures were measured on {dates}, at commit
        {commits}. {binaries(usual_build(figures))}"""


def usual_build(figures: Iterable[Figures]) -> str:
    return mode(each.build for each in figures)


def binaries(build: str) -> str:
    return BUILDS.get(build, f"The binaries are from a directory named `{build}`.")


def section(question: Question, measured: Mapping[Benchmark, Figures]) -> Iterator[str]:
    yield f"## {question.title}"
    if rows := [row for benchmark in question.benchmarks if benchmark in measured for row in measured[benchmark].rows]:
        yield figures_table(rows)
    yield from map(paragraph, question.method.split("\n\n"))
    builds = {measured[each].build for each in question.benchmarks if each in measured}
    yield from (paragraph(binaries(build)) for build in sorted(builds) if build != usual_build(measured.values()))
    yield "\n".join(f"    {each.command}{'' if each in measured else '  # not measured'}" for each in question.benchmarks)


def figures_table(rows: Sequence[Row]) -> str:
    """Leaves out empty columns."""
    lines = [("Measure", "Muster", "Range of its trials", "Compared with", "Ratio", "Ratios of the rounds")]
    lines += [(row.measure, row.ours, row.trials, row.other and f"{row.other}: {row.theirs}", row.ratio, row.spread) for row in rows]
    columns = [column for column in zip(*lines, strict=True) if any(column[1:])]
    header, *cells = zip(*columns, strict=True)
    return table(header, cells)
