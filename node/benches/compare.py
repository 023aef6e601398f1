#!/usr/bin/env python3
"""Compares this build of the node with another one, in one run.

Both clusters are started by this build's `muster dev`, and get the same load from the same programs. In each round the builds
take turns, and the one that begins alternates. Each ratio is the median of the ratios within a round. A node uses the
`muster-adapter` beside it. The workloads of `everyday.py` also show the CPU time of each operation.
"""

import argparse
import asyncio
import math
import os
import time
from functools import partial
from pathlib import Path
from unittest.mock import patch

import cold_start
import failover
import launches
import writes
from support import report
from support.load import closed_loop
from support.memory import resident
from support.meter import MEASURES
from support.muster import Muster, bench_binary, binary, programs_with
from support.proxies import install, nginx_function
from support.routes import LOCAL, REMOTE, WarmFunction
from support.scope import Scope
from workloads import WORKLOADS, Settings

LAUNCHERS = 24
SETTLE_SECS = 3


# Each of these starts a cluster, and returns a function that measures one round.


def everyday(name, scope, settings):
    workload = WORKLOADS[name](scope, settings)
    workload.measure()
    labels = {"per_second": "per second", "p99_us": "p99 in µs", **MEASURES}
    return lambda: {f"{name}: {labels[measure]}": value for measure, value in workload.measure().items()}


def concurrent_writes(scope, settings):
    muster, load = Muster(scope).start(), bench_binary("load")
    writes.create_accounts(muster)
    key = muster.dir / "root.key"
    return lambda: {"writes/s, 256 clients": closed_loop(load, "muster", muster, 256, settings.seconds, key)["per_second"]}


def warm_invocations(scope, settings):
    seconds = settings.seconds
    install("nginx", "wrk")
    # Earlier releases limit anonymous requests to 200 a second by default.
    muster = Muster(scope, extra="gateway.anonymous_requests_per_second = 1000000").start()
    routes = WarmFunction(muster, "warm", nginx_function()).through_muster()
    public = WarmFunction(muster, "public", {**nginx_function(), "public": True}).through_muster()[LOCAL]
    local, remote = routes[LOCAL], routes[REMOTE]
    return lambda: {
        "warm requests/s through another node": remote.small(32, seconds)["per_second"],
        "POSTs/s of 1 KiB": local.small(32, seconds, 1024)["per_second"],
        "requests/s to a public function": public.small(32, seconds)["per_second"],
        "warm p50 in µs, 1 connection": local.small(1, seconds)["p50_us"],
    }


def cold_starts(scope, _settings):
    function = cold_start.ThroughMuster(scope, "process", {"command": [str(binary("faulty"))]})
    return lambda: {"cold start of a process in ms": report.ms(report.median([function.trial() for _ in range(3)]))}


def launch_rate(scope, settings):
    functions = launches.ThroughMuster(scope, "process", {"command": [str(binary("faulty"))]}, LAUNCHERS)
    return lambda: {"launches/s of processes": launches.rate(functions, LAUNCHERS, settings.seconds)}


def leader_kills(scope, _settings):
    muster = Muster(scope).start()
    request_to = failover.writes_to(muster)
    return lambda: {"no writes after the leader is killed, in ms": report.ms(asyncio.run(failover.trial(muster, request_to, False))[0])}


def idle_memory(scope, _settings):
    muster = Muster(scope).start()
    time.sleep(SETTLE_SECS)
    return lambda: {"RSS of an idle node in MiB": report.median([resident(muster.pid(n))[0] for n in muster.ids])}


BENCHMARKS = {
    **{name: partial(everyday, name) for name in WORKLOADS},
    "writes256": concurrent_writes,
    "warm": warm_invocations,
    "cold": cold_starts,
    "launches": launch_rate,
    "failover": leader_kills,
    "memory": idle_memory,
}


def compare(benchmark, other_programs, rounds, settings):
    """The values of each measure: a pair for each round, of this build and the other."""
    with Scope() as scope, Scope() as other_scope:
        this = benchmark(scope, settings)
        environment = patch.dict(os.environ, MUSTER_BIN_DIR=other_programs)
        with environment:
            other = environment(benchmark(other_scope, settings))
        pairs = {}
        for number in range(rounds):
            measured = {build: build() for build in ((this, other), (other, this))[number % 2]}
            for measure, value in measured[this].items():
                pairs.setdefault(measure, []).append((value, measured[other][measure]))
        return pairs


def row(measure, pairs):
    # CPU time is counted in ticks, so a short round can have none.
    ratios = [this / other if other else math.nan for this, other in pairs]
    medians = [f"{report.median(values):,.1f}" for values in zip(*pairs)]
    return [measure, *medians, f"{report.median(ratios):.2f}", f"{min(ratios):.2f} to {max(ratios):.2f}"]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("node", help="the other build's `muster-node`")
    parser.add_argument("--only", nargs="+", choices=BENCHMARKS, default=list(BENCHMARKS))
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=2, help="duration of each measurement of a rate")
    parser.add_argument("--jobs", type=int, default=1_500, help="number of jobs in a round")
    parser.add_argument("--engine", default="sandbox", choices=["process", "sandbox"], help="for the workloads of everyday.py")
    arguments = parser.parse_args()
    if not os.access(arguments.node, os.X_OK) or not Path(arguments.node).is_file():
        parser.error(f"{arguments.node} is not a program")
    settings = Settings(arguments.engine, arguments.seconds, arguments.jobs)
    run, results = report.Run("compare", arguments), {}
    with Scope() as scope:
        other_programs = programs_with(Path(arguments.node), scope.dir)
        for name in arguments.only:
            report.say(f"measuring: {name}")
            results |= compare(BENCHMARKS[name], other_programs, arguments.rounds, settings)
        report.table(
            f"This build and {arguments.node}, medians of {arguments.rounds} rounds",
            ["", "this build", "the other", "this ÷ the other", "range of the ratios"],
            [row(measure, pairs) for measure, pairs in results.items()],
        )
        run.finish(scope, results)


if __name__ == "__main__":
    main()
