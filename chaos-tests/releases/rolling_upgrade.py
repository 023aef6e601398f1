#!/usr/bin/env python3
"""Upgrades three nodes from the previous release to this one under load, goes back, and upgrades for good.

The cluster holds the app of app.py with its waiting jobs, and the volume, the team and the billed units of volume.py, team.py
and units.py.

Exit code 1: a request failed, something acknowledged is missing, replicas differ, or a step did not do what
docs/operations/upgrade.md says. The nodes' logs and data are kept then.
"""

import argparse
import http.client
import json
import re
import secrets
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any, Protocol

from app import App
from load import Load
from nodes import ROOT, TARGET, Failure, Node, build, check, run, until
from team import Team
from units import Units
from volume import Volume

# Frequent snapshots and a short log, so that each release has to read snapshots of the other.
SETTINGS = ["raft.snapshot_after_entries = 100", "raft.keep_entries = 20"]
HOLD = "raft.hold_version = true"
SPEC = {"command": ["faulty"], "memory_mb": 16, "cpu_millis": 20, "concurrency": 8, "scaling": {"min": 3, "max": 3}}
NEW_SPEC = SPEC | {"serve_without_quorum": True}
RELEASE_SPEC = SPEC | {"release": "true"}
PUBLISH = {"if_revision": 1, "settings": {"1": {"description": "before the upgrade"}}}
# Requests that the cluster refuses until its version rises.
GATED = [
    ("DELETE", "/v1/accounts/root/pinned-role", None),
]


def recorded_releases() -> dict[str, int]:
    """The newest cluster version of each release that record.py has recorded, oldest release first."""
    found = []
    for file in ROOT.glob("chaos-tests/tests/golden/*/version-*.json"):
        # Two releases may have one cluster version.
        software = [int(number) for number in re.findall(r"\d+", json.loads(file.read_text()).get("software", ""))]
        if software:
            found.append((software, file.parent.name, int(file.stem.removeprefix("version-"))))
    return {commit: version for _, commit, version in sorted(found)}


RELEASE, OLD_VERSION = list(recorded_releases().items())[-1]


class Content(Protocol):
    """Something that the old release stores, and that must be whole after each restart."""

    def create(self) -> None: ...

    def verify(self) -> None: ...


