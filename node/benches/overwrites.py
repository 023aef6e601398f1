#!/usr/bin/env python3
"""Measures the disk space and memory of three nodes with the default settings, while the same values are written again and again.

The clients set the limits of 16 accounts. The nodes are sampled every two seconds. Each row has the largest sample of any node
during one tenth of the writes.
"""

import argparse
import json
import subprocess
from pathlib import Path

from support import report
from support.memory import resident
from support.muster import Muster, bench_binary
from support.scope import Scope
from writes import create_accounts

ROWS = 10


def write(program: Path, muster: Muster, clients: int) -> int:
    """Writes for two seconds, and returns how many writes were acknowledged."""
    command = [program, "--system", "muster", "--connections", clients, "--seconds", 2, "--warmup-seconds", 0]
    command += ["--targets", ",".join(muster.http.values()), "--key-file", muster.dir / "root.key"]
    measured = json.loads(subprocess.check_output([str(word) for word in command]))
    if measured["errors"] and not measured["writes"]:
        raise RuntimeError(f"all writes failed, such as: {measured['error']}")
    return int(measured["writes"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--writes", type=int, default=2_000_000)
    parser.add_argument("--clients", type=int, default=256)
    arguments = parser.parse_args()
    program = bench_binary("load")
    run = report.Run("overwrites", arguments)
    with Scope() as scope:
        muster = Muster(scope).start()
        create_accounts(muster)
        written, rows = 0, []
        while written < arguments.writes:
            end = min(written + max(arguments.writes // ROWS, 1), arguments.writes)
            disk, memory = 0, 0
            while written < end:
                written += write(program, muster, arguments.clients)
                disk = max(disk, *((muster.dir / f"node{n}/db").stat().st_size >> 20 for n in muster.ids))
                memory = max(memory, *(round(resident(muster.pid(n))[0]) for n in muster.ids))
            rows.append([written, disk, memory])
            report.say(f"{written} writes: {disk} MiB on disk, {memory} MiB resident")
        report.table(f"Overwrites by {arguments.clients} clients", ["writes", "store, MiB", "RSS, MiB"], rows)
        run.finish(scope, {"rows": rows})


if __name__ == "__main__":
    main()
