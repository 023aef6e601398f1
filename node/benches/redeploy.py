#!/usr/bin/env python3
"""Measures how long a change of one line takes, from `muster up` to the new response, for examples with large dependencies.
The first deployment of each downloads them."""

import argparse
import os
import shutil
import statistics
import subprocess
import time

from support import report
from support.muster import ROOT, Muster, binary
from support.scope import Scope

# The file with the greeting.
EXAMPLES = {"flask": "app.py", "pandas": "app.py", "onnx": "main.py"}


def redeploy(scope: Scope, muster: Muster, name: str, trials: int) -> dict[str, float]:
    folder = shutil.copytree(ROOT / "runtime/examples" / name, scope.dir / name)
    file, api = folder / EXAMPLES[name], muster.api(2)
    code = file.read_text()
    env = {**os.environ, "MUSTER_URL": f"http://{muster.http[1]}", "MUSTER_KEY": str(muster.key)}

    def deploy(trial: int) -> float:
        file.write_text(code.replace("Hello", f"Hello {trial}"))
        began = time.monotonic()
        subprocess.run([binary("muster"), "up", folder], env=env, check=True, stdout=subprocess.DEVNULL)
        status, _, body = api.call("GET", f"/function/{name}")
        if f"Hello {trial}".encode() not in body:
            raise RuntimeError(f"{name} does not run the new code: {status} {body[:200]!r}")
        return time.monotonic() - began

    first, *changes = (deploy(trial) for trial in range(trials + 1))
    return {"first_seconds": first, "median_seconds": statistics.median(changes), "max_seconds": max(changes)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--engine", default="sandbox")
    parser.add_argument("--trials", type=int, default=7)
    arguments = parser.parse_args()
    run, results = report.Run("redeploy", arguments), {}
    with Scope() as scope:
        muster = Muster(scope, engine=arguments.engine).start()
        for name in EXAMPLES:
            results[name] = redeploy(scope, muster, name, arguments.trials)
            report.table(name, list(results[name]), [[f"{value:.2f}" for value in results[name].values()]])
        run.finish(scope, results)


if __name__ == "__main__":
    main()
