#!/usr/bin/env python3
"""Builds a release, and records what later releases must stay compatible with.

    chaos-tests/tests/golden/COMMIT    its store and a backup
    deploy/muster/tests/golden/COMMIT  its OpenAPI document and its commands

The tests and rolling_upgrade.py find these by themselves. They are written once and never changed. If a step fails, the
repository stays as it was.
"""

import argparse
import os
import shutil
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path

import write_golden
from nodes import ROOT, build, check, run

STORES = ROOT / "chaos-tests/tests/golden"
INTERFACES = ROOT / "deploy/muster/tests/golden"


def record(commit: str, directory: Path, port_base: int) -> None:
    store, interfaces = directory / "store", directory / "interfaces"
    binaries = build(commit)
    source = binaries.parents[1]

    tests = ["cargo", "test", "--locked", "--workspace", "--target-dir", "target", "--test", "programs", "released::"]
    subprocess.run(tests, cwd=source, env=os.environ | {"MUSTER_FREEZE": str(interfaces)}, check=True)
    check(len(list(interfaces.iterdir())) == 2, f"{interfaces} lacks the OpenAPI document or the commands")

    store.mkdir()
    release = write_golden.Release(binaries, binaries / "libmuster_clock.so", directory, port_base, store)
    try:
        write_golden.write(release)
    finally:
        release.node.kill()
    publish(commit, store, interfaces)


def publish(commit: str, store: Path, interfaces: Path) -> None:
    """Adds everything to the repository, or nothing."""
    with ExitStack() as undo:
        for files, target in [(store, STORES / commit), (interfaces, INTERFACES / commit)]:
            target.mkdir()
            undo.callback(shutil.rmtree, target)
            shutil.copytree(files, target, dirs_exist_ok=True)
        undo.pop_all()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("commit", help="a commit or a tag")
    parser.add_argument("--port-base", type=int, default=18600)
    arguments = parser.parse_args()
    full, commit = (run("git", "rev-parse", form, f"{arguments.commit}^{{commit}}", cwd=ROOT).strip() for form in ["--verify", "--short"])
    for path in [*STORES.iterdir(), *INTERFACES.iterdir()]:
        if full.startswith(path.stem):
            parser.error(f"{path} exists, and golden files are never rewritten")
    directory = Path(tempfile.mkdtemp(prefix="muster-golden-"))
    print(f"If a step fails, the node's logs stay in {directory}", flush=True)
    record(commit, directory, arguments.port_base)
    shutil.rmtree(directory)
    print(f"Recorded {commit}. Run .ci/test, and commit the new files.")


if __name__ == "__main__":
    main()
