#!/usr/bin/env python3
"""Measures what many idle sandboxes on one node cost the host, the kernel's memory included."""

import argparse
import re
import time
from pathlib import Path

from support import report
from support.muster import Muster, binary
from support.scope import Scope, wait_for

IDLE_SECONDS = 5


def available_mib():
    return int(re.search(r"MemAvailable: +(\d+)", Path("/proc/meminfo").read_text())[1]) / 1024


def busy_seconds():
    user, nice, system, _, _, irq, softirq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + irq + softirq) / 100


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--instances", type=int, default=1000)
    arguments = parser.parse_args()
    run, count = report.Run("density", arguments), arguments.instances
    with Scope() as scope:
        cluster = Muster(scope, nodes=1, engine="sandbox", extra="[capacity]\ncpu_overcommit = 100").start()
        spec = {"command": [str(binary("faulty"))], "env": {"MODE": "echo"}, "memory_mb": 16, "cpu_millis": 100}
        memory, began = available_mib(), time.perf_counter()
        cluster.deploy("idle", {**spec, "scaling": {"min": count, "max": count}})
        wait_for("all are ready", lambda: [i["phase"] for i in cluster.instances("idle")] == ["ready"] * count, 120, 0.5)
        results = {"seconds until ready": time.perf_counter() - began}
        busy = busy_seconds()
        time.sleep(IDLE_SECONDS)
        results["busy cores while idle"] = (busy_seconds() - busy) / IDLE_SECONDS
        results["MiB for each"] = (memory - available_mib()) / count
        report.table(f"{count} idle sandboxes", list(results), [[f"{value:.2f}" for value in results.values()]])
        run.finish(scope, results)


if __name__ == "__main__":
    main()
