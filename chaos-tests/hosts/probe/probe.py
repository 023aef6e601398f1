"""A function that reports what it can reach. A request is `GET /ACTION?ARGUMENT`."""

import os
import socket
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.request import Request, urlopen

STARTED = os.urandom(8).hex()


def fetch(address: str) -> str:
    host, port = address.split(":")
    with socket.create_connection((host, int(port)), timeout=10) as connection:
        connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
        return connection.makefile().read().split()[-1]


def connect(address: str) -> str:
    host, port = address.split(":")
    socket.create_connection((host, int(port)), timeout=10).close()
    return "connected"


def invoke(path: str) -> str:
    request = Request(f"{os.environ['MUSTER_URL']}/function/{path}", headers={"Authorization": f"Bearer {os.environ['MUSTER_KEY']}"})
    with urlopen(request, timeout=60) as response:
        return str(response.read().decode())


def mtu(address: str) -> str:
    ip_mtu = 14
    with socket.socket(type=socket.SOCK_DGRAM) as route:
        route.connect((address, 9))
        return str(route.getsockopt(socket.IPPROTO_IP, ip_mtu))


def gateway(_: str) -> str:
    with open("/proc/net/route") as routes:
        default = next(fields for fields in map(str.split, routes) if fields[1] == "00000000")
    return socket.inet_ntoa(bytes.fromhex(default[2])[::-1])


ACTIONS: dict[str, Callable[[str], str]] = {
    "/started": lambda _: STARTED,
    "/resolve": socket.gethostbyname,
    "/fetch": fetch,
    "/connect": connect,
    "/invoke": invoke,
    "/mtu": mtu,
    "/gateway": gateway,
}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        action, _, argument = self.path.partition("?")
        try:
            result = ACTIONS[action](argument)
        except OSError as error:
            result = f"failed: {error}"
        self.send_response(200)
        self.end_headers()
        self.wfile.write(result.encode())


ThreadingHTTPServer(("0.0.0.0", int(os.environ["PORT"])), Handler).serve_forever()
