#!/usr/bin/env python3
"""Measures what the log of a volume costs, beside `durability = "snapshot"` or no volume, and how soon a database is back without its host."""

import argparse
import contextlib
import http.client
import json
import os
import re
import shutil
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import database
from support import delay, report
from support.muster import Muster, binary
from support.scope import Scope, wait_for
from support.web import answers
from volumes import is_filled

# Its `unit`, Muster's values in `ours`, and for a comparison the name of the `other` and `theirs`.
Figure = dict[str, Any]
Figures = dict[str, Figure]
PLAIN = "`snapshot`"
APP = """
import http.server, os, sqlite3
os.makedirs("data", exist_ok=True)
db = sqlite3.connect("data/large.db", isolation_level=None, check_same_thread=False)
db.executescript("pragma journal_mode = wal; create table if not exists notes (text)")
class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def do_GET(self):
        action, _, amount = self.path.strip("/").partition("/")
        if action == "files":
            for number in range(int(amount)):
                with open(f"data/{number}", "w") as file:
                    file.write("x")
        if action == "rows":
            db.execute(f"with n(i) as (select 1 union all select i + 1 from n limit {amount}) insert into notes select randomblob(1000) from n")
        self.wfile.write(b"HTTP/1.1 200 OK\\r\\nContent-Length: 0\\r\\n\\r\\n")
http.server.ThreadingHTTPServer(("", int(os.environ["PORT"])), Handler).serve_forever()
"""


def volume(durability: str, size_mb: int) -> str:
    return f"volumes = [{{ name = 'data', path = 'data', size_mb = {size_mb}, durability = '{durability}' }}]"


def compare(rounds: int, unit: str, ours: Callable[[], float], other: str, theirs: Callable[[], float]) -> Figure:
    """The first round warms up."""
    pairs = [(ours(), theirs()) for _ in range(1 + rounds)][1:]
    return {"unit": unit, "ours": [own for own, _ in pairs], "other": other, "theirs": [their for _, their in pairs]}


