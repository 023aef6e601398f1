#!/usr/bin/env python3
"""Measures the resident memory of a node: idle after its start, and after ten minutes of light load.

Light load is 10 invocations, one admin write and one linearizable read per second. By default it runs ten times as fast for one
minute; `--speed 1` takes ten minutes. The values are RSS and PSS of each node, as reported by the kernel.

With `--calls N`, it measures instead how much memory N waiting calls in the background take.
"""

import argparse
import threading
import time

import calls
from support import report
from support.load import closed_loop
from support.memory import resident
from support.muster import Muster, bench_binary, binary
from support.scope import Scope, wait_for

LOAD_SECS = 600
INVOCATIONS_PER_SEC = 10
SETTLE_SECS = 5
FUNCTION = "light"


def light_load(muster, n, speed, errors):
    """The part of the load that one node gets."""
    web = muster.api(n)
    total = LOAD_SECS * INVOCATIONS_PER_SEC // len(muster.ids)
    every = LOAD_SECS / total / speed
    due = time.monotonic()
    try:
        for number in range(total):
            status, _, body = web.call("POST", f"/function/{FUNCTION}", b'{"args": {"prompt": "what now?"}}')
            if status != 200:
                raise RuntimeError(f"{status} {body[:200]!r}")
            if number % INVOCATIONS_PER_SEC == 0:
                path = f"/v1/accounts/bench-0/grants/function-{number % 500}"
                web.json("PUT", path, {"actions": ["invoke"]})
                web.json("GET", f"/v1/functions/{FUNCTION}")
            due += every
            time.sleep(max(0.0, due - time.monotonic()))
    except Exception as error:
        errors.append(f"node {n}: {error}")


def waiting_calls(muster):
    status, _, body = muster.api(1).call("GET", "/metrics")
    lines = [line.split() for line in body.decode().splitlines()]
    return next(int(line[1]) for line in lines if line[0] == "muster_calls_waiting")


def queue_calls(run, number, size):
    """The functions never answer, so the calls stay in their queues."""
    program = bench_binary("load")
    with Scope() as scope:
        muster = Muster(scope).start()
        calls.deploy(muster)
        time.sleep(SETTLE_SECS)
        measure = lambda: {n: resident(muster.pid(n))[0] for n in muster.ids}
        before = measure()
        while (waiting := waiting_calls(muster)) < number:
            report.say(f"{waiting} calls wait")
            closed_loop(program, "calls", muster, 256 if size < 4096 else 12, 3, muster.dir / "root.key", size)
        time.sleep(SETTLE_SECS)
        after = measure()
        rows = [[n, f"{before[n]} MiB", f"{after[n]} MiB", round((after[n] - before[n]) * 2**20 / waiting)] for n in muster.ids]
        report.table(f"Memory of a node with {waiting} waiting calls of {size} bytes", ["node", "before", "after", "bytes per call"], rows)
        run.finish(scope, {"waiting": waiting, "before_mib": before, "after_mib": after})


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--speed", type=float, default=10.0, help="speed of the load; 1 is real time")
    parser.add_argument("--calls", type=int, help="queue so many calls, and measure the memory that they take")
    parser.add_argument("--bytes", type=int, default=200, help="size of the body of each call")
    arguments = parser.parse_args()
    run = report.Run("memory", arguments)
    if arguments.calls:
        return queue_calls(run, arguments.calls, arguments.bytes)
    with Scope() as scope:
        muster = Muster(scope).start()
        time.sleep(SETTLE_SECS)
        measure = lambda: {n: resident(muster.pid(n)) for n in muster.ids}
        idle = measure()
        muster.api(1).json("POST", "/v1/accounts", {"name": "bench-0"})
        spec = {"command": [str(binary("faulty"))], "env": {"MODE": "echo"}, "scaling": {"min": 1, "max": 2}}
        muster.deploy(FUNCTION, spec)
        wait_for("the function is ready", lambda: any(i["phase"] == "ready" for i in muster.instances(FUNCTION)))
        errors = []
        threads = [
            threading.Thread(target=light_load, args=(muster, n, arguments.speed, errors)) for n in muster.ids
        ]
        began = time.monotonic()
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        took = time.monotonic() - began
        if errors:
            raise SystemExit("the load failed: " + "; ".join(errors))
        time.sleep(SETTLE_SECS)
        loaded = measure()
        leader = muster.leader()
        rows = [
            [n, "leader" if n == leader else "follower", *(f"{mib} MiB" for mib in (*idle[n], *loaded[n]))]
            for n in muster.ids
        ]
        report.table(
            f"Memory of a node, before and after {LOAD_SECS * INVOCATIONS_PER_SEC} invocations in {took:.0f} s",
            ["node", "role", "idle RSS", "idle PSS", "loaded RSS", "loaded PSS"],
            rows,
        )
        run.finish(scope, {"leader": leader, "idle_mib": idle, "loaded_mib": loaded, "load_secs": round(took)})


if __name__ == "__main__":
    main()
