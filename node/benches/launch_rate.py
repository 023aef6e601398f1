#!/usr/bin/env python3
"""Measures how many instances a saturated cluster launches and removes per second.

Callers invoke many functions, each once per round, and each is scaled to zero as soon as it is idle. A round ends when the last
instance is removed. In launches.py, a caller instead waits for each removal, so the planner's interval limits its rate.
"""

import argparse
import time
from concurrent.futures import ThreadPoolExecutor
from statistics import median

from density import busy_seconds
from support import report
from support.muster import Muster, binary
from support.scope import Scope, wait_for


def measure(muster: Muster, names: list[str], callers: int) -> dict[str, float]:
    def invoke(caller: int) -> None:
        api = muster.api(muster.ids[caller % len(muster.ids)])
        for name in names[caller::callers]:
            status, headers, body = api.call("GET", f"/function/{name}")
            if status != 200 or headers["Muster-Cold-Start"] != "true":
                raise RuntimeError(f"not a cold start: {status} {body[:200]!r}")

    began, busy = time.perf_counter(), busy_seconds()
    with ThreadPoolExecutor(callers) as pool:
        list(pool.map(invoke, range(callers)))
    wait_for("all instances are removed", lambda: not muster.api(1).json("GET", "/v1/instances"))
    return {"per_second": len(names) / (time.perf_counter() - began), "cpu_ms": (busy_seconds() - busy) * 1000 / len(names)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--engine", choices=["process", "sandbox"], default="sandbox")
    parser.add_argument("--functions", type=int, default=500)
    parser.add_argument("--callers", type=int, default=24)
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    run = report.Run("launch_rate", arguments)
    spec = {
        "command": [str(binary("faulty"))],
        "env": {"MODE": "echo"},
        "memory_mb": 32,
        "cpu_millis": 100,
        "scaling": {"min": 0, "max": 1, "window_ms": 500, "keep_alive_ms": 0},
    }
    names = [f"cold-{number}" for number in range(arguments.functions)]
    with Scope() as scope:
        muster = Muster(scope, engine=arguments.engine).start()
        for name in names:
            muster.deploy(name, spec)
        rounds = [measure(muster, names, arguments.callers) for _ in range(arguments.rounds)]
        report.table("Launches", list(rounds[0]), [[f"{value:.1f}" for value in each.values()] for each in rounds])
        run.finish(scope, {figure: median(each[figure] for each in rounds) for figure in rounds[0]})


if __name__ == "__main__":
    main()
