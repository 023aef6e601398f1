"""A stand-in for the proxy of an office. Every host that it is asked for is at 127.0.0.1."""

import base64
import contextlib
import select
import socket
import socketserver
import threading
from collections.abc import Iterator
from urllib.parse import urlsplit

CREDENTIALS = "me:p%40ssword"
AUTHORIZATION = b"proxy-authorization: basic " + base64.b64encode(b"me:p@ssword").lower()


@contextlib.contextmanager
def forward_proxy() -> Iterator[tuple[str, list[str]]]:
    """Yields its address, and the method and target of each request with the right credentials."""
    asked: list[str] = []

    class Handler(socketserver.StreamRequestHandler):
        rbufsize = 0

        def handle(self) -> None:
            method, target, version = self.rfile.readline().decode().split()
            headers = []
            while line := self.rfile.readline().strip():
                headers.append(line)
            if AUTHORIZATION not in map(bytes.lower, headers):
                self.wfile.write(b"HTTP/1.1 407 Who\r\nContent-Length: 0\r\n\r\n")
                return
            asked.append(f"{method} {target}")
            url = urlsplit("//" + target if method == "CONNECT" else target)
            try:
                server = socket.create_connection(("127.0.0.1", url.port or 80))
            except OSError:
                self.wfile.write(b"HTTP/1.1 502 Unreachable\r\nContent-Length: 0\r\n\r\n")
                return
            if method == "CONNECT":
                self.wfile.write(b"HTTP/1.1 200 Connection established\r\n\r\n")
            else:
                path = target.removeprefix(f"http://{url.netloc}")
                headers = [line for line in headers if line.lower() != AUTHORIZATION]
                server.sendall(b"\r\n".join([f"{method} {path} {version}".encode(), *headers, b"Connection: close\r\n\r\n"]))
            with server, contextlib.suppress(OSError):
                relay(self.connection, server)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as proxy:
        proxy.daemon_threads = True
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        try:
            yield f"127.0.0.1:{proxy.server_address[1]}", asked
        finally:
            proxy.shutdown()


def relay(one: socket.socket, other: socket.socket) -> None:
    while True:
        for ready in select.select([one, other], [], [])[0]:
            if not (data := ready.recv(1 << 16)):
                return
            (other if ready is one else one).sendall(data)
