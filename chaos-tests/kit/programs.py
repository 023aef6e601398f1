"""Finds and runs programs, and packs them as functions."""

import hashlib
import io
import os
import random
import socket
import subprocess
import tarfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from .wait import check, until

ROOT = Path(__file__).resolve().parents[2]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
BIN = Path(os.environ.get("MUSTER_BIN_DIR", TARGET / "debug")).resolve()
# Some commands compile a function.
RUN_MAX_S = 1200


def run(*words: object, env: Mapping[str, str] | None = None, **options: Any) -> str:
    """The output of a command that must succeed. `env` is added to the environment."""
    command, env = list(map(str, words)), {**os.environ, **(env or {})}
    done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=RUN_MAX_S, check=False, **options)
    check(done.returncode == 0, f"{words}\n{done.stdout}\n{done.stderr}")
    return str(done.stdout)


def free_port(offsets: Sequence[int] = (0,)) -> int:
    """For programs that cannot bind port 0. It is below the ports that Linux gives to outgoing connections."""

    def attempt() -> int:
        base = random.randrange(10_000, 19_000)
        for offset in offsets:
            socket.create_server(("", base + offset)).close()
        return base

    return until(attempt, "ports are free")


def package(files: Mapping[str, str]) -> tuple[str, bytes]:
    """The digest and the content of a package with these executable files."""
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz") as archive:
        for path, text in files.items():
            entry = tarfile.TarInfo(path)
            entry.size, entry.mode = len(text.encode()), 0o755
            archive.addfile(entry, io.BytesIO(text.encode()))
    return f"sha256:{hashlib.sha256(packed.getvalue()).hexdigest()}", packed.getvalue()
