#!/usr/bin/env python3
"""Measures how long a function lacks an instance after its host is killed: a follower, or the leader.

Each trial starts three nodes with one instance each, and ends when three instances are ready on the two survivors.
"""

import argparse
import time

from support import report
from support.muster import Muster, binary
from support.scope import Scope, wait_for

FUNCTION = "spread"
# A cluster that has just started gives silent nodes longer to return (`controller.returning_after_ms`).
UPTIME_SECONDS = 10


def ready_hosts(muster: Muster, asked: int) -> list[int]:
    """The host of each ready instance. The read is local, so that it does not wait for an election."""
    instances = muster.api(asked).json("GET", f"/v1/instances?function={FUNCTION}&consistency=local")
    return sorted(instance["node"] for instance in instances if instance["phase"] == "ready")


def trial(role: str) -> float:
    """Returns seconds."""
    with Scope() as scope:
        muster = Muster(scope).start()
        started, count = time.monotonic(), len(muster.ids)
        spec = {"command": [str(binary("faulty"))], "env": {"MODE": "echo"}, "scaling": {"min": count, "max": count}}
        muster.deploy(FUNCTION, spec)
        wait_for("each node has an instance", lambda: ready_hosts(muster, 1) == muster.ids)
        time.sleep(max(0.0, started + UPTIME_SECONDS - time.monotonic()))
        leader = muster.leader()
        follower, survivor = (n for n in muster.ids if n != leader)
        victim = leader if role == "leader" else follower
        killed = time.monotonic()
        muster.kill_node(victim)
        wait_for("the instance is replaced", lambda: sum(n != victim for n in ready_hosts(muster, survivor)) == count)
        return time.monotonic() - killed


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--trials", type=int, default=3)
    arguments = parser.parse_args()
    run = report.Run("replacement", arguments)
    results = {role: [trial(role) for _ in range(arguments.trials)] for role in ("follower", "leader")}
    rows = [[role, f"{report.median(seconds):.2f} s"] for role, seconds in results.items()]
    report.table("Until the instance of a killed node is replaced (medians)", ["killed", "time"], rows)
    with Scope() as scope:
        run.finish(scope, results)


if __name__ == "__main__":
    main()
