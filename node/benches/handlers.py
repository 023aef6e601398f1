#!/usr/bin/env python3
"""Measures requests to the Python and Node templates, and cold starts of these and of the examples with FastAPI and pandas.

Requests: one instance on the node that gets them, compared with the same handler file behind uvicorn (with httptools and uvloop)
or node:http, and a plain nginx. Cold starts: until the complete response, compared with running the same files with the same
interpreter. A template then only loads its file and exits, and an example serves a request. The first deployments download
dependencies.
"""

import argparse
import http.client
import os
import shutil
import socket
import subprocess
import time
from pathlib import Path
from statistics import median

from support import load, packages, proxies, report
from support.muster import ROOT, Muster, binary
from support.scope import Scope, wait_for
from support.web import answers

TEMPLATES = ["python", "node"]
EXAMPLES = ["fastapi", "pandas"]
ROUND_SECONDS = 2
ASGI = """
from handler import handle
async def app(scope, receive, send):
    body = handle((await receive())["body"].decode(), scope).encode()
    headers = [(b"content-type", b"text/plain; charset=utf-8"), (b"content-length", b"%d" % len(body))]
    await send({"type": "http.response.start", "status": 200, "headers": headers})
    await send({"type": "http.response.body", "body": body})
"""
NODE_HTTP = """
const { handle } = require("./handler.js");
require("node:http").createServer((request, response) => {
  let body = "";
  request.on("data", (piece) => (body += piece)).on("end", async () => {
    response.setHeader("content-type", "text/plain; charset=utf-8");
    response.end(await handle(body || {}, request));
  });
}).listen(process.argv[1], "127.0.0.1");
"""


class Project:
    """A deployed template or example."""

    def __init__(self, muster: Muster, parent: Path, name: str) -> None:
        self.muster, self.name, self.folder = muster, name, parent / name
        if name in EXAMPLES:
            shutil.copytree(ROOT / "runtime/examples" / name, self.folder, dirs_exist_ok=True)
        elif not self.folder.exists():
            subprocess.run([binary("muster"), "new", name, "--lang", name], cwd=parent, check=True, capture_output=True)
        env = {**os.environ, "MUSTER_URL": f"http://{muster.http[1]}", "MUSTER_KEY": str(muster.key)}
        subprocess.run([binary("muster"), "up", self.folder], env=env, check=True, stdout=subprocess.DEVNULL)
        self.spec = muster.api(1).json("GET", f"/v1/functions/{name}")["spec"]
        # The name may be that of a script that chooses a version, whose time would flatter Muster.
        ask = ["node", "-p", "process.execPath"] if name == "node" else ["python3", "-c", "import sys; print(sys.executable)"]
        self.interpreter = subprocess.check_output(ask, text=True).strip()

    def scale(self, concurrency: int, **scaling: int) -> None:
        self.muster.deploy(self.name, {**self.spec, "concurrency": concurrency, "scaling": scaling})

    def pin(self, concurrency: int) -> str:
        """Keeps one instance, and returns its URL on its own node."""
        self.scale(concurrency, min=1, max=1)
        version = self.muster.api(1).json("GET", f"/v1/functions/{self.name}")["version"]
        wait_for(
            "one instance is ready",
            lambda: [(it["version"], it["phase"]) for it in self.muster.instances(self.name)] == [(version, "ready")],
        )
        return f"http://{self.muster.http[self.muster.instances(self.name)[0]['node']]}/function/{self.name}"

    def behind_nginx(self, scope: Scope) -> str:
        """The same handler in an ordinary server. nginx adds no headers, because parsing them would slow that server down."""
        port = scope.port()
        arguments = ["-e", NODE_HTTP]
        env = {}
        if self.name == "python":
            (scope.dir / "asgi.py").write_text(ASGI)
            env["PYTHONPATH"] = f"{scope.dir}:{packages.install()}"
            arguments = ["-m", "uvicorn", "asgi:app", "--no-access-log", "--lifespan=off", "--loop=uvloop", "--http=httptools", "--port"]
        scope.start(self.name, [self.interpreter, *arguments, port], cwd=self.folder, env=env)
        wait_for("the server responds", lambda: answers(f"127.0.0.1:{port}", "/"))
        address, _ = proxies.start_nginx(scope, port, os.cpu_count(), adds_headers=False)
        return f"http://{address}/"

    def wait_until_cold(self) -> None:
        wait_for("the function is scaled to zero", lambda: not self.muster.instances(self.name), 60, 0.05)

    def cold_start(self, node: int) -> float:
        api = self.muster.api(node)
        api.json("GET", "/v1/cluster?consistency=local")
        began = time.perf_counter()
        status, headers, body = api.call("GET", f"/function/{self.name}")
        took = time.perf_counter() - began
        if status != 200 or headers["Muster-Cold-Start"] != "true":
            raise RuntimeError(f"not a cold start of {self.name}: {status} {body[:200]!r}")
        return took

    def start_by_hand(self, port: int) -> float:
        command, built = self.spec["command"], self.folder / ".muster/python"
        # As in an instance. With more threads, numpy would load more slowly.
        env = {"LANG": "C.UTF-8", "OMP_NUM_THREADS": "1", "HOME": str(self.folder.parent)}
        if self.name in TEMPLATES:
            began = time.perf_counter()
            subprocess.run([self.interpreter, command[-1]], cwd=self.folder, env=env, check=True)
            return time.perf_counter() - began
        words = [word.replace("$MUSTER_BIND_ADDRESS", "127.0.0.1").replace("$PORT", str(port)) for word in command[1:]]
        env["PYTHONPATH"], script = str(built / "packages"), built / "packages/bin" / command[0]
        began, quiet = time.perf_counter(), subprocess.DEVNULL
        with subprocess.Popen(
            [self.interpreter, script, *words], cwd=self.folder, env=env, stdout=quiet, stderr=quiet
        ) as server:
            try:
                wait_for(f"{self.name} responds", lambda: responds(port), 30, 0.002)
                return time.perf_counter() - began
            finally:
                server.terminate()


