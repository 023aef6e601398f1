#!/usr/bin/env python3
"""Records a cluster of three nodes that has lost a member, and was then killed while it wrote. releases.rs opens it.

    node1.tar.zst, node2.tar.zst   the data directories of the other two, and the cluster's keys
    acknowledged.json              the time of the kill, API keys, and what the cluster had acknowledged by then
"""

import argparse
import http.client
import itertools
import json
import secrets
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from nodes import ROOT, Failure, Node, build, until
from write_golden import SMALL, pack

# So that each directory has a snapshot, and a log after it.
SETTINGS = ["raft.snapshot_after_entries = 200", "raft.keep_entries = 10"]
# Of each kind, before the member is lost and again before the kill.
WRITES = 40


class Writers:
    """Each method writes one thing, and returns its name once the cluster has acknowledged it."""

    def __init__(self, nodes: list[Node], key: str) -> None:
        self.nodes = nodes
        self.key = key

    def account(self, number: int) -> str:
        self.nodes[0].call("POST", "/v1/accounts", {"name": f"account-{number}"})
        return f"account-{number}"

    def request(self, number: int) -> str:
        self.nodes[1].call("POST", "/function/echo", b"hello", self.key)
        return str(number)

    def job(self, number: int) -> str:
        accepted = self.nodes[1].call("POST", "/async-function/later", str(number).encode(), self.key, Muster_Delay="1h")
        return str(accepted.headers["Muster-Invocation-Id"])


def repeat(write: Callable[[int], str], acknowledged: dict[str, int], nodes: list[Node]) -> None:
    """Writes until the nodes are killed."""
    for number in itertools.count():
        try:
            acknowledged[write(number)] = number
        except (Failure, OSError, http.client.HTTPException):
            if all(node.process and node.process.poll() is not None for node in nodes):
                return
        time.sleep(0.01)


def record(binaries: Path, nodes: list[Node]) -> dict[str, Any]:
    first, _, lost = nodes
    for node in nodes:
        node.start(binaries, [*node.founding(nodes), *SETTINGS])
    for node in nodes:
        node.await_ready()
    key = first.create_account("alice")
    first.call("PUT", "/v1/accounts/alice/grants/*", {"actions": ["invoke"]})
    first.call("PUT", "/v1/functions/echo", SMALL | {"command": ["faulty"], "scaling": {"min": 3}})
    first.call("PUT", "/v1/functions/later", SMALL | {"command": ["faulty"]})
    writers = Writers(nodes, key)
    kinds = {"accounts": writers.account, "requests": writers.request, "jobs": writers.job}
    acknowledged: dict[str, dict[str, int]] = {kind: {} for kind in kinds}

    def await_more() -> None:
        before = {kind: len(done) for kind, done in acknowledged.items()}
        until(lambda: all(len(done) >= before[kind] + WRITES for kind, done in acknowledged.items()), "writes are acknowledged")

    with ThreadPoolExecutor() as pool:
        try:
            for kind, write in kinds.items():
                pool.submit(repeat, write, acknowledged[kind], nodes)
            await_more()
            lost.kill()
            until(lambda: first.get("/v1/nodes")[2]["condition"] == "down", "the member is down")
            await_more()
            version = first.get("/v1/cluster")["version"]
        finally:
            for node in nodes:
                node.kill()
    return {"version": version, "time_ms": int(time.time() * 1000), "keys": {"root": first.root_key, "alice": key}, **acknowledged}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("commit")
    parser.add_argument("--binaries", type=Path, help="those of the commit; by default they are built")
    parser.add_argument("--port-base", type=int, default=18600)
    arguments = parser.parse_args()
    out = ROOT / f"chaos-tests/tests/golden/{arguments.commit}-three-nodes"
    if out.exists():
        parser.error(f"{out} exists, and golden files are never rewritten")
    with tempfile.TemporaryDirectory(prefix="muster-golden-") as name:
        directory = Path(name)
        (directory / "peer.secret").write_text(secrets.token_hex(32))
        nodes = [Node(directory, number, arguments.port_base) for number in (1, 2, 3)]
        try:
            acknowledged = record(arguments.binaries or build(arguments.commit), nodes)
        finally:
            for node in nodes:
                node.kill()
        out.mkdir()
        (out / "acknowledged.json").write_text(json.dumps(acknowledged) + "\n")
        for node in nodes[:2]:
            pack(node, out / f"node{node.number}.tar")


if __name__ == "__main__":
    main()
