"""One node with its own configuration, and servers for it to talk to."""

import contextlib
import http.server
import json
import ssl
import threading
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from email.message import Message
from pathlib import Path
from typing import Any

import requests
from support import BIN, background, free_port, run, until

Response = tuple[int, Mapping[str, str], Any]


@dataclass
class Request:
    method: str
    target: str
    headers: Message
    body: bytes


@contextlib.contextmanager
def server(respond: Callable[[Request], Response], tls: ssl.SSLContext | None = None) -> Iterator[int]:
    """Serves on a loopback port, which it yields. A body that is not `bytes` is sent as JSON."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def serve(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            status, headers, content = respond(Request(self.command, self.path, self.headers, body))
            content = content if isinstance(content, bytes) else json.dumps(content).encode()
            self.send_response(status)
            for name, value in {**headers, "Content-Length": str(len(content))}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(content)

        do_GET = do_HEAD = do_POST = serve

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as listener:
        if tls:
            listener.socket = tls.wrap_socket(listener.socket, server_side=True)
        threading.Thread(target=listener.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield listener.server_port
        finally:
            listener.shutdown()


class Node:
    """With `ca_file`, the configuration must turn TLS on."""

    def __init__(self, folder: Path, ca_file: str | None = None, engine: str = "process", apps_domain: str | None = None) -> None:
        self.engine, self.apps_domain = engine, apps_domain
        self.folder, self.ca_file, self.port = folder, ca_file, free_port([0, 1])
        self.url = f"{'https' if ca_file else 'http'}://127.0.0.1:{self.port}"

    @contextlib.contextmanager
    def running(self, config: str) -> Iterator[None]:
        """Starts the node with more tables. It keeps its data from one run to the next."""
        (self.folder / "secret").write_text("s" * 32)
        options = [f"--engine={self.engine}", "--address=127.0.0.1", "--secret-file=secret", "--plain-http"]
        options += ["--apps-domain", self.apps_domain] if self.apps_domain else []
        ports = ["--http-port", self.port, "--peer-port", self.port + 1]
        shipped = run(BIN / "muster-node", "install", "--print", *options, *ports)
        own = shipped.replace("/var/lib/muster/", "").replace("0.0.0.0", "127.0.0.1")
        (self.folder / "node.toml").write_text(own + config)
        with background(BIN / "muster-node", "--config", self.folder / "node.toml"):
            until(lambda: self.http("GET", "/v1/accounts").ok)
            yield

    def cli(self, *words: object, **options: Any) -> str:
        env = {"MUSTER_URL": self.url, "MUSTER_KEY": (self.folder / "root.key").read_text().strip()}
        env |= {"MUSTER_CA_FILE": self.ca_file} if self.ca_file else {}
        return str(run(BIN / "muster", *words, env=env, **options))

    def http(self, method: str, path: str, body: object = None, key: str | None = None) -> requests.Response:
        headers = {"Authorization": f"Bearer {key or (self.folder / 'root.key').read_text().strip()}"}
        return requests.request(method, self.url + path, json=body, headers=headers, verify=self.ca_file, timeout=30)