def responds(port: int) -> bool:
    """Cheap while nothing listens, so that polling does not slow down the server's start."""
    with socket.socket() as connection:
        if connection.connect_ex(("127.0.0.1", port)):
            return False
        connection.settimeout(30)
        connection.sendall(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
        response = http.client.HTTPResponse(connection)
        response.begin()
        return response.status == 200 and bool(response.read())


def requests(project: Project, rounds: int) -> dict[str, dict[str, list[float]]]:
    results = {}
    with Scope() as scope:
        nginx = project.behind_nginx(scope)
        # The templates have `concurrency = 1`, which lets 31 of 32 connections wait.
        for concurrency, figures in [(1, {"p50_us": 1, "per_second": 32}), (32, {"concurrent_per_second": 32})]:
            targets = [(project.pin(concurrency), project.muster.key), (nginx, None)]
            for url, key in targets if project.name == "node" else []:
                load.wrk(url, key, 32, 2)  # Node compiles what runs often
            for figure, connections in figures.items():
                field = figure.removeprefix("concurrent_")
                pairs = [[load.wrk(url, key, connections, ROUND_SECONDS)[field] for url, key in targets] for _ in range(rounds)]
                ours, theirs = map(list, zip(*pairs, strict=True))
                ratios = [one / other for one, other in pairs]
                results[f"{project.name}_{figure}"] = {"muster": ours, "nginx": theirs, "ratio": ratios}
    return results


def cold_starts(scope: Scope, project: Project, trials: int) -> dict[str, list[float]]:
    project.scale(project.spec["concurrency"], min=0, max=1, window_ms=500, keep_alive_ms=0)
    nodes, pairs = project.muster.ids, []
    # The first start on each node fills its caches.
    for trial in range(-len(nodes), trials):
        project.wait_until_cold()
        by_hand = project.start_by_hand(scope.port()) if trial >= -1 else 0
        pairs.append((project.cold_start(nodes[trial % len(nodes)]) * 1000, by_hand * 1000))
    project.wait_until_cold()
    del pairs[: len(nodes)]
    ours, theirs = map(list, zip(*pairs, strict=True))
    return {"muster_ms": ours, "by_hand_ms": theirs, "added_ms": [one - other for one, other in pairs]}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--engine", default="sandbox")
    parser.add_argument("--only", nargs="+", choices=TEMPLATES + EXAMPLES, default=TEMPLATES + EXAMPLES)
    parser.add_argument("--rounds", type=int, default=3, help="of requests; 0 skips them")
    parser.add_argument("--trials", type=int, default=7, help="of cold starts; 0 skips them")
    parser.add_argument("--projects", help="a directory that keeps the projects and their dependencies for later runs")
    arguments = parser.parse_args()
    proxies.install("nginx", "wrk")
    run = report.Run("handlers", arguments)
    results: dict[str, dict[str, dict[str, list[float]]]] = {"requests": {}, "cold_starts": {}}
    with Scope() as scope:
        parent = Path(arguments.projects or scope.dir).resolve()
        parent.mkdir(parents=True, exist_ok=True)
        muster = Muster(scope, engine=arguments.engine).start()
        for name in arguments.only:
            project = Project(muster, parent, name)
            if arguments.rounds and name in TEMPLATES:
                results["requests"] |= requests(project, arguments.rounds)
            if arguments.trials:
                results["cold_starts"][name] = cold_starts(scope, project, arguments.trials)
        for title, rows in results.items():
            cells = [[name, *(f"{median(values):.2f}" for values in row.values())] for name, row in rows.items()]
            report.table(title, ["", *next(iter(rows.values()), {})], cells)
        run.finish(scope, results)


if __name__ == "__main__":
    main()
