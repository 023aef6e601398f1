"""Keeps rows in SQLite and uploads beside it. With WITNESS, it also writes all the time, and says so in that file."""

import errno
import functools
import mmap
import os
import sqlite3
import threading
import time
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

DATABASE = os.environ.get("DATABASE", "data/db.sqlite")


def connect():
    db = sqlite3.connect(DATABASE, timeout=30, isolation_level=None)
    db.execute("pragma journal_mode = wal")
    db.execute(f"pragma synchronous = {os.environ.get('SYNCHRONOUS', 'full')}")
    db.execute("create table if not exists notes (id text primary key, filler)")
    return db


@functools.cache
def mapped():
    file = os.open("data/mapped", os.O_RDWR | os.O_CREAT)
    os.ftruncate(file, 1)
    return mmap.mmap(file, 1)


def respond(path):
    action, _, argument = path.lstrip("/").partition("/")
    if action == "upload":
        Path(argument).parent.mkdir(parents=True, exist_ok=True)
        Path(argument).write_text("upload")
    if action == "read":
        return Path(argument).read_text()
    if action == "write":
        return str(Path(argument).write_text("unsynced"))
    if action == "map":
        mapped()[:] = argument.encode()
    if action == "fill":
        try:
            Path("data/filler").write_bytes(b"x" * (40 << 20))
        except OSError as error:
            return errno.errorcode[error.errno]
        finally:
            Path("data/filler").unlink()
    with closing(connect()) as db:
        if action == "add":
            db.execute("insert or ignore into notes values (?, randomblob(2000))", [argument])
            return "added"
        return ",".join(name for (name,) in db.execute("select id from notes order by id"))


def churn(witness):
    """At every moment, `first` equals `second` or is one ahead."""
    first, second = (os.open(Path("data", name), os.O_RDWR | os.O_CREAT) for name in ("first", "second"))
    out = os.open(witness, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    count = int(os.pread(second, 12, 0).strip(b"\0") or 0)
    while True:
        count += 1
        os.pwrite(first, b"%012d" % count, 0)
        os.pwrite(second, b"%012d" % count, 0)
        if count % 20 == 0:
            os.write(out, f"{os.environ['MUSTER_INSTANCE']}\n".encode())
            time.sleep(0.002)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        body = respond(self.path).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


connect().close()
if "WITNESS" in os.environ:
    threading.Thread(target=churn, args=[os.environ["WITNESS"]], daemon=True).start()
ThreadingHTTPServer((os.environ.get("MUSTER_BIND_ADDRESS", ""), int(os.environ["PORT"])), Handler).serve_forever()
