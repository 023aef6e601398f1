#!/usr/bin/env python3
"""Measures everyday work on three nodes with default settings, beside what a user would otherwise run.

python:       requests to the Python template, beside its handler in uvicorn behind a plain nginx.
senders:      jobs from 8 threads of the Python client until the last result is kept, beside Dramatiq keeping results.
map:          the same jobs through `map(jobs=True)`, beside the same.
get, get1000: GETs over 32 and 1,000 connections, beside a plain nginx before the same instance.
writes:       writes of one client, beside etcd over gRPC.

After a round of warm-up, the systems alternate. A failed request or a wrong result fails the run.
"""

import argparse
from statistics import median
from typing import Any

from support import report
from support.scope import Scope
from workloads import WORKLOADS, Settings, Workload


def beside_peer(workload: Workload, rounds: int) -> dict[str, Any]:
    peer = workload.start_peer()
    workload.measure()
    peer()
    ours, theirs = [], []
    for _ in range(rounds):
        ours.append(workload.measure())
        theirs.append(peer())
        report.say(f"{workload.title}: {ours[-1]['per_second']:,.0f}/s; {workload.peer}: {theirs[-1]:,.0f}/s")
    return {"title": workload.title, "peer": workload.peer, "ours": ours, "theirs": theirs}


def row(result: dict[str, Any]) -> list[str]:
    rates = [figures["per_second"] for figures in result["ours"]]
    ratio = median(ours / theirs for ours, theirs in zip(rates, result["theirs"], strict=True))
    cpu_us = median(figures["nodes_cpu_us"] for figures in result["ours"])
    other = f"{result['peer']}: {median(result['theirs']):,.0f}/s"
    return [result["title"], f"{median(rates):,.0f}/s", f"{cpu_us:,.1f} µs", other, f"{ratio:.2f}"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=WORKLOADS, default=list(WORKLOADS))
    parser.add_argument("--engine", default="sandbox", choices=["process", "sandbox"])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=3, help="duration of a round of requests or writes")
    parser.add_argument("--jobs", type=int, default=3_000, help="number of jobs in a round")
    arguments = parser.parse_args()
    if min(arguments.rounds, arguments.seconds, arguments.jobs) < 1:
        parser.error("--rounds, --seconds and --jobs must be at least 1")
    settings = Settings(arguments.engine, arguments.seconds, arguments.jobs)
    run = report.Run("everyday", arguments)
    results = {}
    for name in arguments.only:
        with Scope() as scope:
            results[name] = beside_peer(WORKLOADS[name](scope, settings), arguments.rounds)
    header = ["", "Muster", "CPU of its nodes", "other", "Muster ÷ other"]
    report.table(f"Medians of {arguments.rounds} rounds", header, [row(result) for result in results.values()])
    with Scope() as scope:
        run.finish(scope, results)


if __name__ == "__main__":
    main()
