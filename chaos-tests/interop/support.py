"""Tools and receivers, and the names of chaos-tests/kit that the tests use."""

import contextlib
import http.server
import io
import os
import shutil
import subprocess
import sys
import threading
import zipfile
from pathlib import Path

import pytest

sys.path.append(str(Path(__file__).resolve().parents[1]))
from kit.cluster import Cluster
from kit.programs import BIN, ROOT, TARGET, free_port, run
from kit.wait import until


def lacks(need, reason):
    """Skips the test, or fails it if MUSTER_TEST_REQUIRE lists what it needs."""
    required = need in os.environ.get("MUSTER_TEST_REQUIRE", "").split(",")
    (pytest.fail if required else pytest.skip)(f"needs {need}: {reason}")


def tool(name):
    """The path of a program. Skips the test if it is not installed."""
    return shutil.which(name, path=f"{Path(sys.executable).parent}:{os.environ['PATH']}:/usr/sbin") or lacks(name, "it is not installed")


def need_docker():
    if subprocess.run([tool("docker"), "info"], capture_output=True).returncode:
        lacks("docker", "no Docker Engine responds")


@contextlib.contextmanager
def background(*words, env={}):
    with subprocess.Popen(list(map(str, words)), env={**os.environ, **env}) as process:
        try:
            yield process
        finally:
            process.kill()


def zip_of(files):
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED, compresslevel=1) as archive:
        for name, content in files.items():
            archive.writestr(name, content)
    return buffer.getvalue()


@contextlib.contextmanager
def receiver(refusals=0):
    """A server that keeps path, headers and body of each POST. It answers the first `refusals` with 500, and large ones with 413."""
    received, statuses = [], [500] * refusals

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            status = statuses.pop() if statuses else 413 if len(body) > 1 << 20 else 200
            if status == 200:
                received.append((self.path, self.headers, body))
            self.send_response(status)
            self.end_headers()

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}", received
        server.shutdown()
