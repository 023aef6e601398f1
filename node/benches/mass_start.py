#!/usr/bin/env python3
"""Measures how long a rebooted host takes until all of its instances are ready, if each needs CPU time to load.

The reboot kills the node and its sandboxes. The time runs from the node's start, and is compared with the CPU time that the
programs need, divided by the cores.
"""

import argparse
import os
import subprocess
import time

from support import report
from support.muster import Muster, binary
from support.scope import Scope, wait_for

PROGRAM = """
import os, socket, sys, time
while time.process_time() < float(sys.argv[1]):
    pass
server = socket.create_server((os.environ.get("MUSTER_BIND_ADDRESS", ""), int(os.environ["PORT"])))
while True:
    with server.accept()[0] as client:
        if client.recv(65536):
            client.send(b"HTTP/1.0 200 OK\\r\\nContent-Length: 0\\r\\n\\r\\n")
"""


def ready(muster: Muster) -> set[str]:
    instances = muster.api(1).json("GET", "/v1/instances")
    return {instance["id"] for instance in instances if instance["phase"] == "ready"}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--functions", type=int, default=20)
    parser.add_argument("--cpu-seconds", type=float, default=3, help="what each needs to load")
    arguments = parser.parse_args()
    count, run = arguments.functions, report.Run("mass_start", arguments)
    least = count * arguments.cpu_seconds / len(os.sched_getaffinity(0))
    spec = {"command": ["python3", "-S", "-c", PROGRAM, str(arguments.cpu_seconds)], "scaling": {"min": 1, "max": 1}}
    with Scope() as scope:
        muster = Muster(scope, nodes=1, engine="sandbox").start()
        for number in range(count):
            muster.deploy(f"app{number}", spec)
        wait_for("all are ready", lambda: len(ready(muster)) == count, 3 * least + 30, 0.2)
        before = ready(muster)
        muster.kill_node(1)
        subprocess.run([binary("muster-node"), "remove-sandboxes", "--config", muster.dir / "node1.toml"], check=True)
        began = time.monotonic()
        muster.start_node(1)
        muster.wait_ready(1)
        wait_for("all are ready again", lambda: len(ready(muster) - before) == count, 3 * least + 30, 0.2)
        seconds = time.monotonic() - began
        report.table(f"Until {count} instances are ready", ["time", "at least"], [[f"{seconds:.1f} s", f"{least:.1f} s"]])
        run.finish(scope, {"functions": count, "seconds": seconds, "least_seconds": least})


if __name__ == "__main__":
    main()
