"""The benchmarks of the published run, and the page that shows their results."""

import statistics
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from support.routes import LOCAL, NGINX, REMOTE
from warm_path import WORKLOADS, Rounds, better_proxy, series

from .markdown import bullet, number, paragraph, table

# The line of JSON that a script prints, or a part of it.
Json = Mapping[str, Any]
# What is measured, Muster's figure, and what it is compared with.
Row = tuple[str, str, str]


@dataclass(frozen=True)
class Benchmark:
    command: str
    # Options that replace those of the command in a run that only shows that everything works.
    smoke: str
    # Binaries in `PATH`, or `sandbox` and `docker` for these engines.
    needs: tuple[str, ...]
    rows: Callable[[Json], Iterator[Row]]
    method: str = ""


def ratio(ours: Sequence[float], theirs: Sequence[float]) -> str:
    """The median of the ratios within a round."""
    return f"{statistics.median(a / b for a, b in zip(ours, theirs, strict=True)):.2f}"


def beside_proxy(title: str, rounds: Rounds, measure: str, unit: str) -> Row:
    proxy = better_proxy(rounds, measure)
    ours, theirs = series(rounds, LOCAL, measure), series(rounds, proxy, measure)
    compared = f"{proxy}: {number(statistics.median(theirs))}{unit} ({ratio(ours, theirs)})"
    return title, number(statistics.median(ours)) + unit, compared


def warm_path(engine: str) -> Callable[[Json], Iterator[Row]]:
    def rows(results: Json) -> Iterator[Row]:
        for name, rounds in results.items():
            if name == "latency":
                yield beside_proxy("Warm p50, 1 connection", rounds, "p50_us", " µs")
                yield beside_proxy("Warm p99, 1 connection", rounds, "p99_us", " µs")
            elif name == "large":
                yield beside_proxy("Download", rounds, "download", " MiB/s")
            else:
                yield beside_proxy(f"{WORKLOADS[name].title}, `{engine}`", rounds, "per_second", "/s")
                yield beside_proxy("… CPU per request", rounds, "cpu_us", " µs")

    return rows


def forwarding(results: Json) -> Iterator[Row]:
    for slots in ("free", "full"):
        title = f"Through another node, {slots} slots"
        for label, measure, unit in ((title, "per_second", "/s"), ("… CPU per request", "cpu_us", " µs")):
            ours, theirs = (series(results[slots], route, measure) for route in (REMOTE, NGINX))
            compared = f"two nginx: {number(statistics.median(theirs))}{unit} ({ratio(ours, theirs)})"
            yield label, number(statistics.median(ours)) + unit, compared


def beside_etcd(title: str) -> Callable[[Json], Iterator[Row]]:
    def rows(results: Json) -> Iterator[Row]:
        for clients, result in results.items():
            ours, etcd = ([each["per_second"] for each in result["rounds"][name]] for name in ("muster", "etcd"))
            compared = f"etcd: {number(statistics.median(etcd))} ({ratio(ours, etcd)})"
            who = "1 client" if clients == "1" else f"{clients} clients"
            yield f"{title}, {who}", number(statistics.median(ours)), compared

    return rows


def jobs(results: Json) -> Iterator[Row]:
    names = {"dramatiq": "Dramatiq", "celery": "Celery", "writes": "writes of 1 client", "tenth": "of 10,000"}
    for part, title, unit in (
        ("finished", "Finished jobs, Python template", "/s"),
        ("ordered", "… with one ordering key", "/s"),
        ("backlog", "… of a backlog of 100,000", "/s"),
        ("start", "From sending a job to its start, p50", " ms"),
    ):
        ours = results[part]["muster"]
        others = (
            f"{names[name]}: {number(statistics.median(theirs))}{unit} ({ratio(ours, theirs)})"
            for name, theirs in results[part].items()
            if name != "muster"
        )
        yield title, number(statistics.median(ours)) + unit, "; ".join(others)


def cold_start(results: Json) -> Iterator[Row]:
    for engine, result in results.items():
        p50 = {name: f"{number(statistics.median(times))} ms" for name, times in result["times_ms"].items()}
        alone = f"Docker alone: {p50['joined']}" if engine == "docker" else f"bare process: {p50['bare']}"
        yield f"Cold start, `{engine}`", p50["muster"], alone
        yield f"Paused instance, `{engine}`", p50["muster, paused"], ""


