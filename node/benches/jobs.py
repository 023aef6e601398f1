#!/usr/bin/env python3
"""Measures how soon the Python template starts jobs that do nothing, and how fast it runs them in order. The systems alternate.

start:   the time from sending a job to its start at up to 50 jobs a second, beside Dramatiq and Celery.
ordered: jobs per second while a backlog with one ordering key drains, beside the writes of one client, averaged over the nodes.

`everyday.py` measures the throughput of jobs.
"""

import argparse
from collections.abc import Callable, Mapping
from functools import partial
from statistics import mean, median
from types import SimpleNamespace

from queues.systems import LIBRARIES, MusterQueue, Queue, RedisQueue
from support import report
from support.load import closed_loop
from support.muster import Muster, binary
from support.scope import Scope
from writes import create_accounts

PARTS = ["start", "ordered"]
WARM_UP_JOBS = 300
# The figure of each system in each round.
Rounds = dict[str, list[float]]


def alternate(count: int, systems: Mapping[str, Callable[[], float]]) -> Rounds:
    rounds: Rounds = {name: [] for name in systems}
    for _ in range(count):
        for name, measure in systems.items():
            rounds[name].append(measure())
            report.say(f"{name}: {rounds[name][-1]:.1f}")
    return rounds


def start(rounds: int) -> Rounds:
    def measure(queue: Queue) -> float:
        return median(queue.trickle(100, 0.02))

    with Scope() as scope:
        queues: dict[str, Queue] = {"muster": MusterQueue(scope), **{name: RedisQueue(scope, name) for name in LIBRARIES}}
        for queue in queues.values():
            queue.drain(WARM_UP_JOBS)
        return alternate(rounds, {name: partial(measure, queue) for name, queue in queues.items()})


def writes_of_one_client(cluster: Muster) -> float:
    """Writes are faster through the leader, and so are jobs whose instance happens to be there."""
    nodes = [SimpleNamespace(http={node: address}) for node, address in cluster.http.items()]
    key = cluster.dir / "root.key"
    return mean(float(closed_loop(binary("load"), "muster", node, 1, 1, key)["per_second"]) for node in nodes)


def ordered(rounds: int, jobs: int) -> Rounds:
    with Scope() as scope:
        queue = MusterQueue(scope, is_ordered=True)
        create_accounts(queue.cluster)
        queue.drain(WARM_UP_JOBS)
        return alternate(rounds, {"muster": lambda: queue.drain(jobs), "writes": lambda: writes_of_one_client(queue.cluster)})


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=PARTS, default=PARTS)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--jobs", type=int, default=1_000, help="the backlog of `ordered`")
    arguments = parser.parse_args()
    if arguments.rounds < 1 or arguments.jobs < 10:
        parser.error("there must be at least one round and 10 jobs")
    run = report.Run("jobs", arguments)
    results = {}
    if "start" in arguments.only:
        results["start"] = start(arguments.rounds)
    if "ordered" in arguments.only:
        results["ordered"] = ordered(arguments.rounds, arguments.jobs)
    rows = []
    for part, rounds in results.items():
        for name, figures in rounds.items():
            ratio = median(ours / theirs for ours, theirs in zip(rounds["muster"], figures, strict=True))
            rows.append([part, name, f"{median(figures):.1f}{' ms' if part == 'start' else '/s'}", f"{ratio:.2f}"])
    report.table("Jobs (medians)", ["part", "system", "result", "muster / this"], rows)
    with Scope() as scope:
        run.finish(scope, results)


if __name__ == "__main__":
    main()
