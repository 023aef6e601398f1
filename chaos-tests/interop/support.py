"""Clusters, receivers and waiting."""

import contextlib
import http.server
import io
import os
import random
import shutil
import socket
import subprocess
import sys
import threading
import time
import zipfile
from pathlib import Path

import boto3
import botocore.config
import pytest
import requests

ROOT = Path(__file__).resolve().parents[2]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
BIN = Path(os.environ.get("MUSTER_BIN_DIR", TARGET / "debug"))


def run(*words, env={}, **options):
    done = subprocess.run(list(map(str, words)), env={**os.environ, **env}, capture_output=True, text=True, timeout=1200, **options)
    assert done.returncode == 0, f"{words}\n{done.stdout}\n{done.stderr}"
    return done.stdout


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


def until(check, seconds=60):
    """The first true result of `check`. Failed connections and assertions count as false."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            found = check()
            assert found
            return found
        except (OSError, AssertionError):
            if time.monotonic() > deadline:
                raise
            time.sleep(0.05)


def free_port(offsets=(0,)):
    """For programs that cannot bind port 0. It is below the ports that Linux gives to outgoing connections."""
    def attempt():
        base = random.randrange(10_000, 19_000)
        for offset in offsets:
            socket.create_server(("", base + offset)).close()
        return base

    return until(attempt)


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


class Cluster:
    def __init__(self, folder, config="", nodes=3, engine=None):
        self.folder, self.base = folder, free_port([1, 2, 3, 1001, 1002, 1003])
        # So that no node is taken for dead on a busy machine, and none asks a public registry for an image.
        (folder / "more.toml").write_text("controller.down_after_ms = 10000\nengine.pull_images = false\n" + config)
        self.options = ["--nodes", nodes, "--port-base", self.base, "--config", folder / "more.toml"]
        self.options += ["--engine", engine] if engine else []

    def __enter__(self):
        with contextlib.ExitStack() as failing:
            failing.push(self)
            self.dev("up", *self.options)
            self.key = (self.folder / "state/root.key").read_text().strip()
            self.engine = until(lambda: self.api("GET", "/v1/nodes"))[0]["engines"][0]
            failing.pop_all()
        return self

    def __exit__(self, *_):
        self.dev("wipe")

    def dev(self, *words):
        return run(BIN / "muster", "dev", "--dir", self.folder / "state", *words)

    def url(self, node=1):
        return f"http://127.0.0.1:{self.base + node}"

    def cli(self, *words, **options):
        return run(BIN / "muster", *words, env={"MUSTER_URL": self.url(), "MUSTER_KEY": self.key}, **options)

    def http(self, method, path, json=None, key=None, node=1, headers={}, **options):
        """`key=""` sends none."""
        credentials = {} if key == "" else {"Authorization": f"Bearer {key or self.key}"}
        return requests.request(method, self.url(node) + path, json=json, headers=credentials | headers, timeout=90,
                                allow_redirects=False, **options)

    def api(self, *arguments, **options):
        answer = self.http(*arguments, **options)
        assert answer.ok, answer.text
        return answer.json() if answer.content else None

    def account(self, name, role="user", **key):
        self.api("POST", "/v1/accounts", {"name": name, "role": role})
        return self.api("POST", f"/v1/accounts/{name}/keys", key)

    def script(self, name, script, key=None, **spec):
        """Deploys a shell script as a function."""
        spec = {"command": ["sh", "-c", script], "protocol": "stdio", "cpu_millis": 500, **spec}
        return self.http("PUT", f"/v1/functions/{name}", spec, key=key)

    def aws(self, node=1, signing=None, token=None, **config):
        key_id, secret, token = (signing["id"], signing["key"], None) if signing else ("any", "any", token or self.key)
        config = botocore.config.Config(**{"retries": {"total_max_attempts": 1}, **config})
        return boto3.client("lambda", "eu-west-1", endpoint_url=self.url(node), config=config, aws_access_key_id=key_id,
                            aws_secret_access_key=secret, aws_session_token=token)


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
