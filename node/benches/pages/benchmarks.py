"""The benchmark page, and the file that keeps its figures between runs."""

import json
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path

from counts import CHECKED, RECORDED

from . import chart
from .markdown import bullet, number, paragraph, table
from .questions import BENCHMARKS, QUESTIONS, Benchmark, Question
from .rows import Json, Row

__all__ = ["Figures", "Json", "read", "write"]

PAGE, FIGURES, CHART = "benchmarks.md", "benchmarks/figures.json", "benchmarks/ratios.svg"

INTRODUCTION = """Three nodes and the load generator share one machine, so ratios say more than absolute figures. Do not compare figures
    from different [machines](#machines). Figures are medians, and the compared systems alternate. A ratio is Muster's figure divided
    by the other. It is the median of the ratios within each round, so it can differ from the ratio of the two figures shown. Where a
    table shows no ratios of rounds, it is the ratio of the medians."""
COUNTS = """`counts.py` counts the work of the thread that serves a request, under callgrind and without the kernel. The counts depend
    on the kind of CPU, but hardly on its speed or load. These are the recorded counts that [the tests](testing.md) compare a build
    with. They are from `cargo build --release`, which has neither LTO nor PGO."""
COMMANDS = """\
    python3 node/benches/run.py                         # builds the binaries of a release, and runs every benchmark
    python3 node/benches/run.py --only writes failover  # runs the commands that contain one of these texts
    python3 node/benches/run.py --only                  # only writes this page, as needed after counts.py --record"""
REPEATING = """`run.py` writes this page after each command. A benchmark that does not run, or fails, keeps its figures with their
    machine and date. `run.py --help` lists the packages that the comparisons need. The scripts take built binaries from
    `MUSTER_BIN_DIR`, and some install libraries with pip."""
OTHERS = """`compare.py OTHER/muster-node` compares two builds in alternating rounds, and `replay.py` measures
    [scaling](scaling-policies.md) with real arrivals. `calls.py`, `fairness.py`, `growth.py`, `launches.py`, `memory.py` and
    `cargo bench -p muster-bench --bench billing` or `placements` measure more than this page shows."""


@dataclass(frozen=True)
class Figures:
    """What one command has measured. A string is empty if its value is not known."""

    date: str
    commit: str
    machine: str
    fdatasync: str
    rows: list[Row]
    # A caveat about this run, which can be added to the file by hand.
    note: str = ""

    @staticmethod
    def of(benchmark: Benchmark, record: Json) -> "Figures":
        machine = "{cpus} cores ({model}), {memory_gb} GiB, Linux {kernel}".format(**record["machine"])
        fdatasync = f"{number(record['fdatasync_p50_ms'], 2)} ms"
        return Figures(record["date"][:10], record["commit"], machine, fdatasync, list(benchmark.rows(record["results"])))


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
    machines = dict.fromkeys(found.machine for found in measured.values())
    letters = {machine: chr(ord("A") + index) for index, machine in enumerate(machines)}
    yield from ("# Benchmarks", "<!-- written by node/benches/run.py -->", paragraph(INTRODUCTION))
    yield f"![{chart.TITLE}, on a logarithmic scale]({CHART})"
    for question in QUESTIONS:
        yield from section(question, measured, letters)
    yield from ("## How much work is a warm request?", counts(), paragraph(COUNTS))
    yield "## Machines"
    yield "\n".join(bullet(f"Machine {letter} has {machine}.") for machine, letter in letters.items())
    yield from ("## Repeating the benchmarks", COMMANDS, paragraph(REPEATING), paragraph(OTHERS))


def section(question: Question, measured: Mapping[Benchmark, Figures], letters: Mapping[str, str]) -> Iterator[str]:
    yield f"## {question.title}"
    own = [measured[benchmark] for benchmark in question.benchmarks if benchmark in measured]
    if own:
        yield figures_table(own, letters)
    yield paragraph(question.method)
    commands = defaultdict(list)
    for benchmark in question.benchmarks:
        found = measured.get(benchmark)
        commands[(origin(found, letters), found.note) if found else ("Not measured", "")].append(f"`{benchmark.command}`")
    yield "\n".join(bullet(f"{where}: {', '.join(listed)}. {note}") for (where, note), listed in commands.items())


def figures_table(own: Sequence[Figures], letters: Mapping[str, str]) -> str:
    """Leaves out empty columns. Rows name their machine and date only if these differ."""
    is_mixed = len({(found.machine, found.date) for found in own}) > 1
    lines = [("Measure", "Muster", "Compared with", "Ratio", "Ratios of the rounds", "Machine, date")]
    for found in own:
        where = f"{letters[found.machine]}, {found.date}" if is_mixed else ""
        for row in found.rows:
            lines.append((row.measure, row.ours, row.other and f"{row.other}: {row.theirs}", row.ratio, row.spread, where))
    columns = [column for column in zip(*lines, strict=True) if any(column[1:])]
    header, *rows = zip(*columns, strict=True)
    return table(header, rows)


def origin(found: Figures, letters: Mapping[str, str]) -> str:
    details = (found.commit and f"commit {found.commit}", found.fdatasync and f"`fdatasync` {found.fdatasync}")
    return ", ".join([f"[Machine {letters[found.machine]}](#machines)", found.date, *filter(None, details)])


def counts() -> str:
    rows = [
        (workload, *(f"{found[measure]:,.0f}" for measure in CHECKED), f"`{kind}`")
        for kind, workloads in json.loads(RECORDED.read_text()).items()
        for workload, found in workloads.items()
    ]
    return table(("Request", *(measure.capitalize() for measure in CHECKED), "CPU"), rows)
