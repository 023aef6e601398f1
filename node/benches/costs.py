#!/usr/bin/env python3
"""Measures what one more host, function, account or ledger row costs. Each cost is the slope between two sizes.

Hosts: a cluster of three voters, and one with six learners more. Both are measured idle, and at a fixed rate of writes that are
sent to the leader one at a time, so that each is one log entry.

State: one node, which is the leader, starts from a snapshot that `fill` has written, and is then idle.
"""

import argparse
import json
import re
import shutil
import statistics
import struct
import subprocess
import time
from collections.abc import Callable

from growth import QUIET
from support import report
from support.memory import resident
from support.muster import Muster, binary
from support.scope import Scope, wait_for

Figures = dict[str, float]

VOTERS = 3
# The most nodes that `muster dev` starts.
HOSTS = 9
# The cost of a host is a small difference between two clusters, which one disturbed round can reverse.
ROUNDS = 3
WRITES_PER_SECOND = 100
# Lets the allocator return what a start or an election has used.
SETTLE_SECONDS = 3
# The smallest state: options of `fill`.
BASE = {"functions": 1_000, "users": 0, "rows": 0}
# A backup ends with the size of its content, a hash and a checksum: see `node/archive`.
BACKUP_END = struct.Struct("<Q32sI")


def cpu_seconds(pid: int) -> float:
    """Reads the process's CPU clock, which is exact, unlike the ticks in `/proc`."""
    return time.clock_gettime((~pid << 3) | 2)


def bytes_sent(pid: int) -> dict[tuple[str, str], int]:
    """The payload that a process has sent on each of its open TCP connections."""
    listing = subprocess.run(["ss", "-tinpHO"], check=True, capture_output=True, text=True).stdout
    sent = {}
    for line in listing.splitlines():
        if f"pid={pid}," in line and (count := re.search(r"bytes_sent:(\d+)", line)):
            local, remote = line.split()[3:5]
            sent[local, remote] = int(count[1])
    return sent


def rates(pid: int, activity: Callable[[], object]) -> tuple[float, float]:
    """The CPU seconds that a process uses and the bytes that it sends, per second of the activity."""
    sent_before, cpu_before, began = bytes_sent(pid), cpu_seconds(pid), time.monotonic()
    activity()
    cpu, seconds = cpu_seconds(pid) - cpu_before, time.monotonic() - began
    sent = sum(count - sent_before.get(connection, 0) for connection, count in bytes_sent(pid).items())
    return cpu / seconds, sent / seconds


def write_steadily(muster: Muster, node: int, count: int) -> None:
    api, began = muster.api(node), time.monotonic()
    for number in range(1, count + 1):
        api.json("PUT", "/v1/accounts/bench/limits", {"functions": number})
        time.sleep(max(0.0, began + number / WRITES_PER_SECOND - time.monotonic()))


def snapshot_bytes(muster: Muster) -> int:
    """A backup without files has the same content as a snapshot."""
    status, _, archive = muster.api(1).call("GET", "/v1/cluster/backup?packages=false")
    if status != 200:
        raise RuntimeError(f"the backup failed: {status} {archive[:200]!r}")
    return int(BACKUP_END.unpack(archive[-BACKUP_END.size :])[0])


def voters(muster: Muster) -> int:
    return sum(node["role"] in ("leader", "voter") for node in muster.api(1).json("GET", "/v1/cluster")["nodes"])


def measure_cluster(hosts: int, seconds: int) -> Figures:
    with Scope() as scope:
        muster = Muster(scope, nodes=hosts, extra=f"[raft]\nvoters_max = {VOTERS}").start()
        wait_for(f"there are {VOTERS} voters", lambda: voters(muster) == VOTERS)
        muster.api(1).json("POST", "/v1/accounts", {"name": "bench"})
        time.sleep(SETTLE_SECONDS)
        leader = muster.leader()
        pid = muster.pid(leader)
        idle_cpu, idle_sent = rates(pid, lambda: time.sleep(seconds))
        figures: Figures = {
            "memory_bytes": resident(pid)[0] * 2**20,
            "median_memory_bytes": report.median([resident(muster.pid(n))[0] for n in muster.ids]) * 2**20,
            "snapshot_bytes": snapshot_bytes(muster),
            "idle_cores": idle_cpu,
            "idle_bytes_per_second": idle_sent,
        }
        count, began = seconds * WRITES_PER_SECOND, time.monotonic()
        _, sent = rates(pid, lambda: write_steadily(muster, leader, count))
        seconds_per_entry = (time.monotonic() - began) / count
        if muster.leader() != leader:
            raise RuntimeError("the leader changed during the measurement")
        return figures | {"entry_bytes": (sent - idle_sent) * seconds_per_entry}


def fill(muster: Muster, size: dict[str, int]) -> int:
    """Replaces the data of a cluster with one node, and returns the size of its snapshot in bytes."""
    muster.start().stop()
    shutil.rmtree(muster.dir / "node1")
    (muster.dir / "node1.member").unlink(missing_ok=True)
    command = [binary("fill"), "--dir", muster.dir, "--member", f"{muster.http[1]},{muster.peer[1]}"]
    command += [f"--{option}={value}" for option, value in size.items()]
    return int(json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)["snapshot_bytes"])


def measure_state(size: dict[str, int], seconds: int) -> Figures:
    with Scope() as scope:
        muster = Muster(scope, nodes=1, extra=QUIET)
        snapshot = fill(muster, size)
        pid = muster.start().pid(1)
        time.sleep(SETTLE_SECONDS)
        idle_cpu, _ = rates(pid, lambda: time.sleep(seconds))
        return {"memory_bytes": resident(pid)[0] * 2**20, "snapshot_bytes": snapshot, "idle_cores": idle_cpu}


def slopes(small: Figures, large: Figures, added: int) -> Figures:
    return {name: (large[name] - value) / added for name, value in small.items()}


def medians(rounds: list[Figures]) -> Figures:
    return {name: statistics.median(each[name] for each in rounds) for name in rounds[0]}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--functions", type=int, default=50_000)
    parser.add_argument("--accounts", type=int, default=50_000)
    parser.add_argument("--rows", type=int, default=500_000)
    parser.add_argument("--seconds", type=int, default=5, help="duration of each measurement")
    arguments = parser.parse_args()
    run, seconds = report.Run("costs", arguments), arguments.seconds
    rounds = [(measure_cluster(VOTERS, seconds), measure_cluster(HOSTS, seconds)) for _ in range(ROUNDS)]
    small = medians([few for few, _ in rounds])
    costs = {"host": medians([slopes(few, many, HOSTS - VOTERS) for few, many in rounds])}
    base = measure_state(BASE, seconds)
    for unit, option, added in (
        ("function", "functions", arguments.functions),
        ("account", "users", arguments.accounts),
        ("ledger row", "rows", arguments.rows),
    ):
        report.say(f"measuring: {added:,} more of {unit}")
        costs[unit] = slopes(base, measure_state(BASE | {option: BASE[option] + added}, seconds), added)
    rows = [[unit, name, f"{value:.4g}"] for unit, cost in costs.items() for name, value in cost.items()]
    report.table("The cost of one more", ["", "measure", "cost"], rows)
    with Scope() as scope:
        run.finish(scope, {"three nodes": small, **costs})


if __name__ == "__main__":
    main()
