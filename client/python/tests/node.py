"""A mock of a node. Its one function does what the payload says."""

import base64
import contextlib
import gzip
import http.server
import json
import select
import socket
import threading
import time
from collections.abc import Callable
from typing import Any

DEADLINE_S = 20
GENERATOR = "application/x-ndjson; generator=1"
EXCEPTION = {"type": "ValueError", "message": "why", "traceback": "line 7"}
Reply = tuple[int, dict[str, str], bytes]


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + DEADLINE_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.005)


def as_json(value: object, status: int = 200) -> Reply:
    return status, {"content-type": "application/json"}, json.dumps(value).encode()


def problem(status: int, code: str) -> Reply:
    body = json.dumps({"status": status, "code": code, "title": code, "detail": ""})
    return status, {"muster-error-code": code, "retry-after": "0"}, body.encode()


def run(payload: Any, id: str) -> Reply:
    order = payload if isinstance(payload, dict) else {}
    status, headers, body = as_json(payload)
    if payload == "raise":
        status, headers, body = as_json(EXCEPTION, 500)
        headers["muster-exception"] = "true"
    elif "body" in order:
        headers = order["headers"]
        body = order["body"].encode()
        body = gzip.compress(body) if "content-encoding" in headers else body
    elif "yield" in order:
        headers = {"content-type": GENERATOR}
        body = "".join(json.dumps(value) + "\n" for value in order["yield"]).encode()
    return status, headers | {"muster-invocation-id": id}, body


class Node(http.server.ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.requests: list[str] = []
        self.headers: list[dict[str, str]] = []
        self.connections: list[socket.socket] = []
        # Ends the invocations and jobs whose payload is "hold".
        self.release = threading.Event()
        self.held: list[str] = []
        self.left: list[str] = []
        # The payloads by id, which is the idempotency key.
        self.jobs: dict[str, Any] = {}
        self.cancelled: set[str] = set()
        self.has_batches = True
        # Does the work, and closes the connection without a response.
        self.is_lossy = False

    def result(self, id: str) -> Reply | None:
        if id in self.cancelled:
            return problem(404, "no_result")
        return None if self.jobs[id] == "hold" and not self.release.is_set() else run(self.jobs[id], id)

    def drop_connections(self) -> None:
        for connection in self.connections:
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    def handle_error(self, *_: object) -> None:
        """Clients leave on purpose."""


class Handler(http.server.BaseHTTPRequestHandler):
    server: Node
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def setup(self) -> None:
        super().setup()
        self.server.connections.append(self.connection)

    def log_message(self, *_: object) -> None:
        pass

    def do_POST(self) -> None:
        node = self.server
        node.requests.append(f"{self.command} {self.path}")
        node.headers.append(dict(self.headers))
        payload = json.loads(self.rfile.read(int(self.headers.get("content-length", 0))) or "null")
        reply = self.invoke(payload) if "/function/" in self.path else self.serve_jobs(payload)
        if not reply or node.is_lossy:
            self.close_connection = True
            return
        status, headers, body = reply
        self.begin(status, headers | {"content-length": str(len(body))})
        self.wfile.write(body)

    do_GET = do_DELETE = do_POST

    def begin(self, status: int, headers: dict[str, str]) -> None:
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()

    def hold(self) -> None:
        self.server.held.append(self.path)
        while not self.server.release.is_set():
            if select.select([self.connection], [], [], 0.01)[0]:
                return self.server.left.append(self.path)

    def invoke(self, payload: Any) -> Reply | None:
        status, headers, body = run(payload, "sync")
        if payload == "hold":
            self.hold()
        if not isinstance(payload, dict) or "then" not in payload:
            return status, headers, body
        self.begin(status, headers | {"transfer-encoding": "chunked"})
        self.wfile.write(b"%x\r\n%s\r\n" % (len(body), body))
        if payload["then"] == "hold":
            self.hold()
        return None

    def serve_jobs(self, payload: Any) -> Reply:
        node = self.server
        if self.path.startswith("/async-function/"):
            node.jobs[self.headers["idempotency-key"]] = payload
            return 202, {"muster-invocation-id": self.headers["idempotency-key"]}, b""
        if self.command == "POST" and not node.has_batches:
            return problem(405, "method_not_allowed")
        if self.path == "/v1/invocations":
            return as_json({"items": [self.accept(item) for item in payload["items"]]})
        if self.path == "/v1/invocations/results":
            return as_json({"results": [_listed(id, reply) for id in payload["ids"] if (reply := node.result(id))]})
        id = self.path.split("/")[3]
        if self.command == "GET":
            return node.result(id) or as_json({"state": "running"}, 202)
        if id not in node.cancelled and node.result(id):
            return problem(409, "conflict")
        node.cancelled.add(id)
        return 204, {}, b""

    def accept(self, item: dict[str, str]) -> object:
        payload = json.loads(item.get("body") or base64.b64decode(item.get("body_base64", "")) or "null")
        if payload == "busy":
            return {"error": {"status": 429, "code": "queue_full"}}
        self.server.jobs[item["idempotency_key"]] = payload
        return {"id": item["idempotency_key"]}


def _listed(id: str, reply: Reply) -> object:
    status, headers, body = reply
    if "muster-error-code" in headers:
        return {"id": id, "error": json.loads(body)}
    return {"id": id, "response": {"status": status, "headers": list(headers.items()), "body_base64": base64.b64encode(body).decode()}}