def handlers(results: Json) -> Iterator[Row]:
    for language, server in (("Python", "uvicorn"), ("Node", "`node:http`")):
        for title, figure, unit in (
            (f"{language} template: p50, 1 connection", "p50_us", " µs"),
            ("… 32 connections", "per_second", "/s"),
            ("… with `concurrency = 32`", "concurrent_per_second", "/s"),
        ):
            if found := results["requests"].get(f"{language.lower()}_{figure}"):
                compared = f"{server} and nginx: {number(found['nginx'])}{unit} ({found['ratio']:.2f})"
                yield title, number(found["muster"]) + unit, compared
    for name, start in results["cold_starts"].items():
        yield f"Cold start of `{name}`", f"{number(start['muster_ms'])} ms", f"by hand: {number(start['by_hand_ms'])} ms"


def launch_rate(results: Json) -> Iterator[Row]:
    yield "Sandboxes launched and removed", f"{number(results['per_second'])}/s", ""


def hosts(results: Json) -> Iterator[Row]:
    voters, *larger, failures = results.values()
    for count, result in zip(list(results)[1:-1], larger, strict=True):
        total, leader = (f"{number(100 * result[name], 2)} %" for name in ("cores_per_host", "leader_cores_per_host"))
        yield f"An idle host of {count}: share of a core", f"{total}, {leader} on the leader", ""
        compared = f"5 hosts: {number(voters['write_p50_ms'])} ms ({result['write_p50_ratio']:.2f})"
        yield "… write p50, 1 client", f"{number(result['write_p50_ms'])} ms", compared
    down = f"{failures['learner_down_seconds']:.1f} s, {failures['leader_down_seconds']:.1f} s"
    yield "… until a killed learner, or leader, is `down`", down, ""
    yield "… hosts falsely `down`", str(sum(result["false_downs"] for result in results.values())), ""


def failover(results: Json) -> Iterator[Row]:
    gap = {name: f"{number(result['median_ms'])} ms" for name, result in results.items()}
    yield "Failover after SIGKILL", gap["muster"], f"etcd: {gap['etcd']}; tuned: {gap['etcd-50-250']}"
    yield "Failover after SIGTERM", gap["muster-planned"], ""


def replacement(results: Json) -> Iterator[Row]:
    for role, seconds in results.items():
        yield f"Replacing a killed {role}'s instance", f"{seconds:.1f} s", ""


def density(results: Json) -> Iterator[Row]:
    yield "Memory of an idle sandbox", f"{number(results['MiB for each'], 2)} MiB", ""


def idle_memory(results: Json) -> Iterator[Row]:
    yield "Memory of an idle node (RSS)", f"{number(results['three nodes']['median_memory_bytes'] / 2**20, 2)} MiB", ""


def size(results: Json) -> Iterator[Row]:
    functions, invocations, schedules = (results[part] for part in ("functions", "invocations", "schedules"))
    yield f"Deploying {functions['count']:,} functions, each with a package", f"{number(functions['seconds'], 2)} s", ""
    idle = f"{number(functions['leader_mib'], 2)} MiB, {number(functions['leader_idle_cores'], 2)} cores"
    yield "The idle leader with these", idle, ""
    ended = f"Memory of each of {invocations['count']:,} ended async invocations"
    yield ended, f"{number(invocations['bytes_each'], 2)} B", ""
    due = f"Accepting the last of {schedules['count']:,} runs that are due together"
    yield due, f"{number(schedules['median_seconds'], 2)} s", ""


COSTS = Benchmark(
    "costs.py",
    "--functions 5000 --accounts 5000 --rows 20000 --seconds 1",
    ("ss",),
    idle_memory,
    "also measures the costs in [Cluster size](cluster-size.md).",
)

