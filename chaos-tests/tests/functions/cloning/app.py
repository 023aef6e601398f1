"""Appends its input to its database and to a file in its volume, and prints both."""

import os
import socket
import sys
from pathlib import Path

row = sys.stdin.read()
host, _, port = os.environ["MUSTER_SERVICE_DB"].rpartition(":")
with socket.create_connection((host, int(port))) as db:
    db.sendall(f"{os.environ['PASSWORD']} {row}\n".encode())
    rows = db.makefile().read()
with Path("uploads/list").open("a") as uploads:
    uploads.write(row)
print(rows, Path("uploads/list").read_text())
