"""A TCP proxy that passes on what its clients send a millisecond late."""

import contextlib
import socket
import sys
import threading
import time

from .scope import Scope

DELAY_SECS = 0.001


def start(scope: Scope, upstream: str) -> str:
    """Returns its address. It is a process of its own, so that the benchmark's threads do not hold it up."""
    port = scope.port()
    scope.start(f"delay-{port}", [sys.executable, "-Bm", __name__, str(port), upstream], cwd=sys.path[0])
    return f"127.0.0.1:{port}"


def copy(source: socket.socket, target: socket.socket, delay: float) -> None:
    target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    with contextlib.suppress(OSError):
        while data := source.recv(1 << 20):
            time.sleep(delay)
            target.sendall(data)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)


def serve(port: int, upstream: str) -> None:
    host, _, upstream_port = upstream.rpartition(":")
    listener = socket.create_server(("127.0.0.1", port))
    while True:
        client, _ = listener.accept()
        with contextlib.suppress(ConnectionRefusedError):
            server = socket.create_connection((host, int(upstream_port)))
            threading.Thread(target=copy, args=(client, server, DELAY_SECS)).start()
            threading.Thread(target=copy, args=(server, client, 0)).start()


if __name__ == "__main__":
    serve(int(sys.argv[1]), sys.argv[2])
