"""Builds releases of Muster, and runs their nodes on this host."""

import http.client
import json
import os
import ssl
import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[1]))
from kit.programs import ROOT, TARGET, package, run
from kit.wait import DEADLINE_S, Failure, check, until

__all__ = ["DEADLINE_S", "ROOT", "TARGET", "Failure", "Node", "Response", "build", "check", "package", "run", "send", "until"]


def knows_trust(binaries: Path) -> bool:
    """Whether a release has `engine.trusted`, which came with `--plain-http`. Earlier ones refuse the key."""
    return "--plain-http" in run(binaries / "muster-node", "install", "--help")


def build(commit: str) -> Path:
    """Makes a debug build of a commit, and returns the directory with its binaries: `target/debug` in its checkout."""
    source = TARGET / "releases" / commit
    source.mkdir(parents=True, exist_ok=True)
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, check=True, stdout=subprocess.PIPE)
    subprocess.run(["tar", "-x"], cwd=source, input=archive.stdout, check=True)
    subprocess.run(["cargo", "build", "--locked", "--workspace", "--target-dir", "target"], cwd=source, check=True)
    return source / "target" / "debug"


@dataclass
class Response:
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    def json(self) -> Any:
        return json.loads(self.body) if self.body else None


class Node:
    """A node with the process engine. The nodes of a cluster share `directory`."""

    def __init__(self, directory: Path, number: int, port_base: int) -> None:
        self.directory = directory
        self.number = number
        self.port = port_base + number
        self.peer = f"127.0.0.1:{port_base + 10 + number}"
        self.data = directory / f"node{number}"
        self.log = directory / f"node{number}.log"
        self.process: subprocess.Popen[bytes] | None = None
        self.tls: ssl.SSLContext | None = None

    @property
    def root_key(self) -> str:
        return (self.directory / "root.key").read_text().strip()

    def founding(self, members: Sequence["Node"]) -> list[str]:
        """The settings of one of a cluster's first members."""
        settings = [f"node_id = {self.number}", 'peer.secret_file = "peer.secret"']
        if self is members[0]:
            tables = [f'{{ id = {n.number}, http = "127.0.0.1:{n.port}", peer = "{n.peer}" }}' for n in members]
            settings += [f"bootstrap.members = [{', '.join(tables)}]", 'bootstrap.root_key_file = "root.key"']
        return settings

    def start(self, binaries: Path, settings: Sequence[str], env: Mapping[str, str] | None = None) -> None:
        """`settings` are lines of TOML. Functions find `faulty` in `binaries`."""
        config = self.directory / f"node{self.number}.toml"
        common = [
            f'data_dir = "{self.data}"',
            f'http.listen = "127.0.0.1:{self.port}"',
            f'peer.listen = "{self.peer}"',
            'engine.kind = "process"',
            "engine.pull_images = false",
        ]
        if knows_trust(binaries):
            common.append("engine.trusted = true")
        config.write_text("\n".join([*common, *settings, ""]))
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                [binaries / "muster-node", "--config", config],
                cwd=self.directory,
                env={**os.environ, "PATH": f"{binaries}:{os.environ['PATH']}", **(env or {})},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def await_ready(self, incarnation: int = 1) -> None:
        """Waits until the node has registered with at least this incarnation, and takes instances."""

        def is_ready() -> bool:
            host = self.host()
            is_registered = host.get("incarnation", 0) >= incarnation and host["condition"] == "ready"
            return is_registered and self.request("GET", "/readyz").status == 200

        until(is_ready, f"node {self.number} is ready (see {self.log})")

    def host(self) -> dict[str, Any]:
        return next((host for host in self.get("/v1/nodes") if host["id"] == self.number), {})

    def wait(self) -> int:
        """Waits until the process has ended, and returns its exit code."""
        assert self.process is not None
        return self.process.wait(DEADLINE_S)

    def stop(self) -> None:
        assert self.process is not None
        self.process.terminate()
        check(self.wait() == 0, f"node {self.number} failed after SIGTERM (see {self.log})")

    def kill(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def connect(self) -> http.client.HTTPConnection:
        if self.tls:
            return http.client.HTTPSConnection("127.0.0.1", self.port, timeout=DEADLINE_S, context=self.tls)
        return http.client.HTTPConnection("127.0.0.1", self.port, timeout=DEADLINE_S)

    def request(self, method: str, path: str, body: object = None, key: str | None = None, **headers: str) -> Response:
        connection = self.connect()
        try:
            return send(connection, method, path, body, key or self.root_key, **headers)
        finally:
            connection.close()

    def call(self, method: str, path: str, body: object = None, key: str | None = None, **headers: str) -> Response:
        """Like `request`, for one that must succeed."""
        response = self.request(method, path, body, key, **headers)
        check(response.status < 300, f"{method} {path}: {response.status} {response.body!r}")
        return response

    def get(self, path: str) -> Any:
        return self.call("GET", path).json()

    def create_account(self, name: str) -> str:
        """Returns a key of the new account."""
        self.call("POST", "/v1/accounts", {"name": name})
        return str(self.call("POST", f"/v1/accounts/{name}/keys").json()["key"])

    def metric(self, name: str) -> float:
        lines = self.call("GET", "/metrics").body.decode().splitlines()
        return next((float(line.split()[1]) for line in lines if line.startswith(f"{name} ")), 0.0)


def send(connection: http.client.HTTPConnection, method: str, path: str, body: object, key: str, **headers: str) -> Response:
    """A body other than `bytes` is sent as JSON. In the names of `headers`, `_` stands for `-`."""
    content = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
    headers = {name.replace("_", "-"): value for name, value in headers.items()}
    connection.request(method, path, content, {"Authorization": f"Bearer {key}", **headers})
    response = connection.getresponse()
    return Response(response.status, response.headers, response.read())
