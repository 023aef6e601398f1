#!/usr/bin/env python3
"""Measures volumes without replication: SQLite's commits beside a plain directory, the size and pause of snapshots, and the loss of an idle app's host."""

import argparse
import json
import os
import re
import statistics
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

from support import report
from support.muster import Muster, binary
from support.scope import Scope

COMMITS = """
import os, sqlite3, sys, time
db = sqlite3.connect(f"{sys.argv[1]}/{time.time_ns()}.db", isolation_level=None)
db.executescript("pragma journal_mode = wal; pragma synchronous = full; create table notes (text)")
began = time.monotonic()
for _ in range(1000):
    db.execute("insert into notes values (randomblob(100))")
print(1000 / (time.monotonic() - began), flush=True)
os._exit(0)  # The log stays, or the next trial would reuse its blocks.
"""
SERVER = """
import http.server, os, sqlite3, threading, time
def write_rows():
    db = sqlite3.connect("data/large.db", isolation_level=None)
    while True:
        db.execute("update notes set text = randomblob(1000) where rowid = 1")
        time.sleep(0.01)
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        action, _, amount = self.path.strip("/").partition("/")
        if action == "upload":
            for _ in range(4 * int(amount)):
                with open("data/" + os.urandom(8).hex(), "wb") as file:
                    file.write(os.urandom(250_000))
        if action == "files":
            for number in range(int(amount)):
                with open(f"data/{number}", "wb") as file:
                    file.write(os.urandom(1000))
        if action == "database":
            with sqlite3.connect("data/large.db") as db:
                db.execute("create table notes (text)")
                db.executemany("insert into notes values (randomblob(1000))", [()] * (1000 * int(amount)))
            threading.Thread(target=write_rows, daemon=True).start()
        body = str(len(os.listdir("data"))).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
http.server.HTTPServer(("", int(os.environ["PORT"])), Handler).serve_forever()
"""


class App:
    def __init__(self, scope: Scope, muster: Muster, name: str, megabytes: int, settings: str = "scaling.min = 1") -> None:
        self.scope, self.muster, self.name, self.entry = scope, muster, name, 1
        folder = scope.dir / name
        folder.mkdir()
        (folder / "app.py").write_text(SERVER)
        (folder / "function.toml").write_text(
            f"name = '{name}'\ncommand = ['python3', 'app.py']\nmemory_mb = 512\ntimeout_ms = '5m'\n{settings}\n"
            f"[[volumes]]\nname = 'data'\npath = 'data'\nsize_mb = {megabytes + 100}\ndurability = 'snapshot'"
        )
        self.cli("up", folder)

    def cli(self, *words: str | Path) -> str:
        env = {**os.environ, "MUSTER_URL": f"http://{self.muster.http[self.entry]}", "MUSTER_KEY": str(self.muster.key)}
        return subprocess.run([binary("muster"), *words], env=env, check=True, capture_output=True, text=True).stdout

    def get(self, path: str) -> str:
        return self.cli("invoke", self.name, "-X", "GET", "--path", path)

    def volume(self) -> Any:
        return json.loads(self.cli("volume", "show", self.name, "-o", "json"))

    def snapshot(self) -> tuple[float, float]:
        """The megabytes that it adds, and the milliseconds of its pause."""
        self.cli("volume", "snapshot", self.name)
        volume = self.volume()
        log = (self.muster.dir / f"node{volume['node']}.log").read_text()
        line = [line for line in log.splitlines() if volume["id"] in line and "paused_us" in line][-1]
        added, paused = (int(re.findall(rf"{key}\W+(\d+)", line)[0]) for key in ("added_bytes", "paused_us"))
        return added / 1e6, paused / 1e3

    def delete(self) -> None:
        volume = self.volume()["id"]
        self.cli("delete", self.name, "--force")
        while self.volume()["state"] != "closed":
            time.sleep(0.1)
        self.cli("volume", "delete", volume, "--purge", "--yes")


def is_filled(image: Path) -> bool:
    with image.open("rb") as file:
        return os.lseek(file.fileno(), 0, os.SEEK_HOLE) == image.stat().st_size


def commits(app: App, trials: int) -> dict[str, float]:
    def ratio() -> float:
        plain = subprocess.run([sys.executable, "-c", COMMITS, app.scope.dir], check=True, capture_output=True).stdout
        return float(app.cli("exec", app.name, "--", "python3", "-c", COMMITS, "data")) / float(plain)

    deadline = time.monotonic() + 600
    while not all(is_filled(image) for image in app.muster.dir.glob("node*/volumes/*/image")):
        if time.monotonic() > deadline:
            raise RuntimeError("the image was not filled: the benchmark needs ext4 or XFS, and Linux 5.14")
        time.sleep(0.5)
    return {"commits_ratio": statistics.median(ratio() for _ in range(trials))}


def snapshots(app: App, change: str, trials: int) -> dict[str, float]:
    def trial() -> tuple[float, float]:
        app.get(change)
        return app.snapshot()

    app.snapshot()
    added, paused = zip(*(trial() for _ in range(trials)), strict=True)
    app.delete()
    return {f"{app.name}_added_mb": statistics.median(added), f"{app.name}_pause_ms": statistics.median(paused)}


def many_files(app: App, count: int, trials: int) -> dict[str, float]:
    app.get(f"/files/{count}")
    began = time.monotonic()
    app.snapshot()
    seconds = time.monotonic() - began
    return {"files_first_seconds": seconds} | snapshots(app, "/upload/1", trials)


def loss(app: App) -> dict[str, float]:
    files = app.get("/upload/100")
    while (volume := app.volume())["state"] != "closed":
        time.sleep(0.1)
    app.entry = volume["node"] % 3 + 1
    began = time.monotonic()
    app.muster.kill_node(volume["node"])
    if app.get("/") != files or app.volume()["node"] == volume["node"]:
        raise RuntimeError("the app has not moved with its files")
    return {"loss_seconds": time.monotonic() - began}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--engine", default="sandbox")
    parser.add_argument("--trials", type=int, default=5)
    parser.add_argument("--uploads-mb", type=int, default=1000)
    parser.add_argument("--databases-mb", type=int, nargs="*", default=[100, 1000])
    parser.add_argument("--files", type=int, default=0, help="also measure snapshots of this many small files")
    arguments = parser.parse_args()
    run = report.Run("volumes", arguments)
    with Scope() as scope:
        muster = Muster(scope, engine=arguments.engine).start()
        uploads = App(scope, muster, "uploads", arguments.uploads_mb)
        results = commits(uploads, arguments.trials)
        uploads.get(f"/upload/{arguments.uploads_mb}")
        results |= snapshots(uploads, "/upload/1", arguments.trials)
        for megabytes in arguments.databases_mb:
            database = App(scope, muster, f"database_{megabytes}", megabytes * 5 // 4)
            database.get(f"/database/{megabytes}")
            results |= snapshots(database, "/", arguments.trials)
        if arguments.files:
            results |= many_files(App(scope, muster, "files", arguments.files // 100), arguments.files, arguments.trials)
        results |= loss(App(scope, muster, "idle", 100, "scaling.sleep_after_ms = 1000"))
        report.table("volumes", ["figure", "value"], [[name, f"{value:.2f}"] for name, value in results.items()])
        run.finish(scope, results)


if __name__ == "__main__":
    main()
