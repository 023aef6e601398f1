#!/usr/bin/env python3
"""Counts the allocations of a node for each warm invocation, and shows whether its memory grows.

The count includes all that the node does meanwhile, such as replication. It needs gcc. The node runs with the C library's
allocator, whose calls can be counted, so its memory differs from that of `muster-node`.
"""

import argparse
import os
import subprocess
import sys
from pathlib import Path
from unittest.mock import patch

from support import report
from support.load import wrk
from support.memory import resident
from support.muster import Muster, bench_binary, programs_with
from support.proxies import install, nginx_function
from support.routes import LOCAL, WarmFunction
from support.scope import Scope

CONNECTIONS, STEPS = 32, 5


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--requests", type=int, default=10_000_000)
    arguments = parser.parse_args()
    install("nginx", "wrk")
    run, rows, done = report.Run("allocations", arguments), [], 0
    with Scope() as scope:
        source, counter = Path(__file__).parent / "support/count_allocations.c", scope.dir / "count.so"
        subprocess.run(["gcc", "-shared", "-fPIC", "-O2", source, "-o", counter], check=True)
        programs = programs_with(bench_binary("node_with_malloc"), scope.dir)
        with patch.dict(os.environ, MUSTER_BIN_DIR=programs, LD_PRELOAD=str(counter), ALLOCATIONS_DIR=str(scope.dir)):
            route = WarmFunction(Muster(scope).start(), "warm", nginx_function()).through_muster()[LOCAL]
        (node,) = route.pids
        count = lambda: int.from_bytes((scope.dir / str(node)).read_bytes(), sys.byteorder)
        for _ in range(STEPS):
            before, requests = count(), 0
            while requests < arguments.requests / STEPS:
                requests += wrk(route.url, route.key, CONNECTIONS, 3)["requests"]
            done += requests
            rows.append([f"{done:,}", f"{(count() - before) / requests:.1f}", f"{resident(node)[0]:.1f}"])
            report.say(f"{done:,} requests")
        report.table("Warm invocations", ["requests so far", "allocations for each", "memory MiB"], rows)
        run.finish(scope, rows)


if __name__ == "__main__":
    main()
