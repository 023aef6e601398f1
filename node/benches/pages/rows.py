"""Turns the results of each script into the rows of a table."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from statistics import median
from typing import Any, NamedTuple

from browsers import TITLES
from support.callgrind import ALLOCATIONS, COPIED, INSTRUCTIONS, SYSTEM_CALLS
from support.report import percentile
from support.routes import LOCAL, NGINX, REMOTE
from warm_path import WORKLOADS, Rounds, better_proxy, series

from .markdown import number

# The line of JSON that a script prints, or a part of it.
Json = Mapping[str, Any]


class Row(NamedTuple):
    # It begins with "…" if the row is a detail of the one above.
    measure: str
    ours: str
    # What Muster is compared with, and its figure.
    other: str = ""
    theirs: str = ""
    ratio: str = ""
    # The lowest and the highest ratio of a round.
    spread: str = ""
    # Muster's lowest and highest figure, if no rounds pair it with the other system's.
    trials: str = ""


Rows = Callable[[Json], Iterator[Row]]


def beside(measure: str, unit: str, ours: Sequence[float], other: str, theirs: Sequence[float]) -> Row:
    """The medians of the rounds, and the median and the range of the ratios within a round."""
    ratios = [a / b for a, b in zip(ours, theirs, strict=True)]
    spread = f"{min(ratios):.2f} to {max(ratios):.2f}" if len(ratios) > 1 else ""
    return Row(measure, number(median(ours)) + unit, other, number(median(theirs)) + unit, f"{median(ratios):.2f}", spread)


def with_trials(row: Row, values: Sequence[float], unit: str, digits: int = 3) -> Row:
    return row._replace(trials=f"{number(min(values), digits)} to {number(max(values), digits)}{unit}")


def beside_proxy(title: str, rounds: Rounds, measure: str, unit: str) -> Row:
    proxy = better_proxy(rounds, measure)
    return beside(title, unit, series(rounds, LOCAL, measure), proxy, series(rounds, proxy, measure))


def everyday(results: Json) -> Iterator[Row]:
    for result in results.values():
        ours = [figures["per_second"] for figures in result["ours"]]
        yield beside(result["title"], "/s", ours, result["peer"], result["theirs"])


def warm_path(engine: str) -> Rows:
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


def browsers(results: Json) -> Iterator[Row]:
    for name, rounds in results.items():
        measure, unit = {"upload": ("ms", " ms"), "site": ("cpu_us", " µs")}.get(name, ("per_second", "/s"))
        title = TITLES[name] + (", CPU per request" if name == "site" else "")
        ours = series(rounds, LOCAL, measure)
        for other in (each for each in rounds if each != LOCAL):
            yield beside(title, unit, ours, other, series(rounds, other, measure))


def counts(results: Json) -> Iterator[Row]:
    for workload, found in results.items():
        ours, nginx = found["Muster"], found["nginx"]
        yield beside(f"Instructions, {workload}", "", [ours[INSTRUCTIONS]], "nginx", [nginx[INSTRUCTIONS]])
        our_rest, its_rest = (f"{each[ALLOCATIONS]:.0f}; {number(each[COPIED])}; {each[SYSTEM_CALLS]:.0f}" for each in (ours, nginx))
        yield Row("… allocations, bytes copied and system calls", our_rest, "nginx", its_rest)


def cores(results: Json) -> Iterator[Row]:
    yield beside("Instructions of a request with 32 instances", "", [results["many"]], "with one", [results["one"]])
    yield Row("Its writes to cache lines that another thread has written", number(results["shared_writes"], 2))


def forwarding(results: Json) -> Iterator[Row]:
    for slots in ("free", "full"):
        title = f"Through another node, {slots} slots"
        for label, measure, unit in ((title, "per_second", "/s"), ("… CPU per request", "cpu_us", " µs")):
            ours, theirs = (series(results[slots], route, measure) for route in (REMOTE, NGINX))
            yield beside(label, unit, ours, "two nginx", theirs)


def limits(results: Json) -> Iterator[Row]:
    for connections, title in (("1", "1 connection"), ("32", "32 connections")):
        for limit in ("credit", "budget", "rate limit"):
            yield beside(f"{limit.capitalize()}, {title}", "/s", results[connections][limit], "no limit", results[connections]["none"])
    yield beside("2,000 top-ups", " s", results["top-ups"]["2000"], "200 top-ups", results["top-ups"]["200"])


def writes(results: Json) -> Iterator[Row]:
    for clients, result in results.items():
        ours, etcd = ([each["per_second"] for each in result["rounds"][name]] for name in ("muster", "etcd"))
        yield beside(f"Writes, {clients} clients", "/s", ours, f"etcd {result['etcd_version']}", etcd)
        yield Row("… fastest through", result["rounds"]["muster"][0]["layout"], "etcd", result["rounds"]["etcd"][0]["layout"])


def jobs(results: Json) -> Iterator[Row]:
    names = {"dramatiq": "Dramatiq", "celery": "Celery", "writes": "writes of 1 client"}
    titles = {
        "start": ("From sending a job to its start, p50", " ms"),
        "ordered": ("Finished jobs with one ordering key", "/s"),
    }
    for part, rounds in results.items():
        for name, theirs in rounds.items():
            if name != "muster":
                yield beside(*titles[part], rounds["muster"], names[name], theirs)


def connectors(results: Json) -> Iterator[Row]:
    for kind, found in results.items():
        yield Row(f"Finished messages, `{kind}` with `order=none`", f"{number(found['unordered'])}/s")
        yield Row("… in order, with 16 keys and with one", f"{number(found['keys'])}/s, {number(found['one key'])}/s")
        delays = f"{number(found['start p50 ms'])} ms, {number(found['start p99 ms'])} ms"
        yield Row("… from sending one to its start, p50 and p99", delays)


def cold_start(results: Json) -> Iterator[Row]:
    for engine, result in results.items():
        p50 = {name: median(times) for name, times in result["times_ms"].items()}
        other, alone = ("Docker alone", "joined") if engine == "docker" else ("bare process", "bare")
        cold = beside(f"Cold start, `{engine}`", " ms", [p50["muster"]], other, [p50[alone]])
        yield with_trials(cold, result["times_ms"]["muster"], " ms")
        paused = Row(f"Paused instance, `{engine}`", f"{number(p50['muster, paused'])} ms")
        yield with_trials(paused, result["times_ms"]["muster, paused"], " ms")


def handlers(results: Json) -> Iterator[Row]:
    for language, server in (("Python", "uvicorn"), ("Node", "`node:http`")):
        for title, figure, unit in (
            ("p50, 1 connection", "p50_us", " µs"),
            ("one instance", "per_second", "/s"),
            ("`concurrency = 32`", "concurrent_per_second", "/s"),
        ):
            if found := results["requests"].get(f"{language.lower()}_{figure}"):
                yield beside(f"{language} template: {title}", unit, found["muster"], f"{server} and nginx", found["nginx"])
    for name, start in results["cold_starts"].items():
        yield beside(f"Cold start of `{name}`", " ms", start["muster_ms"], "by hand", start["by_hand_ms"])


def sleep(storage: str) -> Rows:
    def rows(results: Json) -> Iterator[Row]:
        for name, result in results.items():
            if name == "sleepers":
                host, empty = (number(result[f"% of a core{which}"]) for which in ("", " without them"))
                yield Row("CPU of a host with sleeping Python functions", f"{host} % of a core", "without them", f"{empty} %")
                node, alone = (number(result[f"node's %{which}"]) for which in ("", " without them"))
                yield Row("… of its node alone", f"{node} %", "without them", f"{alone} %")
                yield Row("… memory of each sleeper", f"{number(result['MiB for each'])} MiB")
                continue
            wake, cold = (f"{number(result[f'{start} p50 ms'])} ms" for start in ("wake", "cold"))
            yield Row(f"Wake from {storage}, `{name}`", wake, "cold start", cold)
            yield Row("… memory asleep", f"{number(result['MiB asleep'])} MiB", "awake", f"{number(result['MiB awake'])} MiB")

    return rows


def failover(results: Json) -> Iterator[Row]:
    gap = {name: result["median_ms"] for name, result in results.items()}
    for other, name in (("etcd", "etcd"), ("tuned etcd", "etcd-50-250")):
        killed = beside("Failover after SIGKILL", " ms", [gap["muster"]], f"{other} {results[name]['version']}", [gap[name]])
        yield with_trials(killed, results["muster"]["gaps_ms"], " ms")
    planned = Row("Failover after SIGTERM", f"{number(gap['muster-planned'])} ms")
    yield with_trials(planned, results["muster-planned"]["gaps_ms"], " ms")


def replacement(results: Json) -> Iterator[Row]:
    for role, seconds in results.items():
        yield with_trials(Row(f"Replacing a killed {role}'s instance", f"{number(median(seconds), 2)} s"), seconds, " s", 2)


def mass_start(results: Json) -> Iterator[Row]:
    measure = f"From a reboot until {results['functions']} instances are ready"
    yield beside(measure, " s", [results["seconds"]], "the least possible", [results["least_seconds"]])


def volumes(results: Json) -> Iterator[Row]:
    yield Row("SQLite's commits, as a share of those in a plain directory", f"{results['commits_ratio']:.2f}")
    for name, title in (("uploads", "1 GB of uploads"), ("database_100", "a database of 100 MB"), ("database_1000", "a database of 1 GB")):
        yield Row(f"Pause for a snapshot of {title}", f"{number(results[f'{name}_pause_ms'], 2)} ms")
        yield Row("… what it stores", f"{number(results[f'{name}_added_mb'], 2)} MB")
    yield Row("An idle app with 100 MB serves again after its host has died", f"{number(results['loss_seconds'], 2)} s")


def database(results: Json) -> Iterator[Row]:
    for name, title in (("reads", "pgbench, read-only"), ("writes", "pgbench with writes")):
        rates = results[name]
        yield beside(title, "/s", rates["same host"], "HAProxy", rates["HAProxy"])
        yield beside("… from another node", "/s", rates["other host"], "HAProxy", rates["HAProxy"])
    for name, title in (("new", "First query to a sleeping database, with a new connection"), ("pooled", "… with an open connection")):
        times = results["first query"][name]
        yield with_trials(Row(title, f"{number(median(times))} ms"), times, " ms")


def many_tenants(results: Json) -> Iterator[Row]:
    before, after = results["before"], results["after"]
    yield Row(f"Creating {results['count']:,} tenants, each with an SQLite file", f"{number(results['per_second'])}/s")
    yield Row("… the cluster's state for each", f"{number(results['state_bytes_each'])} B")
    with_them, without = (median(each["other_per_second"]) for each in (after, before))
    yield Row("… requests to another function", f"{number(with_them)}/s", "before", f"{number(without)}/s", f"{with_them / without:.2f}")
    ours, theirs = (f"{number(100 * each['leader_idle_cores'], 2)} %" for each in (after, before))
    yield Row("… the idle leader's share of a core", ours, "before", theirs)


def tenant_starts(results: Json) -> Iterator[Row]:
    server = {"small": "a small server", "python": "Python"}[results["server"]]
    for kind, times in results["ms"].items():
        ours = percentile(times, 0.95)
        row = Row(f"A tenant with {server} is created, p95" if kind == "created" else f"… {kind}", f"{number(ours)} ms")
        if their_times := results["jupyterhub_ms"].get(kind):
            theirs = percentile(their_times, 0.95)
            row = row._replace(other="JupyterHub", theirs=f"{number(theirs)} ms", ratio=f"{ours / theirs:.2f}")
        yield with_trials(row, times, " ms")


def durability(results: Json) -> Iterator[Row]:
    for title, figure in results.items():
        if "other" in figure:
            yield beside(title, figure["unit"], figure["ours"], figure["other"], figure["theirs"])
        else:
            yield Row(title, number(median(figure["ours"])) + figure["unit"])


def replicated_failover(results: Json) -> Iterator[Row]:
    seconds = results["seconds"]
    yield with_trials(Row("An awake app serves again after its node was killed", f"{number(median(seconds))} s"), seconds, " s")
    yield Row("… acknowledged rows that it has lost", f"{results['lost']:,} of {results['acknowledged']:,}")


def models(results: Json) -> Iterator[Row]:
    for name, title in (("first deployment", "The first deployment"), ("one line", "A change of one line")):
        found = {measure: number(value, 2) for measure, value in results[name].items()}
        yield Row(f"{title} is accepted, and ready, after", f"{found['accepted s']} s, {found['ready s']} s")
        yield Row("… what it stores", f"{found['stored MiB']} MiB")
        yield Row("… peak memory of the CLI, and of the node", f"{found['CLI MiB']} MiB, {found['node MiB']} MiB")
    woken, started = (f"{number(results['first token'][name])} s" for name in ("after a sleep s", "by hand s"))
    yield Row("The first token after a sleep", woken, "a start by hand", started)


def launch_rate(results: Json) -> Iterator[Row]:
    yield Row("Sandboxes launched and removed", f"{number(results['per_second'])}/s")


def hosts(results: Json) -> Iterator[Row]:
    voters, *larger, failures = results.values()
    for count, result in zip(list(results)[1:-1], larger, strict=True):
        total, leader = (f"{number(100 * result[name], 2)} %" for name in ("cores_per_host", "leader_cores_per_host"))
        yield Row(f"An idle host of {count}: share of a core", f"{total}, {leader} on the leader")
        ours, theirs = (f"{number(each['write_p50_ms'])} ms" for each in (result, voters))
        yield Row("… write p50, 1 client", ours, "5 hosts", theirs, f"{result['write_p50_ratio']:.2f}")
    down = f"{failures['learner_down_seconds']:.1f} s, {failures['leader_down_seconds']:.1f} s"
    yield Row("… until a killed learner, or leader, is `down`", down)
    yield Row("… hosts falsely `down`", str(sum(result["false_downs"] for result in results.values())))


def density(results: Json) -> Iterator[Row]:
    yield Row("Memory of an idle sandbox", f"{number(results['MiB for each'], 2)} MiB")


def idle_memory(results: Json) -> Iterator[Row]:
    yield Row("Memory of an idle node (RSS)", f"{number(results['three nodes']['median_memory_bytes'] / 2**20, 2)} MiB")


def size(results: Json) -> Iterator[Row]:
    functions, invocations, schedules = (results[part] for part in ("functions", "invocations", "schedules"))
    yield Row(f"Deploying {functions['count']:,} functions, each with a package", f"{number(functions['seconds'], 2)} s")
    idle = f"{number(functions['leader_mib'], 2)} MiB, {number(functions['leader_idle_cores'], 2)} cores"
    yield Row("The idle leader with these", idle)
    ended = f"Memory of each of {invocations['count']:,} ended async invocations"
    yield Row(ended, f"{number(invocations['bytes_each'], 2)} B")
    due = f"Accepting the last of {schedules['count']:,} runs that are due together"
    yield Row(due, f"{number(schedules['median_seconds'], 2)} s")
