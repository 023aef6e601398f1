#!/usr/bin/env python3
"""Measures PostgreSQL as a TCP service: pgbench beside the same server behind HAProxy, and the first query after a sleep."""

import argparse
import json
import os
import re
import shutil
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median
from typing import Any

from support import proxies, report
from support.muster import Muster, binary
from support.scope import Scope, wait_for

# Debian's directory, which a sandbox also sees.
PROGRAMS = max(Path("/usr/lib/postgresql").glob("*/bin"), default=Path("/usr/bin"))
# Both sides may use the whole machine.
RESOURCES = f"memory_mb = 1024\ncpu_millis = {1000 * (os.cpu_count() or 1)}\n"
SERVER = f"""
export PATH="{PROGRAMS}:$PATH" PGDATA="$PWD/data/cluster"
if [ ! -d "$PGDATA" ]; then
    initdb --username postgres --auth trust --no-sync
    echo 'host all all all trust' >>"$PGDATA/pg_hba.conf"
fi
exec postgres -p "$PORT" -c listen_addresses="${{MUSTER_BIND_ADDRESS:-*}}" -c unix_socket_directories=
"""
CLIENT = """
command = ["sh"]
protocol = "stdio"
concurrency = 1
services = ["db"]
timeout_ms = "5m"
scaling = { min = 3, max = 3 }
"""
HAPROXY = """
global
    nbthread {workers}
defaults
    mode tcp
    timeout connect 5s
    timeout client 1h
    timeout server 1h
listen database
    bind 127.0.0.1:{port}
    server database 127.0.0.1:{upstream}
"""
# Long enough for the database to fall asleep, and for its volume to close.
REST_SECS = 6
# Prints the milliseconds of a query. It speaks the protocol itself, because the start of psql would take longer than that.
FIRST_QUERY = f"""
import socket, struct, sys, time
def exchange(message):
    server.sendall(message)
    reply = b""
    while not reply.endswith(b"Z\\0\\0\\0\\5I"):
        reply += server.recv(65536) or sys.exit("the connection has ended")
    return reply
def framed(body):
    return struct.pack("!I", len(body) + 4) + body
def connect():
    global server
    server = socket.create_connection(("db", 5432))
    exchange(framed(b"\\0\\3\\0\\0user\\0postgres\\0\\0"))
if sys.argv[1] == "pooled":
    connect()
time.sleep({REST_SECS})
began = time.perf_counter()
if sys.argv[1] == "new":
    connect()
assert b"SELECT 1\\0" in exchange(b"Q" + framed(b"select abalance from pgbench_accounts where aid = 7\\0"))
print((time.perf_counter() - began) * 1000)
"""


class Service:
    """The database, and on each node an instance of a function that runs the scripts that it is sent."""

    def __init__(self, scope: Scope) -> None:
        self.scope = scope
        self.muster = Muster(scope, engine="sandbox").start()
        self.deploy_database("min = 1")
        self.deploy("client", CLIENT)
        wait_for("each node has a client", lambda: len({it["node"] for it in self.muster.instances("client") if it["phase"] == "ready"}) == 3)

    def deploy_database(self, scaling: str) -> None:
        volume = "volumes = [{ name = 'data', path = 'data' }]"
        self.deploy("db", f"command = ['sh', '-ec', {json.dumps(SERVER)}]\nprotocol = 'tcp'\nport = 5432\nscaling.{scaling}\n{volume}")

    def deploy(self, name: str, settings: str) -> None:
        directory = self.scope.dir / name
        directory.mkdir(exist_ok=True)
        (directory / "function.toml").write_text(f"name = '{name}'\n{RESOURCES}{settings}\n")
        self.cli("up", directory)

    def cli(self, *words: str | Path) -> str:
        env = {**os.environ, "MUSTER_URL": f"http://{self.muster.http[1]}", "MUSTER_KEY": str(self.muster.key)}
        return subprocess.run([binary("muster"), *words], env=env, check=True, stdout=subprocess.PIPE, text=True).stdout

    def volume(self) -> Any:
        return json.loads(self.cli("volume", "show", "db", "-o", "json"))

    def run(self, script: str, node: int) -> str:
        """A request cannot choose its instance. So each of them gets one, and the others only hold their slots for a moment."""
        [instance] = [it["id"] for it in self.muster.instances("client") if it["node"] == node]
        guarded = f'[ "$MUSTER_INSTANCE" = {instance} ] || exec sleep 1\n{script}'.encode()
        with ThreadPoolExecutor(3) as pool:
            responses = list(pool.map(lambda entry: self.muster.api(entry, timeout=300).call("POST", "/function/client", guarded), [1, 2, 3]))
        bodies = [body for status, headers, body in responses if status == 200 and headers["Muster-Instance"] == instance]
        if len(bodies) != 1:
            raise RuntimeError(f"the script has not run once on node {node}: {responses!r}")
        return str(bodies[0].decode())

    def pgbench(self, options: str, node: int) -> str:
        return self.run(f"{PROGRAMS}/pgbench -h db -U postgres {options} postgres", node)

    def first_query_ms(self, connection: str) -> float:
        with ThreadPoolExecutor() as pool:
            query = pool.submit(self.run, f"python3 - {connection} <<'END'{FIRST_QUERY}END", self.volume()["node"] % 3 + 1)
            wait_for("the database sleeps", lambda: self.volume()["state"] == "closed", REST_SECS - 1, every=1)
            return float(query.result())


