#!/usr/bin/env python3
"""Compares this build of the node with another one, in one run.

Both clusters are started by this build's `muster dev`, and get the same load from the same programs. In each round the builds
take turns, and the one that begins alternates. Each ratio is the median of the ratios within a round.
"""

import argparse
import asyncio
import os
import time
from pathlib import Path
from unittest.mock import patch

import cold_start
import failover
import launches
import writes
from support import report
from support.load import closed_loop
from support.memory import resident
from support.muster import Muster, bench_binary, binary, programs_with
from support.proxies import install, nginx_function
from support.routes import LOCAL, REMOTE, WarmFunction
from support.scope import Scope

LAUNCHERS = 24
SETTLE_SECS = 3


# Each of these starts a cluster, and returns a function that measures one round.


def committed_writes(scope, seconds):
    muster, load = Muster(scope).start(), bench_binary("load")
    writes.create_accounts(muster)
    rate = lambda clients: closed_loop(load, "muster", muster, clients, seconds, muster.dir / "root.key")["per_second"]
    return lambda: {"writes/s, 1 client": rate(1), "writes/s, 256 clients": rate(256)}


def warm_invocations(scope, seconds):
    install("nginx", "wrk")
    # Earlier releases limit anonymous requests to 200 a second by default.
    muster = Muster(scope, extra="gateway.anonymous_requests_per_second = 1000000").start()
    routes = WarmFunction(muster, "warm", nginx_function()).through_muster()
    public = WarmFunction(muster, "public", {**nginx_function(), "public": True}).through_muster()[LOCAL]
    local, remote = routes[LOCAL], routes[REMOTE]
    return lambda: {
        "warm requests/s, 32 connections": local.small(32, seconds)["per_second"],
        "the same through another node": remote.small(32, seconds)["per_second"],
        "POSTs/s of 1 KiB": local.small(32, seconds, 1024)["per_second"],
        "requests/s to a public function": public.small(32, seconds)["per_second"],
        "warm p50 in µs, 1 connection": local.small(1, seconds)["p50_us"],
    }


def cold_starts(scope, _seconds):
    function = cold_start.ThroughMuster(scope, "process", {"command": [str(binary("faulty"))]})
    return lambda: {"cold start of a process in ms": report.ms(report.median([function.trial() for _ in range(3)]))}


def launch_rate(scope, seconds):
    functions = launches.ThroughMuster(scope, "process", {"command": [str(binary("faulty"))]}, LAUNCHERS)
    return lambda: {"launches/s of processes": launches.rate(functions, LAUNCHERS, seconds)}


def leader_kills(scope, _seconds):
    muster = Muster(scope).start()
    request_to = failover.writes_to(muster)
    return lambda: {"no writes after the leader is killed, in ms": report.ms(asyncio.run(failover.trial(muster, request_to, False))[0])}


def idle_memory(scope, _seconds):
    muster = Muster(scope).start()
    time.sleep(SETTLE_SECS)
    return lambda: {"RSS of an idle node in MiB": report.median([resident(muster.pid(n))[0] for n in muster.ids])}


BENCHMARKS = {
    "writes": committed_writes,
    "warm": warm_invocations,
    "cold": cold_starts,
    "launches": launch_rate,
    "failover": leader_kills,
    "memory": idle_memory,
}


def compare(benchmark, other_programs, rounds, seconds):
    """The values of each measure: a pair for each round, of this build and the other."""
    with Scope() as scope, Scope() as other_scope:
        this = benchmark(scope, seconds)
        environment = patch.dict(os.environ, MUSTER_BIN_DIR=other_programs)
        with environment:
            other = environment(benchmark(other_scope, seconds))
        pairs = {}
        for number in range(rounds):
            measured = {build: build() for build in ((this, other), (other, this))[number % 2]}
            for measure, value in measured[this].items():
                pairs.setdefault(measure, []).append((value, measured[other][measure]))
        return pairs


def row(measure, pairs):
    ratios = [this / other for this, other in pairs]
    medians = [f"{report.median(values):,.1f}" for values in zip(*pairs)]
    return [measure, *medians, f"{report.median(ratios):.2f}", f"{min(ratios):.2f} to {max(ratios):.2f}"]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("node", help="the other build's `muster-node`")
    parser.add_argument("--only", nargs="+", choices=BENCHMARKS, default=list(BENCHMARKS))
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=int, default=2, help="duration of each measurement of a rate")
    arguments = parser.parse_args()
    if not os.access(arguments.node, os.X_OK) or not Path(arguments.node).is_file():
        parser.error(f"{arguments.node} is not a program")
    run, results = report.Run("compare", arguments), {}
    with Scope() as scope:
        other_programs = programs_with(Path(arguments.node), scope.dir)
        for name in arguments.only:
            report.say(f"measuring: {name}")
            results |= compare(BENCHMARKS[name], other_programs, arguments.rounds, arguments.seconds)
        report.table(
            f"This build and {arguments.node}, medians of {arguments.rounds} rounds",
            ["", "this build", "the other", "this ÷ the other", "range of the ratios"],
            [row(measure, pairs) for measure, pairs in results.items()],
        )
        run.finish(scope, results)


if __name__ == "__main__":
    main()
