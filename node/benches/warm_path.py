#!/usr/bin/env python3
"""Compares warm invocations with the better of nginx and HAProxy, as plain reverse proxies before the same instance.

The function is a stock nginx, except for large bodies, and the nodes have their default settings. All proxies have two
threads, keep connections open, log nothing and add the same headers. Muster also authenticates, checks a grant, limits the
concurrency and records usage. Each round measures all routes in turn, and each ratio is the median of the ratios within a
round. A failed request fails the run. Missing programs are installed from Debian's packages, which needs root.
"""

import argparse
import json
import os
from collections.abc import Iterator
from dataclasses import dataclass
from statistics import median

from support import report
from support.muster import Muster, binary
from support.proxies import install, nginx_function
from support.routes import HAPROXY, LOCAL, NGINX, REMOTE, WORKERS, Figures, WarmFunction
from support.scope import Scope

# For each route, the figures of each round.
Rounds = dict[str, list[Figures]]


@dataclass(frozen=True)
class Workload:
    title: str
    function: str = "warm"
    connections: int = 32
    body_bytes: int = 0
    measures: tuple[str, ...] = ("per_second", "cpu_us")


WORKLOADS = {
    "get": Workload("GET with a key"),
    "post": Workload("POST of 1 KiB with a key", body_bytes=1024),
    "public": Workload("GET of a public function", "public"),
    "latency": Workload("GET, 1 connection", connections=1, measures=("p50_us", "p99_us")),
    "many": Workload("GET, 256 connections", connections=256, measures=("per_second", "cpu_us", "rss_mib")),
    "large": Workload("Large bodies", "large", measures=("download", "upload", "peak_mib")),
}
# Measures of which more is better, and those of which less is.
RATES = {"per_second": "requests/s", "download": "download MiB/s", "upload": "upload MiB/s"}
COSTS = {"cpu_us": "CPU µs each", "p50_us": "p50 µs", "p99_us": "p99 µs", "rss_mib": "MiB", "peak_mib": "peak MiB"}


def spec_of(function: str) -> dict[str, object]:
    if function == "large":
        # nginx would respond before it has read an upload.
        return {"command": [str(binary("faulty"))], "env": {"MODE": "hello"}, "body_max_bytes": 2**30}
    return {**nginx_function(), "public": function == "public"}


def measure(scope: Scope, arguments: argparse.Namespace) -> dict[str, Rounds]:
    muster = Muster(scope, engine=arguments.engine, extra=arguments.config).start()
    settings = {"usage_durability": arguments.durability, **arguments.spec}
    functions = sorted({WORKLOADS[name].function for name in arguments.only})
    routes = {name: WarmFunction(muster, name, spec_of(name) | settings).all_routes(scope) for name in functions}
    file = scope.dir / "large"
    with file.open("wb") as large:
        large.truncate(arguments.large_mib * 2**20)
    results: dict[str, Rounds] = {name: {} for name in arguments.only}
    for number in range(arguments.rounds):
        for name, rounds in results.items():
            workload = WORKLOADS[name]
            order = list(routes[workload.function].items())
            first = number % len(order)
            for through, route in order[first:] + order[:first]:
                if name == "large":
                    figures = route.large(file)
                else:
                    figures = route.small(workload.connections, arguments.seconds, workload.body_bytes)
                rounds.setdefault(through, []).append(figures)
        report.say(f"round {number + 1} of {arguments.rounds} is complete")
    return results


def series(rounds: Rounds, route: str, name: str) -> list[float]:
    return [figures[name] for figures in rounds[route]]


def better_proxy(rounds: Rounds, name: str) -> str:
    """Chosen by the medians, because the best of each round would also collect the noise."""
    worse_first = sorted((NGINX, HAPROXY), key=lambda proxy: median(series(rounds, proxy, name)), reverse=name in COSTS)
    return worse_first[-1]


def rows(workload: Workload, rounds: Rounds) -> Iterator[list[str]]:
    for name in workload.measures:
        values = {route: series(rounds, route, name) for route in (NGINX, HAPROXY, LOCAL, REMOTE)}
        best = values[better_proxy(rounds, name)]
        ratios = (median(a / b for a, b in zip(values[route], best, strict=True)) for route in (LOCAL, REMOTE))
        medians = (f"{median(each):,.1f}" for each in values.values())
        yield [f"{workload.title}: {(RATES | COSTS)[name]}", *medians, *(f"{ratio:.2f}" for ratio in ratios)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--engine", default="process", choices=["process", "sandbox"])
    parser.add_argument("--only", nargs="+", choices=WORKLOADS, default=list(WORKLOADS))
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=5, help="duration of each measurement of small requests")
    parser.add_argument("--large-mib", type=int, default=1024, help="size of the large bodies, at most 1024")
    parser.add_argument("--quick", action="store_true", help="about a minute: 3 rounds of 1 s, bodies of 256 MiB")
    parser.add_argument("--durability", default="interval", choices=["interval", "acknowledged", "replicated"])
    parser.add_argument("--spec", type=json.loads, default={}, help="JSON with more settings of the functions")
    parser.add_argument("--config", default="", help="TOML with settings of the nodes")
    parser.add_argument("--nginx-headers", action="store_true", help="no effect: the proxies always add the headers")
    arguments = parser.parse_args()
    if arguments.quick:
        arguments.rounds, arguments.seconds, arguments.large_mib = 3, 1, 256
    if min(arguments.rounds, arguments.seconds, arguments.large_mib) < 1 or arguments.large_mib > 1024:
        parser.error("--rounds and --seconds must be at least 1, and --large-mib between 1 and 1024")
    install("nginx", "haproxy", "wrk", "curl")
    # Of the nodes; nginx and HAProxy have it in their configurations.
    os.environ["TOKIO_WORKER_THREADS"] = str(WORKERS)
    run = report.Run("warm_path", arguments)
    with Scope() as scope:
        results = measure(scope, arguments)
        report.table(
            f"Warm invocations, {arguments.engine} engine, medians of {arguments.rounds} rounds of {arguments.seconds} s",
            ["", NGINX, HAPROXY, LOCAL, REMOTE, "Muster ÷ better proxy", "another node ÷ better proxy"],
            [row for name, rounds in results.items() for row in rows(WORKLOADS[name], rounds)],
        )
        run.finish(scope, results)


if __name__ == "__main__":
    main()
