"""A copy of the scripts in which every tool is a stub, so that nothing is built, installed or started."""

import shutil
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
# The only real programs in the PATH.
UTILITIES = """awk bash cat cut date dirname env find grep ln mkdir mktemp nice paste realpath rm sed sha256sum shuf sort tee timeout
uniq xargs yes"""
TOOLS = "actionlint cargo cargo-deny cargo-nextest chromium docker eslint git mdbook phpcs shellcheck unshare valgrind"
SCRIPTS = """.ci/check-python .ci/check_idioms.py deploy/check-platforms.sh node/dashboard/tests/run.sh chaos-tests/interop/run.sh
node/benches/counts.py target/debug/muster-chaos target/debug/muster-simulation"""


class Checkout:
    def __init__(self, root: Path) -> None:
        self.root = root
        shutil.copytree(ROOT / ".ci", root / ".ci")
        for path in [*SCRIPTS.split(), *(f"bin/{tool}" for tool in TOOLS.split())]:
            self.stub(path)
        for venv in ("python-checks", "playwright"):
            for program in ("pip", "python"):
                self.stub(f".cache/muster-ci/{venv}/bin/{program}")
        self.stub("bin/id", "echo 1000")
        self.stub("deploy/local-cluster.sh", 'mkdir -p "$MUSTER_LOCAL_DIR" && : >"$MUSTER_LOCAL_DIR/env"')
        for path in ("README.md", "chaos-tests/nightly.sh"):
            shutil.copy(ROOT / path, root / path)
        for utility in UTILITIES.split():
            (root / "bin" / utility).symlink_to(shutil.which(utility) or pytest.fail(f"{utility} is missing"))

    def stub(self, path: str, script: str | None = "") -> None:
        """`None` removes the program."""
        file = self.root / path
        file.unlink(missing_ok=True)
        if script is not None:
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(f"#!/usr/bin/env bash\n{script}\n")
            file.chmod(0o755)

    def expect(self, command: str, code: int, shown: str) -> None:
        env = {"PATH": f"{self.root}/bin", "HOME": str(self.root), "MUSTER_BIN_DIR": f"{self.root}/target/debug"}
        done = subprocess.run(command, shell=True, cwd=self.root, env=env, capture_output=True, text=True, timeout=60, check=False)
        assert done.returncode == code and shown in done.stdout, f"exit code {done.returncode}\n{done.stdout}\n{done.stderr}"


@pytest.fixture
def checkout(tmp_path: Path) -> Checkout:
    return Checkout(tmp_path)