class Bench:
    def __init__(self, scope: Scope, seconds: int) -> None:
        self.scope, self.seconds = scope, seconds
        self.muster = Muster(scope, engine="sandbox").start()

    def deploy(self, name: str, settings: str, resources: str = database.RESOURCES) -> None:
        directory = self.scope.dir / name
        directory.mkdir(exist_ok=True)
        (directory / "function.toml").write_text(f"name = '{name}'\n{resources}{settings}\n")
        self.cli("up", directory)

    def cli(self, *words: str | Path) -> None:
        env = {**os.environ, "MUSTER_URL": f"http://{self.muster.http[1]}", "MUSTER_KEY": str(self.muster.key)}
        subprocess.run([binary("muster"), *words], env=env, check=True, capture_output=True)

    def host(self, name: str) -> int:
        return int(next(it["node"] for it in self.muster.instances(name) if it["phase"] == "ready"))

    def deploy_postgres(self, name: str, durability: str, scale: int) -> None:
        self.deploy(name, f"command = ['sh', '-ec', {json.dumps(database.SERVER)}]\nprotocol = 'tcp'\nport = 5432\nscaling.min = 1\n{volume(durability, 1024 + 30 * scale)}")
        client = f"command = ['sh']\nprotocol = 'stdio'\nconcurrency = 1\nservices = ['{name}']\ntimeout_ms = '15m'\nscaling = {{ min = 3, max = 3 }}"
        self.deploy(f"{name}-client", client, "memory_mb = 128\ncpu_millis = 1000\n")
        wait_for("each node has a client", lambda: len({it["node"] for it in self.muster.instances(f"{name}-client") if it["phase"] == "ready"}) == 3)
        self.in_database(name, f"pgbench --initialize --quiet --scale {scale}")

    def send(self, name: str, entry: int, command: str, guard: str = "") -> str:
        script = f"{guard}\nPGHOST={name} PGUSER=postgres PGCONNECT_TIMEOUT=2 {database.PROGRAMS}/{command}"
        status, _, body = self.muster.api(entry, timeout=900).call("POST", f"/function/{name}-client", script.encode())
        return str(body.decode()) if status == 200 else ""

    def in_database(self, name: str, command: str) -> str:
        """Runs it on the database's host. A request cannot choose its instance, so each gets one, and the others only hold their slots."""
        [instance] = [it["id"] for it in self.muster.instances(f"{name}-client") if it["node"] == self.host(name)]
        guard = f'[ "$MUSTER_INSTANCE" = {instance} ] || exec sleep 1'
        with ThreadPoolExecutor(3) as pool:
            return "".join(pool.map(lambda entry: self.send(name, entry, command, guard), self.muster.ids))

    def separate_hosts(self) -> None:
        """Delays what each node is sent by another one. `muster dev` would write the configuration anew, so this starts the nodes."""
        proxies = {node: delay.start(self.scope, address) for node, address in self.muster.peer.items()}
        for node, proxy in proxies.items():
            self.muster.stop_node(node)
            config = self.muster.dir / f"node{node}.toml"
            config.write_text(config.read_text().replace(f'advertise = "{self.muster.peer[node]}"', f'advertise = "{proxy}"'))
            process = self.scope.start(f"node{node}", [binary("muster-node"), "--config", config])
            (self.muster.dir / f"node{node}.pid").write_text(f"{process.pid}\n")
            wait_for(f"node {node} is ready", partial(answers, self.muster.http[node], "/readyz"))

        def are_announced() -> bool:
            logs = "".join(log.read_text() for folder in (self.scope.dir, self.muster.dir) for log in folder.glob("node?.log"))
            return all(f'to="{proxy}"' in logs for proxy in proxies.values())

        wait_for("the nodes use the proxies", are_announced)

    def transactions(self, name: str, clients: int) -> float:
        return database.rate(self.in_database(name, f"pgbench --client {clients} --time {self.seconds} --no-vacuum"))

    def settle(self) -> None:
        """Waits until the images without a log are filled, which would slow down both sides."""
        wait_for("the images are filled", lambda: all(map(is_filled, self.muster.dir.glob("node*/volumes/*/image"))), 600, every=0.5)

    def deploy_app(self, name: str, settings: str) -> None:
        (self.scope.dir / name).mkdir()
        (self.scope.dir / name / "app.py").write_text(APP)
        self.deploy(name, f"command = ['python3', 'app.py']\nconcurrency = 32\ntimeout_ms = '5m'\nscaling = {{ min = 1, max = 1 }}\n{settings}")

    def requests(self, name: str, path: str, connections: int, seconds: float) -> float:
        """Sends at least one on each connection, through the app's host."""
        address = self.muster.http[self.host(name)]

        def send(_: int) -> int:
            connection = http.client.HTTPConnection(address, timeout=300)
            count = 0
            while count == 0 or time.monotonic() < began + seconds:
                connection.request("GET", f"/function/{name}/{path}", headers={"Authorization": f"Bearer {self.muster.key}"})
                response = connection.getresponse()
                if (body := response.read()) or response.status != 200:
                    raise RuntimeError(f"{name}/{path}: {response.status} {body!r}")
                count += 1
            connection.close()
            return count

        began = time.monotonic()
        with ThreadPoolExecutor(connections) as pool:
            return sum(pool.map(send, range(connections))) / (time.monotonic() - began)


def postgres(bench: Bench, rounds: int) -> Figures:
    bench.deploy_postgres("synced", "synced", 10)
    bench.deploy_postgres("plain", "snapshot", 10)
    bench.settle()

    def figure(clients: int) -> Figure:
        return compare(rounds, "/s", partial(bench.transactions, "synced", clients), PLAIN, partial(bench.transactions, "plain", clients))

    return {"pgbench, 1 client": figure(1), "pgbench, 8 clients": figure(8)}


