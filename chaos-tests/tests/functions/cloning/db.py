"""A database that, like PostgreSQL, takes its password from the environment only while it has no data."""

import os
from pathlib import Path
from socketserver import StreamRequestHandler, ThreadingTCPServer

PASSWORD = Path("store/password")
ROWS = Path("store/rows")


class Handler(StreamRequestHandler):
    def handle(self) -> None:
        password, _, row = self.rfile.readline().decode().strip().partition(" ")
        if not password:
            return
        if password != PASSWORD.read_text():
            self.wfile.write(b"wrong password")
            return
        with ROWS.open("a") as rows:
            rows.write(row)
        self.wfile.write(ROWS.read_bytes())


if not PASSWORD.exists():
    PASSWORD.write_text(os.environ["DB_PASSWORD"])
ThreadingTCPServer.allow_reuse_address = True
ThreadingTCPServer((os.environ.get("MUSTER_BIND_ADDRESS", ""), int(os.environ["PORT"])), Handler).serve_forever()