def sleep(storage: str) -> Callable[[Json], Iterator[Row]]:
    def rows(results: Json) -> Iterator[Row]:
        for name, result in results.items():
            if name == "sleepers":
                empty = f"without them: {number(result['% of a core without them'])} %"
                yield "CPU of a host with sleeping Python functions", f"{number(result['% of a core'])} % of a core", empty
                node, alone = (number(result[f"node's %{which}"]) for which in ("", " without them"))
                yield "… of its node alone", f"{node} %", f"without them: {alone} %"
                yield "… memory of each sleeper", f"{number(result['MiB for each'])} MiB", ""
                continue
            cold, awake = f"cold start: {number(result['cold p50 ms'])} ms", f"awake: {number(result['MiB awake'])} MiB"
            yield f"Wake from {storage}, `{name}`", f"{number(result['wake p50 ms'])} ms", cold
            yield "… memory asleep", f"{number(result['MiB asleep'])} MiB", awake

    return rows


def connectors(results: Json) -> Iterator[Row]:
    for kind, found in results.items():
        ordered = f"16 keys: {number(found['keys'])}/s; one key: {number(found['one key'])}/s"
        yield f"Finished messages, `{kind}` with `order=none`", f"{number(found['unordered'])}/s", ordered
        yield "… from sending one to its start, p50", f"{number(found['start p50 ms'])} ms", f"p99: {number(found['start p99 ms'])} ms"


BENCHMARKS = (
    Benchmark(
        "warm_path.py --rounds 5 --seconds 1 --large-mib 256 --only get post public latency large",
        "--rounds 1 --large-mib 8",
        ("nginx", "haproxy", "wrk", "curl"),
        warm_path("process"),
        """32 connections to a stock nginx as the function, with default node settings. The download comes from a Rust
        function. The comparison is the better of nginx and HAProxy as a plain proxy that adds the same headers in front
        of the same instance. Muster also authenticates, authorizes, limits concurrency and records usage.""",
    ),
    Benchmark(
        "warm_path.py --engine sandbox --rounds 5 --seconds 1 --only get post public",
        "--rounds 1",
        ("sandbox", "nginx", "haproxy", "wrk", "curl"),
        warm_path("sandbox"),
    ),
    Benchmark(
        "forwarding.py --rounds 5 --seconds 2",
        "--rounds 1 --seconds 1",
        ("nginx", "wrk", "openssl"),
        forwarding,
        """32 connections to a stock nginx as the function, which has 512 or 8 slots. The comparison is nginx through a
        second nginx over mutual TLS, which does not limit concurrency.""",
    ),
    Benchmark(
        "writes.py --rounds 3 --seconds 2 --clients 1,256",
        "--rounds 1 --seconds 1",
        ("etcd",),
        beside_etcd("Writes/s"),
        "each client sets an account's limits in a closed loop. Revocations are slower: they wait for every node.",
    ),
    Benchmark(
        "jobs.py",
        "--rounds 1 --jobs 100 --backlog 500",
        ("redis-server",),
        jobs,
        """jobs of 200 bytes that do nothing, with the Python template's settings, a longer timeout and the `process` engine.
        Running workers drain a backlog of 3,000. Dramatiq 1.18 and Celery 5.5 have their default concurrency, acknowledge
        after the job and keep no results, each on one Redis server with `appendfsync always`. The time to the start is
        measured at up to 50 jobs a second, where Dramatiq's workers poll. The writes are the mean over the three nodes.""",
    ),
    Benchmark(
        "connectors.py --messages 4000",
        "--messages 200 --samples 5",
        ("mosquitto", "nats-server", "redis-server", "rabbitmq-server"),
        connectors,
        """a backlog of messages of 200 bytes, until a function with the Python template's settings has finished them. The time
        to the start is measured with one message at a time. Kafka is librdkafka's mock cluster.""",
    ),
    Benchmark(
        "cold_start.py --engine process --trials 15",
        "--trials 1",
        (),
        cold_start,
        "from the request to the complete response.",
    ),
    Benchmark("cold_start.py --engine sandbox --trials 15", "--trials 1", ("sandbox",), cold_start),
    Benchmark("cold_start.py --engine docker --trials 7", "--trials 1", ("docker",), cold_start),
    Benchmark(
        "sleep.py --storage file --sleepers 2000",
        "--only node --cold-trials 1 --trials 2 --sleepers 5",
        ("sandbox", "node", "java", "swapon"),
        sleep("a swap file"),
        """from the request to the complete response, in sandboxes. Memory is anonymous memory, with its share of the swap
        cache and of zram. The CPU of the host includes the kernel's threads, such as `kdamond` where DAMON is on.""",
    ),
    Benchmark(
        "sleep.py --sleepers 0",
        "--only node --cold-trials 1 --trials 2",
        ("sandbox", "node", "java", "swapon", "zram"),
        sleep("zram"),
    ),
    Benchmark(
        "handlers.py --rounds 3 --trials 5",
        "--only node --rounds 1 --trials 1",
        ("sandbox", "nginx", "wrk", "node"),
        handlers,
        "the templates of `muster new` and two of the examples, in sandboxes. It installs packages with pip.",
    ),
    Benchmark(
        "launch_rate.py",
        "--functions 24 --rounds 1",
        ("sandbox",),
        launch_rate,
        "500 functions are invoked once each and scale to zero, which saturates the machine.",
    ),
    Benchmark(
        "hosts.py --hosts 60,200",
        "--hosts 7 --seconds 1",
        (),
        hosts,
        "one cluster grows from five voters, with all hosts on this machine. Each size is measured once, for 5 s.",
    ),
    Benchmark(
        "failover.py --trials 9 --planned-trials 3 --etcd-trials 3",
        "--trials 1 --planned-trials 1 --etcd-trials 1",
        ("etcd",),
        failover,
        """the longest gap between acknowledged writes when the leader stops. Tuned etcd has timers like Muster's, and
        does not wait for a leader lease first.""",
    ),
    Benchmark("replacement.py --trials 1", "", (), replacement),
    Benchmark("density.py --instances 500", "--instances 20", ("sandbox",), density, "includes the kernel's memory."),
    Benchmark(
        "size.py",
        "--functions 50 --invocations 500 --accounts 20 --schedules 40 --rounds 1",
        (),
        size,
        """the invocations belong to 2,000 accounts, and their memory is the growth of a restarted node's RSS. A follower
        is asked for the runs.""",
    ),
    COSTS,
)