def sqlite(bench: Bench, rounds: int, megabytes: int, reads: bool = True) -> Figures:
    for name in ("replicated", "snapshot", "none"):
        bench.deploy_app(name, "volumes = []" if name == "none" else volume(name, 2 * megabytes))
        bench.requests(name, "files/1000", 1, 0)
    for _ in range(megabytes // 50):
        for name in ("replicated", "snapshot"):
            bench.requests(name, "rows/50000", 1, 0)
    bench.settle()

    def commit_ms(name: str) -> float:
        return 1000 / bench.requests(name, "rows/1", 1, bench.seconds)

    commits = compare(rounds, " ms", partial(commit_ms, "replicated"), PLAIN, partial(commit_ms, "snapshot"))
    figures = {f"A request that commits a row to {megabytes:,} MB of SQLite": commits}
    for title, connections in (("Requests that write nothing, on 1 connection", 1), ("… on 32 connections", 32)) if reads else ():
        ours, theirs = (partial(bench.requests, name, "", connections, bench.seconds) for name in ("replicated", "none"))
        figures[title] = compare(rounds, "/s", ours, "no volume", theirs)
    return figures


def distant(bench: Bench, rounds: int, megabytes: int) -> Figures:
    bench.separate_hosts()
    figures = postgres(bench, rounds) | sqlite(bench, rounds, megabytes, reads=False)
    return {f"{title}, with 1 ms between the hosts": figure for title, figure in figures.items()}


def failover(bench: Bench, scale: int) -> Figures:
    """The host is also the leader, which is the slower case."""
    bench.deploy_postgres("large", "synced", scale)
    bench.in_database("large", "psql --command checkpoint")
    bench.transactions("large", 8)
    host = bench.host("large")
    entry = host % 3 + 1
    if bench.muster.leader() != host:
        bench.cli("cluster", "transfer", "--to", str(host))
    began = time.monotonic()
    bench.muster.kill_node(host)
    shutil.rmtree(bench.muster.dir / f"node{host}/volumes/logs")
    wait_for("the database is back", lambda: "UPDATE 1" in bench.send("large", entry, "psql --command 'update pgbench_branches set bbalance = 0 where bid = 1'"), 300, every=0.1)
    return {f"PostgreSQL with {15 * scale / 1000:.1f} GB commits again after its host is lost": {"unit": " s", "ours": [time.monotonic() - began]}}


def memory(bench: Bench, count: int) -> Figures:
    """The sum over the three hosts."""
    for first in range(0, count, 8):
        listed = ", ".join(f"{{ name = 'v{n}', path = 'v{n}', durability = 'replicated' }}" for n in range(first, min(first + 8, count)))
        bench.deploy(f"many{first}", f"command = ['sh', '-c', 'for v in v*; do head -c 4000000 /dev/urandom >$v/a; done; sync v*/a; echo done']\nprotocol = 'stdio'\nscaling.min = 1\nvolumes = [{listed}]", "")
        bench.cli("invoke", f"many{first}")
    total_kb = 0
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            is_helper = (process / "comm").read_text().startswith(("muster-volumes", "muster-mounts"))
            if is_helper and (process / "cwd").resolve().is_relative_to(bench.muster.dir):
                total_kb += int(re.findall(r"Pss:\s+(\d+)", (process / "smaps_rollup").read_text())[0])
    return {f"Memory of the servers of {count} open volumes (PSS)": {"unit": " MiB", "ours": [total_kb / 1024]}}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("part", choices=["postgres", "sqlite", "distant", "memory", "failover"])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=3, help="duration of a round")
    parser.add_argument("--sqlite-mb", type=int, default=1000)
    parser.add_argument("--scale", type=int, default=340, help="that of pgbench for the failover, 15 MB each")
    arguments = parser.parse_args()
    run = report.Run("durability", arguments)
    parts: dict[str, Callable[[Bench], Figures]] = {
        "postgres": lambda bench: postgres(bench, arguments.rounds),
        "sqlite": lambda bench: sqlite(bench, arguments.rounds, arguments.sqlite_mb),
        "distant": lambda bench: distant(bench, arguments.rounds, arguments.sqlite_mb // 10),
        "memory": lambda bench: memory(bench, 100),
        "failover": lambda bench: failover(bench, arguments.scale),
    }
    with Scope() as scope:
        figures = parts[arguments.part](Bench(scope, arguments.seconds))
        lines = [[title, *(", ".join(f"{value:,.2f}" for value in figure.get(side, [])) for side in ("ours", "theirs"))] for title, figure in figures.items()]
        report.table("durability", ["figure", "Muster", "compared with"], lines)
        run.finish(scope, figures)


if __name__ == "__main__":
    main()
