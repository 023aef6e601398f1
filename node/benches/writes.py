#!/usr/bin/env python3
"""Measures committed writes per second and their latency with 1, 64 and 256 clients: Muster and etcd.

Both have three nodes. Each client sends its next write after the response to the last one, with the same load generator: to Muster
over HTTP/1.1 with JSON, and to etcd over gRPC on shared connections. Each system is measured through its leader and through all
nodes, and its best layout counts. The rounds alternate, and the other system is idle meanwhile. The results are medians.
"""

import argparse

from support import layouts, report
from support.etcd import Etcd
from support.muster import Muster
from support.scope import Scope

ACCOUNTS = 16


def create_accounts(muster):
    """The accounts whose limits `load` sets."""
    for number in range(ACCOUNTS):
        muster.api(1).json("POST", "/v1/accounts", {"name": f"bench-{number}"})


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--clients", default="1,64,256")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=8, help="duration of each measurement, after one second of warm-up")
    parser.add_argument("--config", default="", help="additional settings of Muster's nodes, as TOML")
    arguments = parser.parse_args()
    run = report.Run("writes", arguments)
    with Scope() as scope:
        muster = Muster(scope, extra=arguments.config).start()
        create_accounts(muster)
        etcd = Etcd(scope).start()
        results, rows, version = {}, [], etcd.version()
        for clients in map(int, arguments.clients.split(",")):
            report.say(f"clients: {clients}")
            systems = {
                "muster": layouts.of_muster(muster, clients, arguments.seconds),
                "etcd": layouts.of_etcd(etcd, clients, arguments.seconds),
            }
            rounds = layouts.best_rounds(systems, arguments.rounds)
            middle = {
                name: {
                    field: report.median([measured[field] for measured in measurements])
                    for field in ("per_second", "p50_us", "p99_us", "errors")
                }
                for name, measurements in rounds.items()
            }
            ratios = [a["per_second"] / b["per_second"] for a, b in zip(rounds["muster"], rounds["etcd"])]
            middle["ratio"] = round(report.median(ratios), 2)
            results[clients] = {**middle, "rounds": rounds, "etcd_version": version}
            for name in systems:
                m = middle[name]
                rows.append(
                    [clients, name, rounds[name][0]["layout"], round(m["per_second"]), f"{m['p50_us'] / 1000:.2f} ms",
                     f"{m['p99_us'] / 1000:.2f} ms", middle["ratio"] if name == "muster" else ""]
                )
        report.table(
            f"Committed writes, three nodes, closed loop (medians); etcd {version} over gRPC",
            ["clients", "system", "through", "writes/s", "p50", "p99", "muster / etcd"],
            rows,
        )
        run.finish(scope, results)


if __name__ == "__main__":
    main()
