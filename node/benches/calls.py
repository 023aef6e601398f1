#!/usr/bin/env python3
"""Measures accepted calls in the background per second, and how long a client waits for the acceptance.

For comparison: puts of the same size into etcd, over gRPC in its best layout of connections, and `XADD` to a stream of a single
Redis server that syncs each write. Muster and etcd have three nodes. Each client sends its next request after the response to the
last one. The rounds alternate, and the other systems are idle meanwhile. The results are medians.

The functions never answer, so nearly all calls stay in their queues: what is measured is the acceptance alone.
"""

import argparse

from support import layouts, report
from support.etcd import Etcd
from support.load import closed_loop
from support.muster import Muster, bench_binary, binary
from support.redis import Redis
from support.scope import Scope

FUNCTIONS = 16
# Longer than the benchmark.
TIMEOUT_MS = 3_600_000


def deploy(muster):
    for number in range(FUNCTIONS):
        spec = {
            "command": [str(binary("faulty"))],
            "env": {"MODE": "hang"},
            "memory_mb": 16,
            "cpu_millis": 10,
            "timeout_ms": TIMEOUT_MS,
            "concurrency": 1,
            "scaling": {"min": 0, "max": 1},
        }
        muster.deploy(f"bench-{number}", spec)


def measure(program, clients, arguments):
    """Measures all systems in turn, on new clusters: the calls stay in their queues, which have limits."""
    seconds, size = arguments.seconds, arguments.bytes
    with Scope() as scope:
        muster, etcd, redis = Muster(scope).start(), Etcd(scope).start(), Redis(scope).start()
        deploy(muster)
        report.say(f"clients: {clients}")
        systems = {
            "muster": {"all nodes": lambda: closed_loop(program, "calls", muster, clients, seconds, muster.dir / "root.key", size)},
            f"etcd {etcd.version()}": layouts.of_etcd(etcd, clients, seconds, size),
            "redis": {"one server": lambda: redis.add_to_stream(clients, seconds, size)},
        }
        return layouts.best_rounds(systems, arguments.rounds)


def summary(rounds):
    """The medians of each system, and of the ratios of Muster to it."""
    summary = {}
    for name, measurements in rounds.items():
        fields = ("per_second", "p50_us", "p99_us")
        summary[name] = {field: report.median([m[field] for m in measurements]) for field in fields}
        ratios = [ours["per_second"] / m["per_second"] for ours, m in zip(rounds["muster"], measurements)]
        summary[name]["ratio"] = round(report.median(ratios), 2)
    return summary


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--clients", default="1,64,256")
    parser.add_argument("--bytes", type=int, default=200, help="size of each request body or value")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=5, help="duration of each measurement, after one second of warm-up")
    arguments = parser.parse_args()
    program = bench_binary("load")
    run = report.Run("calls", arguments)
    results, rows = {}, []
    for clients in map(int, arguments.clients.split(",")):
        rounds = measure(program, clients, arguments)
        middle = summary(rounds)
        results[clients] = {**middle, "rounds": rounds}
        for name, m in middle.items():
            rows.append(
                [clients, name, round(m["per_second"]), f"{m['p50_us'] / 1000:.2f} ms",
                 f"{m['p99_us'] / 1000:.2f} ms", "" if name == "muster" else m["ratio"]]
            )
    report.table(
        f"Accepted calls, and writes of {arguments.bytes} bytes into other systems, closed loop (medians)",
        ["clients", "system", "per second", "p50", "p99", "muster / this"],
        rows,
    )
    with Scope() as scope:
        run.finish(scope, results)


if __name__ == "__main__":
    main()
