"""What the tests of connectors share: brokers, and a function that reports the events that it gets."""

import contextlib
import json
import socketserver
import sys
import threading
from pathlib import Path

import pytest
from support import ROOT, free_port, lacks, until

CONNECTORS = ROOT / "runtime/connectors"
sys.path.append(str(CONNECTORS / "tests"))
import brokers

BROKERS, USER, PASSWORD = brokers.BROKERS, brokers.USER, brokers.PASSWORD

# RabbitMQ alone needs ten seconds to start.
KINDS = [pytest.param(kind, marks=[pytest.mark.slow] * (kind == "amqp")) for kind in BROKERS]

RECORDER = """
import http.server, json, os, socket
host, port = os.environ["MUSTER_SERVICE_SINK"].split(":")
class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def do_POST(self):
        data = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        event = {name.lower(): value for name, value in self.headers.items()}
        event.update(function=os.environ["MUSTER_FUNCTION"], size=len(data), data=data[:200].decode("latin-1"))
        with socket.create_connection((host, int(port))) as sink:
            sink.sendall(json.dumps(event).encode() + b"\\n")
            self.send_response(204 if sink.recv(1) else 500)
        self.send_header("Content-Length", "0")
        self.end_headers()
    def log_message(self, *_): pass
http.server.ThreadingHTTPServer.request_queue_size = 128
http.server.ThreadingHTTPServer(("", int(os.environ["PORT"])), Handler).serve_forever()
"""


def broker(kind, folder, tls=None):
    if not BROKERS[kind].find():
        lacks(kind, f"{BROKERS[kind].program} is not installed")
    return BROKERS[kind](folder / kind, free_port, tls)


def numbered(numbers, keys=16):
    return [(f"k{number % keys}", json.dumps({"key": number % keys, "n": number}).encode()) for number in numbers]


def assert_in_order(bodies, count):
    """Each of `count` numbered messages is there, and none has arrived for the first time after a later one with its key."""
    first = [json.loads(body) for body in dict.fromkeys(bodies)]
    assert sorted(message["n"] for message in first) == list(range(count))
    last = {}
    for message in first:
        assert message["n"] > last.get(message["key"], -1), f"{message} was overtaken"
        last[message["key"]] = message["n"]


class Sink(socketserver.ThreadingTCPServer):
    """The headers and the beginning of the data of each request to a recorder, in the order in which they ran."""

    request_queue_size = 128

    def __init__(self, cluster):
        sink, self.events, self.succeeds = self, [], True
        # While it is cleared, the recorders keep their requests.
        self.responds = threading.Event()
        self.responds.set()

        class Handler(socketserver.StreamRequestHandler):
            def handle(self):
                with contextlib.suppress(ValueError, OSError):
                    sink.events.append(json.loads(self.rfile.readline()))
                    sink.responds.wait()
                    self.wfile.write(b"." * sink.succeeds)

        super().__init__(("127.0.0.1", 0), Handler)
        threading.Thread(target=self.serve_forever, daemon=True).start()
        self.cluster = cluster
        cluster.cli("service", "set", "sink", f"127.0.0.1:{self.server_address[1]}")

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def deploy(self, name, **spec):
        spec = {"command": ["python3", "-c", RECORDER], "services": ["sink"], "concurrency": 16, "scaling": {"max": 1}, **spec}
        self.cluster.api("PUT", f"/v1/functions/{name}", spec)

    def of(self, function):
        return [event for event in self.events if event["function"] == function]


def status(cluster, name):
    return json.loads(cluster.cli("connect", "show", name, "-o", "json"))


def process_of(cluster, name):
    """The id and the environment of the process of a function's instance."""
    def find():
        ready = [found["id"] for found in cluster.api("GET", f"/v1/instances?function={name}") if found["phase"] == "ready"]
        for file in Path("/proc").glob("[0-9]*/environ"):
            with contextlib.suppress(OSError):
                text = file.read_bytes()
                if ready and f"MUSTER_INSTANCE={ready[0]}\0".encode() in text:
                    return int(file.parent.name), dict(pair.split("=", 1) for pair in text.decode().split("\0") if pair)

    return until(find)
