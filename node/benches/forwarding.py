#!/usr/bin/env python3
"""Compares invocations through another node with nginx through a second nginx, before the same instance.

The function is a stock nginx. Both pairs use mutual TLS 1.3 between them, keep their connections open and add the same headers.
With full slots, the function's `concurrency` is below the number of connections, so Muster queues. nginx has no such queue, and
passes all requests on at once in both cases. The CPU time is that of both proxies, or both nodes. Each ratio is the median of the
ratios within a round. A failed request fails the run. Missing programs are installed from Debian's packages, which needs root.
"""

import argparse
import os
from collections.abc import Iterator
from statistics import median

from support import report
from support.load import wrk
from support.muster import Muster
from support.proxies import install, nginx_function
from support.routes import NGINX, REMOTE, WORKERS, WarmFunction
from support.scope import Scope
from warm_path import COSTS, RATES, Rounds, series


def measure(scope: Scope, arguments: argparse.Namespace) -> dict[str, Rounds]:
    muster = Muster(scope, engine="process").start()
    routes = {
        name: WarmFunction(muster, name, nginx_function() | settings).with_two_hops(scope)
        for name, settings in (("free", {}), ("full", {"concurrency": arguments.slots}))
    }
    results: dict[str, Rounds] = {name: {NGINX: [], REMOTE: []} for name in routes}
    for name, rounds in results.items():
        for through in rounds:
            # Opens the connections between the hops: enough for each worker, however the clients are spread later.
            route = routes[name][through]
            for factor in range(1, WORKERS + 1):
                wrk(route.url, route.key, factor * arguments.connections, 2)
    for number in range(arguments.rounds):
        for name, rounds in results.items():
            for through in sorted(rounds, reverse=number % 2 == 1):
                rounds[through].append(routes[name][through].small(arguments.connections, arguments.seconds))
    return results


def rows(results: dict[str, Rounds]) -> Iterator[list[str]]:
    for slots, rounds in results.items():
        for name in ("per_second", "cpu_us", "p99_us"):
            ours, theirs = series(rounds, REMOTE, name), series(rounds, NGINX, name)
            ratio = median(a / b for a, b in zip(ours, theirs, strict=True))
            title = f"{slots} slots: {(RATES | COSTS)[name]}"
            yield [title, f"{median(theirs):,.1f}", f"{median(ours):,.1f}", f"{ratio:.2f}"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=2, help="duration of each measurement")
    parser.add_argument("--connections", type=int, default=32)
    parser.add_argument("--slots", type=int, default=8, help="the function's concurrency with full slots")
    arguments = parser.parse_args()
    if min(arguments.rounds, arguments.seconds, arguments.slots) < 1 or arguments.slots >= arguments.connections:
        parser.error("--rounds, --seconds and --slots must be at least 1, and --slots below --connections")
    install("nginx", "wrk", "openssl")
    os.environ["TOKIO_WORKER_THREADS"] = str(WORKERS)
    run = report.Run("forwarding", arguments)
    with Scope() as scope:
        results = measure(scope, arguments)
        report.table(
            f"Two hops, {arguments.connections} connections, medians of {arguments.rounds} rounds of {arguments.seconds} s",
            ["", NGINX, "Muster", "Muster ÷ nginx"],
            list(rows(results)),
        )
        run.finish(scope, results)


if __name__ == "__main__":
    main()