def page(records: Mapping[Benchmark, Json], not_run: Mapping[Benchmark, str]) -> str:
    """`not_run` has the reason for each benchmark without a record."""
    first = next(iter(records.values()))
    machine = first["machine"]
    seconds = sum(record["seconds"] for record in records.values())
    commits = list(dict.fromkeys(record["commit"] for record in records.values()))
    measured = f"{'commits' if commits[1:] else 'commit'} {', '.join(commits)}"
    introduction = f"""`python3 node/benches/run.py` builds the release profile, runs the benchmarks and writes this page.
        This run of {measured} took {seconds / 60:.0f} minutes on {first["date"][:10]}:
        {machine["cpus"]} cores ({machine["model"]}), {machine["memory_gb"]} GiB, Linux {machine["kernel"]}, median
        `fdatasync` {number(first["fdatasync_p50_ms"], 2)} ms."""
    reading = """Three nodes and the load generator share the machine, so ratios say more than absolute figures. Figures
        are medians, and the compared systems alternate. Parentheses give the median ratio of Muster to the other system."""
    rows = [row for benchmark, record in records.items() for row in benchmark.rows(record["results"])]
    methods = [
        bullet(f"`{benchmark.command}`" + (f": {benchmark.method}" if benchmark.method else "")) for benchmark in records
    ]
    methods += [bullet(f"Not run: `{benchmark.command}` {reason}.") for benchmark, reason in not_run.items()]
    others = """`run.py --only TEXT` repeats the commands that contain the text, and keeps the other results.
        `compare.py OTHER/muster-node` compares two builds in alternating rounds. `calls.py`, `fairness.py`, `growth.py`,
        `launches.py`, `memory.py`, `counts.py` and `cargo bench -p muster-bench --bench billing` or `placements`
        measure more, and are not part of this run. The scripts take built binaries from `MUSTER_BIN_DIR`.
        `replay.py` measures [scaling](scaling-policies.md) with real arrivals."""
    parts = [
        "# Benchmarks",
        paragraph(introduction),
        paragraph(reading),
        table(("Measure", "Muster", "Compared with"), rows),
        "## Method",
        "\n".join(methods),
        paragraph(others),
    ]
    return "\n\n".join(parts) + "\n"