class Upgrade:
    def __init__(self, directory: Path, old: Path, new: Path, port_base: int) -> None:
        self.old, self.new = old, new
        self.nodes = [Node(directory, number, port_base) for number in (1, 2, 3)]
        self.load = Load(self.nodes, "echo")
        self.app = App(self.nodes[0], self.muster)
        self.contents: list[Content] = [Units(self.nodes[0]), Volume(self.nodes[0]), Team(self.nodes[0])]
        self.restarts = 0
        self.comparisons = 0
        self.began = time.monotonic()
        (directory / "peer.secret").write_text(secrets.token_hex(32))

    def run(self) -> None:
        first = self.nodes[0]
        self.say(f"start {RELEASE}")
        for node in self.nodes:
            self.start(node, self.old)
        for node in self.nodes:
            node.await_ready()
        self.await_version(OLD_VERSION)
        self.deploy("echo", SPEC)
        self.app.create(self.old)
        for content in self.contents:
            content.create()
        self.verify_contents()
        with self.load:
            self.say("upgrade with raft.hold_version")
            self.roll(self.new, HOLD)
            for node in self.nodes:
                for method, path, body in GATED:
                    refusal = node.request(method, path, body)
                    check(refusal.status == 409, f"{method} {path} before the upgrade: {refusal.status} {refusal.body!r}")
            self.await_snapshots()
            self.use_old_cli()
            check(self.versions() == {OLD_VERSION}, "the version was raised though it is held")

            self.say(f"go back to {RELEASE}")
            self.roll(self.old)

            self.say("upgrade for good")
            self.roll(self.new)
            new_version = first.get("/v1/cluster")["nodes"][0]["versions"]["newest"]
            self.await_version(new_version)
            self.nodes[0].call("PATCH", "/v1/functions/echo/settings", PUBLISH)
            self.deploy("resilient", NEW_SPEC)
            self.await_snapshots()
            self.compare_digests()
            self.use_old_cli()
            self.deploy("released", RELEASE_SPEC)
            self.see_old_release_refused(self.nodes[-1])
            self.say("run the waiting jobs, and deploy the app with the new CLI")
            self.app.run_jobs()
            self.app.deploy(self.new)
        self.load.verify(first)
        self.verify_contents()
        self.compare_digests()

        self.say("lose the quorum")
        self.serve_without_quorum()

    def say(self, step: str) -> None:
        print(f"{time.monotonic() - self.began:5.0f} s  {step}", flush=True)

    def start(self, node: Node, binaries: Path, *settings: str) -> None:
        node.start(binaries, [*node.founding(self.nodes), *SETTINGS, *settings])

    def deploy(self, name: str, spec: dict[str, Any]) -> None:
        self.nodes[0].call("PUT", f"/v1/functions/{name}", spec)
        self.await_instances(name)

    def await_instances(self, name: str) -> None:
        until(lambda: self.nodes[0].get(f"/v1/functions/{name}")["instances"]["ready"] == 3, f"`{name}` is ready")

    def versions(self) -> set[int]:
        return {node.get("/v1/cluster")["version"] for node in self.nodes}

    def await_version(self, version: int) -> None:
        until(lambda: self.versions() == {version}, f"the version is {version}")

    def roll(self, binaries: Path, *settings: str) -> None:
        """Restarts each node. The first one stays down until it needs a snapshot from the other release."""
        software = run(binaries / "muster", "--version").split()[1]
        for node in self.nodes:
            incarnation = node.host()["incarnation"]
            node.stop()
            if node is self.nodes[0]:
                self.await_index("muster_raft_purged_index", self.nodes[1:])
            self.start(node, binaries, *settings)
            node.await_ready(incarnation + 1)
            self.restarts += 1
            self.await_instances("echo")
            check(node.host()["version"] == software, f"node {node.number} does not report {software}")
            # These ask the other nodes, which may run the other release.
            node.call("GET", "/v1/functions/echo/logs")
            node.call("GET", "/v1/functions/echo/requests")
            # So that each release leads a mixed cluster.
            self.make_leader(node)
            self.app.verify()
            self.verify_contents()
            self.compare_digests()

    def verify_contents(self) -> None:
        for content in self.contents:
            content.verify()

    def make_leader(self, node: Node) -> None:
        def leads() -> object:
            is_leader = node.get("/v1/cluster")["leader"] == node.number
            return is_leader or node.call("POST", "/v1/cluster/transfer", {"to": node.number})

        until(leads, f"node {node.number} leads")

    def await_index(self, metric: str, nodes: list[Node]) -> None:
        """Waits until a log index of these nodes has passed all that was applied so far."""
        applied = max(node.get("/v1/cluster")["digest"]["index"] for node in nodes)
        until(lambda: all(node.metric(metric) > applied for node in nodes), f"{metric} is above {applied}")

    def await_snapshots(self) -> None:
        self.await_index("muster_raft_snapshot_index", self.nodes)

    def compare_digests(self) -> None:
        """A digest covers every entry so far and its result, so replicas that agree now have always agreed."""

        def at_one_index() -> list[Any] | None:
            digests = [node.get("/v1/cluster")["digest"] for node in self.nodes]
            return digests if len({digest["index"] for digest in digests}) == 1 else None

        with self.load.paused():
            digests = until(at_one_index, "all nodes have applied the same entries")
        check(len({digest["digest"] for digest in digests}) == 1, f"the replicas differ: {digests}")
        self.comparisons += 1

    def muster(self, binaries: Path, command: str) -> None:
        first = self.nodes[0]
        env = {"MUSTER_URL": ",".join(f"http://127.0.0.1:{node.port}" for node in self.nodes), "MUSTER_KEY": first.root_key}
        env |= dict.fromkeys(["HOME", "XDG_CACHE_HOME", "XDG_CONFIG_HOME"], str(first.directory))
        run(binaries / "muster", *command.split(), env=env, cwd=first.directory, input="")

    def use_old_cli(self) -> None:
        first = self.nodes[0]
        file = first.directory / "cli.toml"
        file.write_text(f'name = "cli"\ncommand = ["faulty"]\nmemory_mb = 16\nenv.N = "{self.restarts}"\n')
        for command in [
            "deploy cli.toml --wait",
            "invoke cli -d hello",
            "invoke cli -d hello --async",
            "versions cli",
            "calls cli",
            "instances",
            "decisions",
            "usage",
            "nodes",
            "cluster status",
            "cluster backup cli.backup",
            "cluster backup --verify cli.backup",
            "delete cli --force",
        ]:
            self.muster(self.old, command)
        (first.directory / "cli.backup").unlink()

    def see_old_release_refused(self, node: Node) -> None:
        incarnation = node.host()["incarnation"]
        node.stop()
        logged = node.log.stat().st_size
        # It binds its port before it reads its store, so its exit would reset the connections of clients.
        with self.load.paused():
            self.start(node, self.old)
            check(node.wait() != 0, f"{RELEASE} ran at a version that it does not know")
        reason = node.log.read_bytes()[logged:].decode()
        check("docs/operations/upgrade.md" in reason, f"{RELEASE} does not say why it cannot start: {reason}")
        self.start(node, self.new)
        node.await_ready(incarnation + 1)
        self.restarts += 1

    def serve_without_quorum(self) -> None:
        self.await_instances("resilient")
        instances = self.nodes[0].get("/v1/instances?function=resilient")
        host = next(instance["node"] for instance in instances if instance["phase"] == "ready")
        survivor = self.nodes[host - 1]
        for node in self.nodes:
            if node is not survivor:
                node.kill()
        until(lambda: survivor.request("GET", "/function/echo").status == 503, "other functions are refused")
        for _ in range(20):
            survivor.call("GET", "/function/resilient")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--old", type=Path, help="the binaries of the previous release; by default they are built from git")
    parser.add_argument("--new", type=Path, help="the binaries to upgrade to; by default the workspace is built")
    parser.add_argument("--port-base", type=int, default=18600)
    arguments = parser.parse_args()
    old = (arguments.old or build(RELEASE)).resolve()
    if arguments.new is None:
        subprocess.run(["cargo", "build", "--workspace"], cwd=ROOT, check=True)
    new = (arguments.new or TARGET / "debug").resolve()
    directory = Path(tempfile.mkdtemp(prefix="muster-upgrade-"))
    upgrade = Upgrade(directory, old, new, arguments.port_base)
    try:
        upgrade.run()
    except (Failure, OSError, http.client.HTTPException, subprocess.TimeoutExpired) as error:
        print(f"FAILED: {error}\n{upgrade.load.summary()}\nThe logs are in {directory}", file=sys.stderr)
        return 1
    finally:
        for node in upgrade.nodes:
            node.kill()
    upgrade.say(f"passed: {upgrade.restarts} restarts, equal digests in {upgrade.comparisons} comparisons")
    print(upgrade.load.summary())
    shutil.rmtree(directory)
    return 0


if __name__ == "__main__":
    sys.exit(main())
