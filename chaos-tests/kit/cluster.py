"""A cluster of `muster dev`."""

import contextlib
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Self

import requests

from .programs import BIN, free_port, package, run
from .wait import DEADLINE_S, check, until

# So that no node asks a public registry for an image.
CONFIG = "engine.pull_images = false\n"


@dataclass
class Cluster:
    """Runs while it is entered. `config` is TOML for all nodes, and node N listens on port `base` + N."""

    folder: Path
    config: str = ""
    nodes: int = 3
    engine: str | None = None
    base: int = field(default_factory=lambda: free_port([1, 2, 3, 1001, 1002, 1003]))
    # So that no node is taken for dead on a busy machine.
    timers: str = "controller.down_after_ms = 10000\n"
    # Without the example functions.
    empty: bool = False
    # What the functions of `script` reserve.
    resources: Mapping[str, int] = field(default_factory=lambda: {"cpu_millis": 500})

    def __enter__(self) -> Self:
        (self.folder / "more.toml").write_text(CONFIG + self.timers + self.config)
        options = ["--nodes", self.nodes, "--port-base", self.base, "--config", self.folder / "more.toml"]
        options += ["--engine", self.engine] if self.engine else []
        options += ["--empty"] if self.empty else []
        with contextlib.ExitStack() as failing:
            failing.push(self)
            self.dev("up", *options)
            self.key = (self.folder / "state/root.key").read_text().strip()
            self.engine = until(lambda: self.api("GET", "/v1/nodes"), "a node has registered")[0]["engines"][0]
            failing.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self.dev("wipe")

    def dev(self, *words: object) -> str:
        return run(BIN / "muster", "dev", "--dir", self.folder / "state", *words)

    def url(self, node: int = 1) -> str:
        return f"http://127.0.0.1:{self.base + node}"

    def cli(self, *words: object, **options: Any) -> str:
        return run(BIN / "muster", *words, env={"MUSTER_URL": self.url(), "MUSTER_KEY": self.key}, **options)

    def http(self, method: str, path: str, json: Any = None, key: str | None = None, node: int = 1, **options: Any) -> requests.Response:
        """`key=""` sends none."""
        credentials = {} if key == "" else {"Authorization": f"Bearer {key or self.key}"}
        options["headers"] = credentials | options.get("headers", {})
        return requests.request(method, self.url(node) + path, json=json, timeout=DEADLINE_S, allow_redirects=False, **options)

    def api(self, *arguments: Any, **options: Any) -> Any:
        """Like `http`, for a request that must succeed. Returns the JSON of the response."""
        response = self.http(*arguments, **options)
        check(response.status_code < 300, response.text)
        return response.json() if response.content else None

    def invoke(self, name: str, body: str = "", **options: Any) -> tuple[int, str]:
        response = self.http("POST", f"/function/{name}", data=body.encode(), **options)
        return response.status_code, response.content.decode()

    def account(self, name: str, role: str = "user", **key: object) -> Any:
        """Creates an account, and returns its new key."""
        self.api("POST", "/v1/accounts", {"name": name, "role": role})
        return self.api("POST", f"/v1/accounts/{name}/keys", key)

    def upload(self, files: Mapping[str, str]) -> str:
        digest, content = package(files)
        self.api("PUT", f"/v1/packages/{digest}", data=content)
        return digest

    def script(self, name: str, script: str, key: str | None = None, **spec: object) -> requests.Response:
        """Deploys a shell script as a function."""
        spec = {"command": ["sh", "-c", script], "protocol": "stdio", **self.resources, **spec}
        return self.http("PUT", f"/v1/functions/{name}", spec, key=key)

    def deploy(self, name: str, script: str, **spec: Any) -> Any:
        """Like `script`, for a deployment that must succeed. Returns the function."""
        response = self.script(name, script, **spec)
        check(response.status_code < 300, response.text)
        return response.json()

    def aws(self, node: int = 1, signing: Mapping[str, str] | None = None, token: str | None = None, **config: Any) -> Any:
        """A client of the Lambda API. Only the tests that call this install boto3."""
        import boto3
        from botocore.config import Config

        key_id, secret, token = (signing["id"], signing["key"], None) if signing else ("any", "any", token or self.key)
        credentials = {"aws_access_key_id": key_id, "aws_secret_access_key": secret, "aws_session_token": token}
        config = {"retries": {"total_max_attempts": 1}, **config}
        return boto3.client("lambda", "eu-west-1", endpoint_url=self.url(node), config=Config(**config), **credentials)
