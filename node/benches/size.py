#!/usr/bin/env python3
"""Measures a large installation through the API: many functions with their own packages, many ended async invocations, and many
schedules that are due in the same second. Each part has a new cluster."""

import argparse
import hashlib
import io
import statistics
import tarfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime

from costs import SETTLE_SECONDS, cpu_seconds
from support import report
from support.memory import resident
from support.muster import Muster, binary
from support.scope import Scope, wait_for
from support.web import Http

Figures = dict[str, float]

# An account may have four uploads on each of the three nodes.
CLIENTS = 12
SCHEDULES_PER_FUNCTION = 20
PERIOD_SECONDS = 15
# A restarted node then reads its state from a snapshot, and holds few log entries.
SHORT_LOG = "[raft]\nsnapshot_after_entries = 1000\nkeep_entries = 100"


def in_parallel(muster: Muster, count: int, work: Callable[[Http, int], object]) -> float:
    """Does the work for each number, through all nodes. Returns the seconds that it took."""

    def client(first: int) -> None:
        api = muster.api(muster.ids[first % len(muster.ids)])
        for number in range(first, count, CLIENTS):
            work(api, number)

    began = time.monotonic()
    with ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(client, range(CLIENTS)))
    return time.monotonic() - began


def hello() -> dict[str, object]:
    return {"command": [str(binary("faulty"))], "env": {"MODE": "hello"}, "memory_mb": 16, "cpu_millis": 10, "concurrency": 32}


def deploy_with_package(api: Http, number: int) -> None:
    code, archive = f"#!/bin/sh\necho {number}\n".encode(), io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        entry = tarfile.TarInfo("run")
        entry.size, entry.mode = len(code), 0o755
        tar.addfile(entry, io.BytesIO(code))
    digest = f"sha256:{hashlib.sha256(archive.getvalue()).hexdigest()}"
    api.json("PUT", f"/v1/packages/{digest}", archive.getvalue())
    api.json("PUT", f"/v1/functions/f{number}", {"package": digest, "command": ["./run"], "protocol": "stdio"})


def functions(count: int) -> Figures:
    with Scope() as scope:
        muster = Muster(scope).start()
        seconds = in_parallel(muster, count, deploy_with_package)
        status, _, body = muster.api(2).call("GET", f"/function/f{count - 1}")
        if (status, body.strip()) != (200, str(count - 1).encode()):
            raise RuntimeError(f"the last function does not run: {status} {body[:200]!r}")
        time.sleep(3 * SETTLE_SECONDS)
        pid = muster.pid(muster.leader())
        busy = cpu_seconds(pid)
        time.sleep(SETTLE_SECONDS)
        idle_cores = (cpu_seconds(pid) - busy) / SETTLE_SECONDS
        return {"count": count, "seconds": seconds, "leader_idle_cores": idle_cores, "leader_mib": resident(pid)[0]}


def ended_invocations(count: int, accounts: int) -> Figures:
    with Scope() as scope:
        muster = Muster(scope, nodes=1, extra=SHORT_LOG).start()
        muster.deploy("hello", hello())
        keys: dict[int, str] = {}

        def create_account(api: Http, number: int) -> None:
            api.json("POST", "/v1/accounts", {"name": f"a{number}"})
            api.json("PUT", f"/v1/accounts/a{number}/grants/hello", {"actions": ["invoke"]})
            keys[number] = api.json("POST", f"/v1/accounts/a{number}/keys", {})["key"]

        def invoke(api: Http, number: int) -> None:
            api.key = keys[number % accounts]
            api.json("POST", "/async-function/hello", {"order": number, "customer": number % accounts})

        def has_ended() -> bool:
            return not any(muster.api(1).json("GET", f"/v1/invocations?limit=1&state={s}") for s in ("queued", "running"))

        def memory_after(invocations: int) -> float:
            in_parallel(muster, invocations, invoke)
            wait_for("all invocations have ended", has_ended, 600, 1)
            # Enough entries for a snapshot that has them all.
            for number in range(1100):
                muster.api(1).json("PUT", "/v1/accounts/a0/limits", {"functions": number})
            muster.stop_node(1)
            muster.start_node(1)
            muster.wait_ready(1)
            time.sleep(SETTLE_SECONDS)
            return float(resident(muster.pid(1))[0] * 2**20)

        in_parallel(muster, accounts, create_account)
        before = memory_after(accounts)
        return {"count": count, "accounts": accounts, "bytes_each": (memory_after(count) - before) / count}


def schedules(count: int, rounds: int) -> Figures:
    with Scope() as scope:
        muster = Muster(scope).start()
        own = [{"name": f"s{n}", "cron": f"*/{PERIOD_SECONDS} * * * * *"} for n in range(SCHEDULES_PER_FUNCTION)]
        names = [f"f{number}" for number in range(count // SCHEDULES_PER_FUNCTION)]
        for name in names:
            muster.deploy(name, {**hello(), "schedules": own})
        api = muster.api(next(node for node in muster.ids if node != muster.leader()))

        def has_fired(name: str, due: float) -> bool:
            listed = api.json("GET", f"/v1/functions/{name}/schedules?consistency=local")
            newest = (one["runs"][:1] for one in listed)
            return all(runs and runs[0]["invocation"] and seconds_of(runs[0]["due"]) == due for runs in newest)

        def lateness() -> float:
            due = (time.time() + 1) // PERIOD_SECONDS * PERIOD_SECONDS + PERIOD_SECONDS
            time.sleep(due - time.time())
            # The leader proposes runs in the order of the functions' names.
            wait_for("the last run is accepted", lambda: has_fired(max(names), due), PERIOD_SECONDS, 0.05)
            late = time.time() - due
            if missing := [name for name in names if not has_fired(name, due)]:
                raise RuntimeError(f"runs of {missing} are missing")
            return late

        late = [lateness() for _ in range(rounds)]
        return {"count": count, "median_seconds": statistics.median(late), "max_seconds": max(late)}


def seconds_of(text: str) -> float:
    return datetime.fromisoformat(text).timestamp()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--functions", type=int, default=20_000)
    parser.add_argument("--invocations", type=int, default=100_000)
    parser.add_argument("--accounts", type=int, default=2_000)
    parser.add_argument("--schedules", type=int, default=2_000)
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    run, results = report.Run("size", arguments), {}
    parts: dict[str, Callable[[], Figures]] = {
        "functions": lambda: functions(arguments.functions),
        "invocations": lambda: ended_invocations(arguments.invocations, arguments.accounts),
        "schedules": lambda: schedules(arguments.schedules, arguments.rounds),
    }
    for name, part in parts.items():
        results[name] = part()
        report.table(name, list(results[name]), [[f"{value:.2f}" for value in results[name].values()]])
    with Scope() as scope:
        run.finish(scope, results)


if __name__ == "__main__":
    main()
