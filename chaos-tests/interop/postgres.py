"""A PostgreSQL server for one test."""

import contextlib
import glob
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from support import free_port, run, tool, until


@contextlib.contextmanager
def postgres_server(database: str) -> Iterator[int]:
    """Yields the port on loopback. The user `postgres` needs no password."""
    programs = Path(max(glob.glob("/usr/lib/postgresql/*/bin/initdb"), default=None) or tool("initdb")).parent
    port = free_port()
    with tempfile.TemporaryDirectory() as data:
        shutil.chown(data, "nobody")
        run(programs / "initdb", "--no-sync", "--auth=trust", "--username=postgres", data, user="nobody", cwd=data)
        with subprocess.Popen([programs / "postgres", "-D", data, "-k", data, "-p", str(port)], user="nobody", cwd=data) as server:
            try:
                until(lambda: run(programs / "createdb", "-h", "127.0.0.1", "-p", port, "-U", "postgres", database) == "")
                yield port
            finally:
                # After SIGTERM, it would wait for its clients.
                server.send_signal(signal.SIGINT)
