#!/usr/bin/env python3
"""Measures the example `models` on one node with sandboxes: its deployments, and the first token after a sleep beside a start by hand.

Needs root and 20 GB of disk space. The first deployment downloads the dependencies and the weights. Memory is the most that was
resident in the CLI's own process, and in the node's.
"""

import argparse
import http.client
import json
import os
import shutil
import socket
import subprocess
import time
from contextlib import closing, suppress
from pathlib import Path
from statistics import median

from sleep import field_mib, remove_new_zram
from support import report
from support.muster import ROOT, Muster, binary
from support.scope import Scope, wait_for

QUESTION = json.dumps({"messages": [{"role": "user", "content": "Hello"}], "max_tokens": 1, "stream": True})


def up(cluster: Muster, folder: Path) -> dict[str, float]:
    """`accepted` is the time until the cluster has the new version."""
    env = {**os.environ, "MUSTER_URL": f"http://{cluster.http[1]}", "MUSTER_KEY": str(cluster.key)}

    def state() -> tuple[int, int]:
        # A connection would time out while the instance starts.
        with closing(cluster.api(1)) as api:
            versions = [function["version"] for function in api.json("GET", "/v1/functions")]
            return max(versions, default=0), sum(package["bytes"] for package in api.json("GET", "/v1/packages"))

    (version, stored), began, accepted, memory = state(), time.monotonic(), 0.0, 0.0
    with subprocess.Popen([binary("muster"), "up", folder], env=env, stdout=subprocess.DEVNULL) as cli:
        while cli.poll() is None:
            with suppress(OSError):
                memory = max(memory, field_mib(Path(f"/proc/{cli.pid}/status"), "VmHWM:"))
            if not accepted and state()[0] > version:
                accepted = time.monotonic() - began
            time.sleep(0.1)
    if cli.returncode:
        raise RuntimeError("the deployment has failed")
    return {
        "accepted s": accepted,
        "ready s": time.monotonic() - began,
        "stored MiB": (state()[1] - stored) / 2**20,
        "CLI MiB": memory,
        "node MiB": field_mib(Path(f"/proc/{cluster.pid(1)}/status"), "VmHWM:"),
    }


def first_token(address: str, prefix: str, key: str = "") -> tuple[float, bool]:
    """The time at which it arrived, and whether the request has woken an instance."""
    with closing(http.client.HTTPConnection(address, timeout=120)) as connection:
        headers = {"Authorization": f"Bearer {key}", "Content-Type": "application/json"}
        connection.request("POST", f"{prefix}/v1/chat/completions", QUESTION, headers)
        response = connection.getresponse()
        line, arrived = response.readline(), time.monotonic()
        if b'"content"' not in line:
            raise RuntimeError(f"no token: {response.status} {line!r}")
        response.read()
        return arrived, response.getheader("Muster-Wake") == "true"


def after_sleep(cluster: Muster) -> float:
    wait_for("it sleeps", lambda: [it.get("sleeping") for it in cluster.instances("models")] == [True], 300, 0.2)
    # With swap, its memory is paged out meanwhile.
    time.sleep(10)
    began = time.monotonic()
    arrived, has_woken = first_token(str(cluster.http[1]), "/function/models", str(cluster.key))
    if not has_woken:
        raise RuntimeError("the instance was awake")
    return arrived - began


def by_hand(folder: Path) -> float:
    """The request waits at the listening socket until the server has loaded the models."""
    env = {**os.environ, "PYTHONPATH": str(folder / ".muster/python/packages"), "PYTHONDONTWRITEBYTECODE": "1"}
    with socket.create_server(("127.0.0.1", 0)) as listener:
        words, began = ["python3", "-m", "uvicorn", "main:app", "--fd", str(listener.fileno())], time.monotonic()
        with subprocess.Popen(words, cwd=folder, env=env, pass_fds=[listener.fileno()], stdout=subprocess.DEVNULL) as server:
            try:
                return first_token(f"127.0.0.1:{listener.getsockname()[1]}", "")[0] - began
            finally:
                server.kill()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--weights", type=Path, help="a directory with the downloaded weights")
    parser.add_argument("--trials", type=int, default=3)
    arguments = parser.parse_args()
    run = report.Run("models", argparse.Namespace(trials=arguments.trials))
    with Scope() as scope:
        scope.callback(remove_new_zram, Path("/proc/swaps").read_text())
        cluster = Muster(scope, nodes=1, engine="sandbox").start()
        folder = shutil.copytree(ROOT / "runtime/examples/models", scope.dir / "models")
        if arguments.weights:
            shutil.copytree(arguments.weights, folder / "weights", dirs_exist_ok=True)
        results, changes = {"first deployment": up(cluster, folder)}, []
        for trial in range(arguments.trials):
            with (folder / "main.py").open("a") as code:
                code.write(f"# {trial}\n")
            changes.append(up(cluster, folder))
        results["one line"] = {name: median(change[name] for change in changes) for name in changes[0]}
        rows = [[name, *(f"{value:.2f}" for value in row.values())] for name, row in results.items()]
        report.table("Deployments", ["change", *changes[0]], rows)

        spec = folder / "function.toml"
        spec.write_text(spec.read_text().replace('"adaptive"', "1000"))
        up(cluster, folder)
        pairs = [(after_sleep(cluster), by_hand(folder)) for _ in range(arguments.trials)]
        token = results["first token"] = {
            "after a sleep s": median(woken for woken, _ in pairs),
            "by hand s": median(started for _, started in pairs),
            "times faster": median(started / woken for woken, started in pairs),
        }
        report.table("First token", list(token), [[f"{value:.2f}" for value in token.values()]])
        run.finish(scope, results)


if __name__ == "__main__":
    main()
