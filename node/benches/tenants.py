#!/usr/bin/env python3
"""Measures tenants and replicated volumes on three nodes. Each part has a new cluster."""

import argparse
import itertools
import json
import os
import shutil
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from costs import SETTLE_SECONDS, rates, snapshot_bytes
from size import in_parallel
from support import load, report
from support.jupyterhub import JupyterHub
from support.muster import Muster, binary
from support.scope import Scope, wait_for
from support.web import Failure, Http

Results = dict[str, Any]

NOTES = Path(__file__).resolve().parent / "support/notes.py"
# The host's own, which a sandbox sees too.
PYTHON = "/usr/bin/python3"
# Stores the tenant's id once, and prints all rows.
SQL = "create table if not exists notes (name unique); insert or ignore into notes values ('$MUSTER_TENANT'); select * from notes"
STOPS_AT_ONCE = "scaling.keep_alive_ms = 0\nscaling.window_ms = 500"
VOLUME = "[[volumes]]\nname = 'data'\npath = 'data'\n"
# Lets the nodes finish what the previous trial has left to do.
REST_SECONDS = 0.3
# So many tenants are read back after all were created.
SAMPLE = 20
CLIENTS = 32


class Write(NamedTuple):
    name: str
    sent: float
    acknowledged: float


def deploy(muster: Muster, name: str, command: Sequence[str], settings: str, file: Path | None = None) -> None:
    directory = muster.scope.dir / name
    directory.mkdir()
    if file:
        shutil.copy(file, directory)
    (directory / "function.toml").write_text(f"name = '{name}'\ncommand = {json.dumps(command)}\n{settings}\n")
    env = {**os.environ, "MUSTER_URL": f"http://{muster.http[1]}", "MUSTER_KEY": str(muster.key)}
    subprocess.run([binary("muster"), "up", directory], env=env, check=True, stdout=subprocess.DEVNULL)


def deploy_server(muster: Muster, name: str, server: str, settings: str) -> None:
    if server == "small":
        deploy(muster, name, ["./faulty"], f"env.MODE = 'hello'\n{settings}", binary("faulty"))
    else:
        deploy(muster, name, [PYTHON, NOTES.name], settings, NOTES)


def with_tenants(count: int, instances: int, scaling: str) -> str:
    return f"tenants = {{ from = 'header', max = {count} }}\nscaling.max = {instances}\n{scaling}\n{VOLUME}size_mb = 16"


def invoke(api: Http, function: str, tenant: str) -> tuple[Mapping[str, str], str]:
    status, headers, body = api.call("GET", f"/function/{function}", headers={"Muster-Tenant": tenant})
    if status != 200:
        raise RuntimeError(f"the tenant {tenant} of {function}: {status} {body[:300]!r}")
    return headers, body.decode()


def await_volumes(muster: Muster, function: str, tenants: Sequence[str], what: str, holds: Callable[[Any], bool]) -> None:
    api = muster.api(1)
    for tenant in tenants:
        path = f"/v1/volumes?function={function}&tenant={tenant}"
        wait_for(f"the volume of {tenant} {what}", lambda path=path: holds(api.json("GET", path)[0]), 180, 0.2)


def await_rest(muster: Muster, function: str, tenants: Sequence[str]) -> None:
    """Waits until these tenants exist only as snapshots."""
    await_volumes(muster, function, tenants, "has left its host", lambda volume: volume.get("node") is None)


