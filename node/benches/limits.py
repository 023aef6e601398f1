#!/usr/bin/env python3
"""Measures what limits cost: the requests of an account with credit, a budget or a rate limit, beside those of one without.

The function is a stock nginx, and requests enter at its host. No limit is reached. It also times 200 and 2,000 top-ups of one
account. Each ratio is the median of the ratios within a round. A failed request fails the run.
"""

import argparse
import time
from dataclasses import replace
from statistics import median

from support import report
from support.muster import Muster
from support.proxies import install, nginx_function
from support.routes import LOCAL, Route, WarmFunction
from support.scope import Scope

PLAIN = "none"
LIMITS: dict[str, tuple[str, str, object]] = {
    "credit": ("POST", "credit", {"amount": "1000000", "reference": "first"}),
    "budget": ("PUT", "limits", {"budget": {"amount": "1000000", "at_end": "stop"}}),
    "rate limit": ("PUT", "limits", {"requests_per_second": 1_000_000}),
}
TOP_UPS = (200, 2_000)

# For each kind of limit, or number of top-ups, the figure of each round.
Series = dict[str, list[float]]


def route_for(muster: Muster, plain: Route, limit: str) -> Route:
    name = limit.replace(" ", "-")
    admin, account = muster.api(1), f"/v1/accounts/{name}"
    admin.json("POST", "/v1/accounts", {"name": name})
    admin.json("PUT", f"{account}/grants/warm", {"actions": ["invoke"]})
    admin.json("PUT", f"{account}/plan", {"plan": "per-invocation"})
    if limit != PLAIN:
        method, path, body = LIMITS[limit]
        admin.json(method, f"{account}/{path}", body)
    return replace(plain, key=admin.json("POST", f"{account}/keys")["key"])


def top_up_seconds(muster: Muster, name: str, count: int) -> float:
    admin = muster.api(muster.leader())
    admin.json("POST", "/v1/accounts", {"name": name})
    began = time.monotonic()
    for number in range(count):
        admin.json("POST", f"/v1/accounts/{name}/credit", {"amount": "1", "reference": f"payment-{number}"})
    return time.monotonic() - began


def measure(scope: Scope, rounds: int, seconds: int) -> dict[str, Series]:
    muster = Muster(scope).start()
    plain = WarmFunction(muster, "warm", nginx_function()).through_muster()[LOCAL]
    routes = [(limit, route_for(muster, plain, limit)) for limit in (PLAIN, *LIMITS)]
    results: dict[str, Series] = {"1": {}, "32": {}, "top-ups": {}}
    for number in range(rounds):
        first = number % len(routes)
        for connections in (1, 32):
            for limit, route in routes[first:] + routes[:first]:
                results[str(connections)].setdefault(limit, []).append(route.small(connections, seconds)["per_second"])
    for number in range(rounds):
        for count in TOP_UPS:
            results["top-ups"].setdefault(str(count), []).append(top_up_seconds(muster, f"a{number}-{count}", count))
    return results


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=3, help="duration of each measurement of requests")
    arguments = parser.parse_args()
    if min(arguments.rounds, arguments.seconds) < 1:
        parser.error("--rounds and --seconds must be at least 1")
    install("nginx", "wrk")
    run = report.Run("limits", arguments)
    with Scope() as scope:
        results = measure(scope, arguments.rounds, arguments.seconds)
        rows = []
        for part, series in results.items():
            base = series.get(PLAIN) or series[str(TOP_UPS[0])]
            for name, figures in series.items():
                ratio = median(a / b for a, b in zip(figures, base, strict=True))
                rows.append([part, name, f"{median(figures):,.1f}", f"{ratio:.2f}"])
        report.table(f"Medians of {arguments.rounds} rounds", ["connections", "", "per second, or seconds", "ratio"], rows)
        run.finish(scope, results)


if __name__ == "__main__":
    main()
