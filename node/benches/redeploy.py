#!/usr/bin/env python3
"""Measures how long a change of one line takes, from `muster up` to the new response, for the Python template and for examples with
dependencies. The first deployment of each downloads them. Also measures a restart that hands over files outside of volumes."""

import argparse
import os
import shutil
import statistics
import subprocess
import time
from pathlib import Path

from support import report
from support.muster import ROOT, Muster, binary
from support.scope import Scope

# The file with the greeting.
EXAMPLES = {"template": "handler.py", "flask": "app.py", "pandas": "app.py", "onnx": "main.py"}
# The number of files that an instance hands over, and the bytes of each.
HANDOVERS = [(0, 0), (10, 10_000), (10_000, 10_000), (1, 200_000_000)]
SHELL = 'name = "{}"\ncommand = ["sh"]\nprotocol = "stdio"\nmemory_mb = 512\nscaling = {{ min = 1, max = 1 }}\n'


def cli(muster: Muster, *words: str | Path) -> float:
    """Returns seconds."""
    env = {**os.environ, "MUSTER_URL": f"http://{muster.http[1]}", "MUSTER_KEY": str(muster.key)}
    began = time.monotonic()
    subprocess.run([binary("muster"), *words], env=env, cwd=muster.scope.dir, check=True, stdout=subprocess.DEVNULL)
    return time.monotonic() - began


def redeploy(muster: Muster, name: str, trials: int) -> dict[str, float]:
    folder = muster.scope.dir / name
    if name == "template":
        cli(muster, "new", name)
    else:
        shutil.copytree(ROOT / "runtime/examples" / name, folder)
    file = folder / EXAMPLES[name]
    api = muster.api(2)
    code = file.read_text()

    def serve(trial: int, *words: str | Path) -> float:
        began = time.monotonic()
        cli(muster, *words)
        status, _, body = api.call("GET", f"/function/{name}")
        if f"Hello {trial}".encode() not in body:
            raise RuntimeError(f"{name} does not run the code of trial {trial}: {status} {body[:200]!r}")
        return time.monotonic() - began

    file.write_text(code.replace("Hello", "Hello 0"))
    first = serve(0, "up", folder)
    plans, changes, rollbacks = [], [], []
    for trial in range(1, trials + 1):
        file.write_text(code.replace("Hello", f"Hello {trial}"))
        plans.append(cli(muster, "up", folder, "--plan"))
        changes.append(serve(trial, "up", folder))
    # A function keeps only its last few versions.
    for trial in reversed(range(trials)[-3:]):
        rollbacks.append(serve(trial, "rollback", name))
    return {
        "first_seconds": first,
        "median_seconds": statistics.median(changes),
        "max_seconds": max(changes),
        "plan_seconds": statistics.median(plans),
        "rollback_seconds": statistics.median(rollbacks),
    }


def hand_over(muster: Muster, files: int, size: int, trials: int) -> dict[str, float]:
    """Each trial changes one small file, and restarts the instance. The first one stores all files."""
    name = f"writes-{files}"
    folder = muster.scope.dir / name
    folder.mkdir()
    (folder / "function.toml").write_text(SHELL.format(name))
    cli(muster, "up", folder)
    api = muster.api(2)

    def run(commands: str) -> str:
        return str(api.call("POST", f"/function/{name}", commands.encode())[2].decode().strip())

    if files:
        run(f"mkdir media; head -c {files * size} /dev/urandom | split -b {size} -a 4 - media/")

    def restart(trial: int) -> float:
        if files:
            run(f"echo {trial} >media/aaaa.trial")
        seconds = cli(muster, "deploy", folder, "--restart", "--wait")
        if files and run("ls media | wc -l; cat media/aaaa.trial").split() != [str(files + 1), str(trial)]:
            raise RuntimeError(f"{name} has lost files")
        return seconds

    first, *later = (restart(trial) for trial in range(trials + 1))
    cli(muster, "delete", name, "--force")
    return {"first_seconds": first, "median_seconds": statistics.median(later)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--engine", default="sandbox")
    parser.add_argument("--trials", type=int, default=7)
    parser.add_argument("--only", nargs="+", choices=[*EXAMPLES, "handover"], default=[*EXAMPLES, "handover"])
    arguments = parser.parse_args()
    run, results = report.Run("redeploy", arguments), {}
    with Scope() as scope:
        muster = Muster(scope, engine=arguments.engine).start()
        for name in EXAMPLES:
            if name in arguments.only:
                results[name] = redeploy(muster, name, arguments.trials)
        for files, size in HANDOVERS if "handover" in arguments.only else []:
            results[f"{files} files of {size} bytes"] = hand_over(muster, files, size, arguments.trials)
        for name, figures in results.items():
            report.table(name, list(figures), [[f"{value:.2f}" for value in figures.values()]])
        run.finish(scope, results)


if __name__ == "__main__":
    main()