def many(muster: Muster, arguments: argparse.Namespace) -> Results:
    count = arguments.tenants
    tenants = [f"tenant-{number:05}" for number in range(count)]
    deploy_server(muster, "other", "small", "concurrency = 64\nscaling = { min = 1, max = 1 }")
    settings = f"protocol = 'stdio'\nmemory_mb = 32\ncpu_millis = 250\n{with_tenants(count, 24, STOPS_AT_ONCE)}"
    deploy(muster, "notes", ["sh", "-c", f'exec sqlite3 data/notes.db "{SQL}"'], settings)

    def check(api: Http, number: int) -> None:
        _, rows = invoke(api, "notes", tenants[number])
        if rows.split() != [tenants[number]]:
            raise RuntimeError(f"{tenants[number]} has the rows {rows!r}")
        if number % 500 == 499:
            report.say(f"{number + 1:,} tenants")

    def measure() -> Results:
        wait_for("no tenant runs", lambda: not muster.instances("notes"), 120, 0.5)
        time.sleep(SETTLE_SECONDS)
        state_bytes = snapshot_bytes(muster)
        url = f"http://{muster.http[muster.instances('other')[0]['node']]}/function/other"
        per_second = [load.wrk(url, muster.key, CLIENTS, arguments.seconds)["per_second"] for _ in range(1 + arguments.rounds)]
        idle_cores, _ = rates(muster.pid(muster.leader()), lambda: time.sleep(arguments.idle_seconds))
        # The first round warms up.
        return {"state_bytes": state_bytes, "leader_idle_cores": idle_cores, "other_per_second": per_second[1:]}

    before = measure()
    seconds = in_parallel(muster, count, check)
    await_rest(muster, "notes", tenants[-SAMPLE:])
    after = measure()
    for number in range(0, count, max(1, count // SAMPLE)):
        check(muster.api(1), number)
    bytes_each = (after["state_bytes"] - before["state_bytes"]) / count
    return {"count": count, "per_second": count / seconds, "state_bytes_each": bytes_each, "before": before, "after": after}


def starts(muster: Muster, arguments: argparse.Namespace) -> Results:
    count = arguments.trials
    tenants = [f"tenant-{number}" for number in range(count)]
    hub = JupyterHub(muster.scope, [PYTHON, str(NOTES)]) if arguments.jupyterhub else None
    deploy_server(muster, "stops", arguments.server, with_tenants(count, count, STOPS_AT_ONCE))
    deploy_server(muster, "sleeps", arguments.server, with_tenants(count, count, "scaling.sleep_after_ms = 1000"))
    entries = itertools.cycle([muster.api(node) for node in muster.ids])

    def request_ms(function: str, tenant: str) -> tuple[float, Mapping[str, str]]:
        time.sleep(REST_SECONDS)
        api = next(entries)
        # Clients usually have open connections.
        api.close()
        api.json("GET", "/v1/cluster?consistency=local")
        began = time.perf_counter()
        headers, _ = invoke(api, function, tenant)
        return (time.perf_counter() - began) * 1000, headers

    ours: dict[str, list[float]] = {"created": [], "restarted": [], "woken": []}
    theirs: dict[str, list[float]] = {"created": [], "restarted": []}
    for kind, their_times in theirs.items():
        for tenant in tenants:
            took, headers = request_ms("stops", tenant)
            if headers["Muster-Cold-Start"] != "true":
                raise RuntimeError(f"{tenant} was not {kind}")
            ours[kind].append(took)
            wait_for("the tenant has stopped", lambda: not muster.instances("stops"))
            if hub:
                if kind == "created":
                    hub.add_user(tenant)
                their_times.append(hub.start_ms(tenant))
        if kind == "created":
            await_rest(muster, "stops", tenants)

    instances = [request_ms("sleeps", tenant)[1]["Muster-Instance"] for tenant in tenants]
    await_volumes(muster, "sleeps", tenants, "is closed", lambda volume: volume["state"] == "closed")
    for tenant, instance in zip(tenants, instances, strict=True):
        took, headers = request_ms("sleeps", tenant)
        if headers["Muster-Instance"] != instance:
            raise RuntimeError(f"{tenant} was not woken, but started again")
        ours["woken"].append(took)
    return {"server": arguments.server, "ms": ours, "jupyterhub_ms": theirs if hub else {}}


def deploy_replicated(muster: Muster) -> None:
    settings = f"env = {{ JOURNAL = 'wal', FILL_MB = '10' }}\nconcurrency = {CLIENTS}\nscaling = {{ min = 1, max = 1 }}"
    deploy_server(muster, "wal", "python", f"{settings}\n{VOLUME}size_mb = 64")
    wait_for("the app serves", lambda: muster.api(1).call("GET", "/function/wal")[0] == 200)


@contextmanager
def writing(apis: Sequence[Http], function: str) -> Iterator[list[Write]]:
    """Each client sends its next write after the response to its last one. The list grows with each acknowledgment."""
    stop = threading.Event()
    acknowledged: list[Write] = []

    def write(api: Http) -> None:
        while not stop.is_set():
            name = os.urandom(8).hex()
            sent = time.perf_counter()
            try:
                api.json("POST", f"/function/{function}/{name}")
                acknowledged.append(Write(name, sent, time.perf_counter()))
            except (*Failure, RuntimeError):
                time.sleep(0.1)

    with ThreadPoolExecutor(len(apis)) as pool:
        clients = pool.map(write, apis)
        try:
            yield acknowledged
        finally:
            stop.set()
        list(clients)


def lost_rows(api: Http, function: str, acknowledged: Sequence[Write]) -> int:
    status, _, body = api.call("GET", f"/function/{function}")
    if status != 200:
        raise RuntimeError(f"the rows cannot be read: {status} {body[:300]!r}")
    return len({write.name for write in acknowledged} - set(body.decode().split()))


def failover(muster: Muster, arguments: argparse.Namespace) -> Results:
    deploy_replicated(muster)

    def trial() -> tuple[float, int, int]:
        host = muster.instances("wal")[0]["node"]
        others = [node for node in muster.ids if node != host]
        with writing([muster.api(node, timeout=1.0) for node in others * 2], "wal") as acknowledged:
            wait_for("rows are written", lambda: len(acknowledged) >= 50)
            began = time.perf_counter()
            muster.kill_node(host)
            killed = time.perf_counter()
            wait_for("the app serves again", lambda: acknowledged[-1].sent > killed, 120)
        seconds = min(write.acknowledged for write in acknowledged if write.sent > killed) - began
        lost = lost_rows(muster.api(others[0]), "wal", acknowledged)
        muster.start_node(host)
        muster.wait_ready(host)
        wait_for("the node has caught up", lambda: muster.caught_up(host))
        return seconds, len(acknowledged), lost

    seconds, rows, lost = zip(*(trial() for _ in range(arguments.trials)), strict=True)
    return {"seconds": seconds, "acknowledged": sum(rows), "lost": sum(lost)}


def table_rows(results: Results, prefix: str = "") -> Iterator[list[str]]:
    for name, value in results.items():
        if isinstance(value, dict):
            yield from table_rows(value, f"{prefix}{name}, ")
        elif isinstance(value, list | tuple):
            yield [prefix + name, f"median {report.median(value):,.1f}, p95 {report.percentile(value, 0.95):,.1f}"]
        else:
            yield [prefix + name, f"{value:,.3f}" if isinstance(value, float) else str(value)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--engine", default="sandbox")
    parts = parser.add_subparsers(dest="part", required=True)
    part = parts.add_parser("many", help="many tenants with an SQLite file each, and another function before and after")
    part.add_argument("--tenants", type=int, default=10_000)
    part.add_argument("--rounds", type=int, default=5)
    part.add_argument("--seconds", type=int, default=3, help="duration of a round")
    part.add_argument("--idle-seconds", type=int, default=30, help="the default includes each periodic search of the files")
    part = parts.add_parser("starts", help="the first response of a tenant that is created, restarted or woken")
    part.add_argument("--server", choices=["small", "python"], default="small")
    part.add_argument("--jupyterhub", action="store_true", help="alternate with JupyterHub, which starts the Python server")
    part.add_argument("--trials", type=int, default=20)
    part = parts.add_parser("failover", help="the loss of an awake app's host")
    part.add_argument("--trials", type=int, default=1)
    arguments = parser.parse_args()
    if arguments.part == "starts" and arguments.jupyterhub and arguments.server != "python":
        parser.error("--jupyterhub needs --server python")
    measure = {"many": many, "starts": starts, "failover": failover}[arguments.part]
    run = report.Run("tenants", arguments)
    with Scope() as scope:
        results = measure(Muster(scope, engine=arguments.engine).start(), arguments)
        report.table(f"tenants: {arguments.part}", ["figure", "value"], list(table_rows(results)))
        run.finish(scope, results)


if __name__ == "__main__":
    main()
