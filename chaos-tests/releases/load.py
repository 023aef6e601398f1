"""Clients that invoke a function and write through all nodes, and remember what was acknowledged."""

import http.client
import itertools
import select
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field

from nodes import DEADLINE_S, Node, Response, check, send, until

# Between two requests of one client.
PAUSE_S = 0.02

# The method, path and body of the request with a number.
Request = Callable[[int], tuple[str, str, object]]


@dataclass
class Client:
    """Sends one request at a time. Like `muster`, it turns to the next node only if a request has certainly not started."""

    name: str
    request: Request
    acknowledged: dict[int, Response] = field(default_factory=dict)
    failures: list[str] = field(default_factory=list)
    repeated: int = 0
    slowest_s: float = 0.0
    connections: dict[int, http.client.HTTPConnection] = field(default_factory=dict)
    busy: threading.Lock = field(default_factory=threading.Lock)

    def run(self, number: int, nodes: Sequence[Node]) -> None:
        began = time.monotonic()
        try:
            for turn in itertools.count(number):
                response = self.attempt(number, nodes[turn % len(nodes)])
                if response is not None:
                    break
                if time.monotonic() - began > DEADLINE_S:
                    raise TimeoutError("no node takes the request")
                self.repeated += 1
                time.sleep(PAUSE_S)
        except (OSError, http.client.HTTPException) as error:
            self.fail(number, repr(error))
            return
        assert response is not None
        self.slowest_s = max(self.slowest_s, time.monotonic() - began)
        if response.status < 300:
            self.acknowledged[number] = response
        else:
            self.fail(number, f"{response.status} {response.body!r}")

    def attempt(self, number: int, node: Node) -> Response | None:
        """`None`: the request has not started."""
        connection = self.connections.pop(node.number, None)
        # A connection that is readable between requests was closed by the node.
        if connection is None or connection.sock is None or select.select([connection.sock], [], [], 0)[0]:
            connection = node.connect()
            try:
                connection.connect()
            except ConnectionError:
                return None
        response = send(connection, *self.request(number), node.root_key)
        self.connections[node.number] = connection
        return None if response.status == 503 and b'"not_started"' in response.body else response

    def fail(self, number: int, problem: str) -> None:
        self.failures.append(f"{time.strftime('%T', time.gmtime())} {self.name} {number}: {problem}")


class Load:
    """Runs the clients while it is entered."""

    def __init__(self, nodes: Sequence[Node], function: str) -> None:
        self.nodes = nodes
        self.invocations = Client("invocations", lambda number: ("POST", f"/function/{function}", body(number)))
        self.background = Client("async invocations", lambda n: ("POST", f"/async-function/{function}", body(n)))
        self.writes = Client("writes", lambda number: ("POST", "/v1/accounts", {"name": f"account-{number}"}))
        self.clients = [self.invocations, self.background, self.writes]
        self.running = threading.Event()
        self.stopping = threading.Event()
        self.threads = [threading.Thread(target=self.drive, args=[client]) for client in self.clients]

    def __enter__(self) -> None:
        self.running.set()
        for thread in self.threads:
            thread.start()

    def __exit__(self, *_: object) -> None:
        self.stopping.set()
        for thread in self.threads:
            thread.join()

    def drive(self, client: Client) -> None:
        for number in itertools.count():
            if self.stopping.wait(PAUSE_S):
                return
            with client.busy:
                if self.running.is_set():
                    client.run(number, self.nodes)

    @contextmanager
    def paused(self) -> Iterator[None]:
        """No request is in flight meanwhile."""
        self.running.clear()
        for client in self.clients:
            with client.busy:
                pass
        try:
            yield
        finally:
            self.running.set()

    def verify(self, node: Node) -> None:
        """Checks that no request has failed, and that the cluster has everything that it acknowledged."""
        for client in self.clients:
            check(client.acknowledged and not client.failures, f"{client.name} failed")
        for number, response in self.invocations.acknowledged.items():
            check(response.json()["body"].encode() == body(number), f"invocation {number} got another response")
        accounts = {account["name"] for account in node.get("/v1/accounts")}
        lost = [number for number in self.writes.acknowledged if f"account-{number}" not in accounts]
        check(not lost, f"acknowledged writes are lost: {lost}")
        for number, response in self.background.acknowledged.items():
            result = await_result(node, response.headers["Muster-Invocation-Id"])
            check(result.status == 200, f"async invocation {number}: {result.status} {result.body!r}")
            check(result.json()["body"].encode() == body(number), f"async invocation {number} ran with another body")

    def summary(self) -> str:
        lines = [
            f"{client.name}: {len(client.acknowledged)} acknowledged, {len(client.failures)} failed, "
            f"{client.repeated} sent to another node, the slowest took {client.slowest_s:.1f} s"
            for client in self.clients
        ]
        return "\n".join(lines + [failure for client in self.clients for failure in client.failures[:10]])


def await_result(node: Node, invocation: str) -> Response:
    def result() -> Response | None:
        response = node.request("GET", f"/v1/invocations/{invocation}/result")
        return None if response.status == 202 else response

    return until(result, f"the async invocation {invocation} has ended")


def body(number: int) -> bytes:
    """Every tenth one is too large for the log, so an async invocation keeps it in a file."""
    return str(number).encode().ljust(5000 if number % 10 == 0 else 0, b".")