class Peer:
    """The same server in a directory of the host, behind HAProxy."""

    def __init__(self, scope: Scope) -> None:
        directory = scope.dir / "postgres"
        directory.mkdir()
        scope.dir.chmod(0o755)
        shutil.chown(directory, "nobody")
        upstream = scope.port()
        env = {"PATH": os.environ["PATH"], "PORT": str(upstream), "MUSTER_BIND_ADDRESS": "127.0.0.1"}
        scope.start("postgres", ["sh", "-ec", SERVER], death_signal=signal.SIGQUIT, cwd=directory, env=env, user="nobody")
        self.port = scope.port()
        config = scope.dir / "haproxy.conf"
        config.write_text(HAPROXY.format(workers=os.cpu_count(), port=self.port, upstream=upstream))
        scope.start("haproxy", [proxies.find("haproxy"), "-db", "-f", config])
        ready = [str(PROGRAMS / "pg_isready"), "--quiet", "-h", "127.0.0.1", "-p", str(self.port)]
        wait_for("PostgreSQL responds", lambda: subprocess.run(ready, check=False).returncode == 0)

    def pgbench(self, options: str) -> str:
        command = f"{PROGRAMS}/pgbench -h 127.0.0.1 -p {self.port} -U postgres {options} postgres"
        return subprocess.run(command.split(), check=True, stdout=subprocess.PIPE, text=True).stdout


def rate(output: str) -> float:
    if "number of failed transactions: 0 " not in output:
        raise RuntimeError(f"transactions have failed:\n{output}")
    return float(re.findall(r"^tps = ([\d.]+)", output, re.MULTILINE)[0])


def compare(service: Service, peer: Peer, options: str, rounds: int) -> dict[str, list[float]]:
    host = service.volume()["node"]
    rates: dict[str, list[float]] = {"same host": [], "other host": [], "HAProxy": []}
    # The first round warms up.
    for _ in range(1 + rounds):
        rates["same host"].append(rate(service.pgbench(options, host)))
        rates["HAProxy"].append(rate(peer.pgbench(options)))
        rates["other host"].append(rate(service.pgbench(options, host % 3 + 1)))
        report.say(f"{options}: " + "; ".join(f"{name}: {series[-1]:,.0f}/s" for name, series in rates.items()))
    return {name: series[1:] for name, series in rates.items()}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=3, help="duration of a run of pgbench")
    arguments = parser.parse_args()
    run = report.Run("database", arguments)
    load = f"--client 8 --jobs 2 --time {arguments.seconds} --no-vacuum"
    with Scope() as scope:
        service = Service(scope)
        peer = Peer(scope)
        service.pgbench("--initialize --quiet --scale 10", 1)
        peer.pgbench("--initialize --quiet --scale 10")
        results = {
            "reads": compare(service, peer, f"{load} --select-only", arguments.rounds),
            "writes": compare(service, peer, load, arguments.rounds),
        }
        service.deploy_database("sleep_after_ms = 1000")
        results["first query"] = {kind: [service.first_query_ms(kind) for _ in range(arguments.rounds)] for kind in ("new", "pooled")}
        rows = [[f"{title}, {name}", f"{median(series):,.1f}"] for title, found in results.items() for name, series in found.items()]
        report.table("Transactions a second, and milliseconds of the first query", ["figure", "median"], rows)
        run.finish(scope, results)


if __name__ == "__main__":
    main()
