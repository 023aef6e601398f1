"""The worker of a Python library for jobs, with its Redis server."""

import os
import runpy
import sys
from pathlib import Path
from typing import Any

from support import packages
from support.scope import Scope, is_free, wait_for

# Their applications are all in a module `tasks`.
ARGUMENTS = {"dramatiq": ["tasks"], "celery": ["--app", "tasks", "worker"]}


def start(scope: Scope, library: str, application: str, handler: Path, **env: str) -> dict[str, Any]:
    """The worker has its default concurrency, and Redis syncs each write. Returns the application's globals, for sending jobs.

    `application` is source code in which `{url}` stands for the Redis server, and `handle` for the function in the file `handler`.
    """
    directory = scope.dir / library
    directory.mkdir()
    port = scope.port()
    durable = ["--dir", directory, "--save", "", "--appendonly", "yes", "--appendfsync", "always"]
    scope.start(f"{library}-redis", ["redis-server", "--bind", "127.0.0.1", "--port", port, *durable])
    wait_for("Redis listens", lambda: not is_free(port))
    tasks = directory / "tasks.py"
    tasks.write_text(handler.read_text() + application.format(url=f"redis://127.0.0.1:{port}"))
    command = [sys.executable, "-m", library, *ARGUMENTS[library]]
    scope.start(library, command, cwd=directory, env={**os.environ, "PYTHONPATH": packages.install(), **env})
    return runpy.run_path(str(tasks), run_name="tasks")
