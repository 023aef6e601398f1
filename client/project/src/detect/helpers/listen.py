"""Runs a program so that its first server listens where Muster expects it, whatever address its code names.

usage: listen.py FILE.py | MODULE | MODULE:FUNCTION | --mcp MODULE:SERVER [ARGUMENT...]
"""

# Old projects run this with Python 3.6.
import importlib
import os
import runpy
import socket
import sys
from typing import Any


def move_first_port(host: str, port: int) -> None:
    bind = socket.socket.bind
    first = 0

    def moved(self: socket.socket, address: Any) -> None:
        nonlocal first
        if self.family in (socket.AF_INET, socket.AF_INET6) and self.type == socket.SOCK_STREAM and address[1]:
            first = first or address[1]
            if address[1] == first:
                address = (host if self.family == socket.AF_INET else address[0], port)
        bind(self, address)

    patched: Any = socket.socket
    patched.bind = moved


def if_installed(name: str) -> Any:
    try:
        return importlib.import_module(name)
    except ImportError:
        return None


def turn_debugger_off() -> None:
    """Werkzeug's debugger lets visitors run code, and the program meant it for loopback."""
    serving = if_installed("werkzeug.serving")
    if serving:
        run = serving.run_simple
        off = {"use_debugger": False, "use_reloader": False}
        serving.run_simple = if_installed("werkzeug").run_simple = lambda *given, **named: run(*given, **{**named, **off})


def allow_own_hosts() -> None:
    """An MCP server that was meant for loopback refuses every other host name."""
    security = if_installed("mcp.server.transport_security")
    if security:
        create = security.TransportSecurityMiddleware.__init__
        hosts = [host + port for host in os.environ.get("MUSTER_HOSTS", "").split(",") if host for port in ("", ":*")]

        def with_hosts(self: Any, *given: Any, **named: Any) -> None:
            create(self, *given, **named)
            self.settings.allowed_hosts = list({*self.settings.allowed_hosts, *hosts})

        security.TransportSecurityMiddleware.__init__ = with_hosts


def main() -> None:
    is_mcp = sys.argv[1:2] == ["--mcp"]
    del sys.argv[: 1 + is_mcp]
    if not sys.argv:
        sys.exit(__doc__)
    target, _, name = sys.argv[0].partition(":")
    sys.path[0] = os.path.abspath(os.path.dirname(target))
    os.environ.setdefault("GRADIO_SERVER_PORT", os.environ["PORT"])
    move_first_port(os.environ.get("MUSTER_BIND_ADDRESS", "0.0.0.0"), int(os.environ["PORT"]))
    turn_debugger_off()
    allow_own_hosts()
    if name:
        found = getattr(importlib.import_module(target), name)
        sys.exit(found.run(transport="streamable-http") if is_mcp else found())
    elif target.endswith(".py"):
        runpy.run_path(os.path.abspath(target), run_name="__main__")
    else:
        runpy.run_module(target, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
