"""Runs a release, and keeps what it wrote for the tests in releases.rs. record.py calls it.

    data.tar.zst      the node's data directory after SIGKILL, and the cluster's keys
    version-N.backup  a backup at its cluster version
    version-N.json    the time of that backup, API keys, and the release's responses at that time: to root, and in `seen_by` to others

The node's clock is set to fixed dates. The files of a release are written once and never changed.
"""

import json
import struct
import subprocess
import tarfile
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from nodes import Node, check, package, until
from version_19 import Studio
from versions_8_to_10 import Tenant
from versions_11_to_18 import Team

# The store holds what the cluster versions up to this one add.
COVERED_VERSION = 19
# Usage of the first date is rolled up by month at the last one, and usage of the second by day.
DATES = ["2026-01-15T12:00:00+00:00", "2026-05-20T12:00:00+00:00", "2026-06-15T12:00:00+00:00"]
SETTINGS = [
    "ledger.hours_for_days = 2",
    "ledger.days_for_months = 1",
    "raft.snapshot_after_entries = 100",
    "raft.keep_entries = 10",
    "capacity.memory_mb = 4096",
    "capacity.cpu_millis = 8000",
]
# More than a queue holds uncompressed.
WAITING = 600
# What changes by itself, or describes running instances.
VOLATILE = {"instances", "last_used_at", "retry_at", "used", "in_effect", "utilization", "in_flight", "blocked", "problem"}
SMALL = {"memory_mb": 16, "cpu_millis": 20, "usage_durability": "replicated"}
BRIEF = {"keep_alive_ms": 1000, "window_ms": 500}


def pack(node: Node, file: Path) -> None:
    """Writes a node's data directory and the cluster's keys as `file`, with `.zst` appended."""

    def anonymous(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
        entry.uname, entry.gname, entry.uid, entry.gid, entry.mtime = "", "", 0, 0, 0
        # Reserved space, and the working directories of instances.
        return None if entry.name in ("data/spare", "data/instances") else entry

    with tarfile.open(file, "w") as archive:
        archive.add(node.data, "data", filter=anonymous)
        for pattern in ["peer.secret", "peer-*.key", "secrets.key"]:
            for key in node.directory.glob(pattern):
                archive.add(key, key.name, filter=anonymous)
    subprocess.run(["zstd", "-19", "--quiet", "--rm", file], check=True)


class Release:
    """A cluster of one node, and what was stored in it."""

    def __init__(self, binaries: Path, clock: Path, directory: Path, port_base: int, out: Path) -> None:
        self.binaries, self.out, self.port_base = binaries, out, port_base
        self.node = Node(directory, 1, port_base)
        self.env = {"LD_PRELOAD": str(clock), "MUSTER_CLOCK_FILE": str(directory / "clock")}
        self.shift_s = 0.0
        self.starts = 0
        self.settings = list(SETTINGS)
        self.keys: dict[str, str] = {}
        self.last_node_id = 1
        # The paths to record with the keys of other accounts than root.
        self.readers: dict[str, list[str]] = {}
        (directory / "peer.secret").write_text("0123456789abcdef" * 4)

    def start_at(self, date: str) -> None:
        if self.starts:
            self.node.stop()
        self.shift_s = datetime.fromisoformat(date).timestamp() - time.time()
        # The layout is that of chaos-tests/clock.
        Path(self.env["MUSTER_CLOCK_FILE"]).write_bytes(struct.pack("q", int(self.shift_s * 1e9)).ljust(2080, b"\0"))
        self.node.start(self.binaries, self.node.founding([self.node]) + self.settings, self.env)
        self.starts += 1
        self.node.await_ready(self.starts)
        self.confirm_date()

    def skip(self, seconds: int) -> None:
        """Advances the clock of the running node."""
        self.shift_s += seconds
        # The node has mapped the file, so it must not be truncated.
        with Path(self.env["MUSTER_CLOCK_FILE"]).open("r+b") as file:
            file.write(struct.pack("q", int(self.shift_s * 1e9)))
        self.confirm_date()

    def confirm_date(self) -> None:
        """By itself, the cluster's clock skips only a downtime of up to five days."""
        self.node.call("POST", f"/v1/cluster/resume?date={datetime.fromtimestamp(time.time() + self.shift_s, UTC).date()}")

    def add_accounts(self) -> None:
        call = self.node.call
        self.keys["root"] = self.node.root_key
        for name, role in [("alice", "user"), ("bob", "user"), ("carol", "admin"), ("gone", "user")]:
            call("POST", "/v1/accounts", {"name": name, "role": role})
            self.keys[name] = call("POST", f"/v1/accounts/{name}/keys").json()["key"]
        self.keys["expired"] = call("POST", "/v1/accounts/bob/keys", {"expires_in_ms": 1000}).json()["key"]
        revoked = call("POST", "/v1/accounts/bob/keys").json()
        call("DELETE", f"/v1/accounts/bob/keys/{revoked['id']}")
        self.keys["revoked"] = revoked["key"]
        call("PUT", "/v1/accounts/alice/grants/*", {"actions": ["invoke", "manage"]})
        for account, pattern in [("bob", "echo"), ("bob", "pack*"), ("gone", "echo")]:
            call("PUT", f"/v1/accounts/{account}/grants/{pattern}", {"actions": ["invoke"]})

    def deploy(self, name: str, spec: dict[str, Any], by: str = "alice") -> None:
        self.node.call("PUT", f"/v1/functions/{name}", SMALL | spec, self.keys[by])

    def upload(self, comment: str) -> str:
        """Uploads a package whose program `serve` runs `faulty`, and returns its digest."""
        digest, content = package({"serve": f"#!/bin/sh\n# {comment}\nexec faulty\n"})
        self.node.call("PUT", f"/v1/packages/{digest}", content, self.keys["alice"])
        return digest

    def invoke(self, function: str, *accounts: str) -> None:
        for account in accounts:
            self.node.call("POST", f"/function/{function}", b"hello", self.keys[account])

    def await_idle(self, function: str = "") -> None:
        query = f"?function={function}" if function else ""
        until(lambda: not self.node.get(f"/v1/instances{query}"), "the instances have stopped")

    def add_functions(self) -> None:
        self.deploy("echo", {"command": ["faulty"], "scaling": BRIEF, "payer": "callers"})
        self.invoke("echo", "alice", "bob", "gone")
        self.await_idle()
        self.node.call("DELETE", "/v1/accounts/gone")
        scaling = {"min": 0, "max": 7, "step": 3, "target_utilization": 0.5, "window_ms": 9000, "keep_alive_ms": 8000}
        spec = {"port": 81, "readiness_path": "/up", "concurrency": 5, "timeout_ms": 4000, "startup_timeout_ms": 6000}
        spec |= {"queue": {"max_waiting": 11}, "usage_durability": "acknowledged", "idempotent": True}
        self.deploy("image", {"image": "local/app:1", "env": {"A": "b"}, "scaling": scaling, **spec}, by="carol")
        self.deploy("deleted", {"command": ["faulty"], "scaling": BRIEF})
        self.invoke("deleted", "alice")
        self.node.call("DELETE", "/v1/functions/deleted?force=true")
        self.deploy("broken", {"command": ["faulty"], "env": {"MODE": "crash"}, "timeout_ms": 1000})
        check(self.node.request("GET", "/function/broken").status >= 500, "`broken` has started")
        self.await_idle()

    def add_packages(self) -> None:
        # The first version runs, the second never does.
        for version in range(1, 5):
            self.deploy("packaged", {"command": ["serve"], "package": self.upload(str(version)), "scaling": BRIEF})
            if version in (1, 4):
                self.invoke("packaged", "bob")
                self.await_idle("packaged")
        self.deploy("archive", {"image": "local/app:2", "package": self.upload("image")}, by="carol")

    def add_and_remove_node(self) -> None:
        token = self.node.call("POST", "/v1/cluster/tokens").json()
        guest = Node(self.node.directory, token["node_id"], self.port_base)
        join = [f'join.addresses = ["{self.node.peer}"]', *SETTINGS]
        try:
            guest.start(self.binaries, join, self.env | {"MUSTER_JOIN_TOKEN": token["token"]})
            guest.await_ready()
            self.node.call("DELETE", f"/v1/cluster/nodes/{guest.number}")
            guest.wait()
        finally:
            guest.kill()
        self.last_node_id = self.node.call("POST", "/v1/cluster/tokens").json()["node_id"]

    def add_idle_history(self) -> None:
        self.deploy("adaptive", {"command": ["faulty"], "scaling": {"keep_alive_ms": "adaptive"}})
        for _ in range(4):
            self.invoke("adaptive", "alice")
            time.sleep(8)  # the idle time to record

    def await_rollups(self) -> None:
        def periods() -> set[str]:
            return {row["period"] for row in self.node.get("/v1/usage?by=hour")}

        until(lambda: periods() == {"hour", "day", "month"}, "usage is rolled up")

    def await_snapshot(self) -> None:
        applied = self.node.get("/v1/cluster")["digest"]["index"]

        def has_snapshot() -> object:
            self.node.call("PUT", "/v1/accounts/bob/grants/echo", {"actions": ["invoke"]})
            return self.node.metric("muster_raft_snapshot_index") >= applied

        until(has_snapshot, "a snapshot has all entries so far")

    def record(self, name: str, paths: list[str], facts: dict[str, Any]) -> None:
        """Writes a backup, and the responses for the same log index."""
        paths = [*paths, *(f"/v1/functions/{function['name']}/versions" for function in self.node.get("/v1/functions"))]
        paths = ["/v1/functions", "/v1/accounts", "/v1/packages", "/v1/decisions", "/v1/usage?by=hour", *paths]
        # Reading one adds an audit record, so it cannot follow the backup.
        secrets = {path: self.node.get(path) for path in paths if path.endswith("/webhook-secret")}
        paths = [path for path in paths if path not in secrets]

        def attempt() -> bool:
            backup = self.node.call("GET", "/v1/cluster/backup")
            # The first frame of a backup is JSON.
            metadata, _ = json.JSONDecoder().raw_decode(backup.body[14:].decode("latin-1"))
            seen_by = {
                reader: {path: stable(self.node.call("GET", path, key=self.keys[reader]).json()) for path in own}
                for reader, own in self.readers.items()
            }
            responses = {path: self.node.call("GET", path) for path in [*paths, "/v1/instances?all=true"]}
            if any(int(r.headers["Muster-Applied"]) != metadata["index"] for r in responses.values()):
                return False
            bodies = secrets | {path: stable(response.json()) for path, response in responses.items()}
            for instance in bodies["/v1/instances?all=true"]:
                if instance["ended_at"] is None:
                    # A restore ends it.
                    del instance["ended_at"], instance["reason"]
                    instance.pop("sleeping", None)
                    instance["phase"] = "lost"
            for path, body in bodies.items():
                if path.startswith("/v1/volumes/"):
                    # After a restore, no host has its files.
                    body.pop("node", None)
            golden = {"time_ms": int((time.time() + self.shift_s) * 1000), "last_node_id": self.last_node_id}
            text = json.dumps(golden | {"keys": self.keys, **facts, "responses": bodies, "seen_by": seen_by}, indent=1)
            check(str(self.node.directory) not in text, "a response contains a path of this host")
            (self.out / f"{name}.json").write_text(text + "\n")
            (self.out / f"{name}.backup").write_bytes(backup.body)
            return True

        until(attempt, "the cluster is quiet")

    def keep_data(self) -> None:
        node = self.node
        snapshot, applied = node.metric("muster_raft_snapshot_index"), node.get("/v1/cluster")["digest"]["index"]
        check(0 < snapshot < applied, f"the store needs a snapshot ({snapshot}) and later entries ({applied})")
        node.kill()
        pack(node, self.out / "data.tar")


def stable(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: stable(field) for name, field in value.items() if name not in VOLATILE}
    return [stable(item) for item in value] if isinstance(value, list) else value


def add_all_of_d51ae4f(release: Release) -> tuple[list[str], dict[str, Any]]:
    """Returns the paths and the facts to record."""
    node, call = release.node, release.node.call
    # Otherwise the store reserves 64 MiB.
    release.settings.append("disk.keep_free_mb = 1")
    release.start_at(DATES[0])
    release.add_accounts()
    alice = release.keys["alice"]
    call(
        "PUT", "/v1/plans/team", {"model": "per_invocation", "currency": "EUR", "prices": {"million_invocations": "9"}}
    )
    call("PUT", "/v1/accounts/bob/plan", {"plan": "team"})
    call("PUT", "/v1/accounts/bob/limits", {"functions": 5, "requests_per_second": 100})
    call("POST", "/v1/statements/bob/corrections", {"amount": "-1.50", "reason": "an outage"})
    for role in ["operator", "developer", "invoker", "billing", "auditor"]:
        call("POST", "/v1/accounts", {"name": role, "role": role})
    call("POST", "/v1/accounts/alice/keys", {"name": "signs", "signing": True})
    release.add_functions()

    release.start_at(DATES[1])
    release.invoke("echo", "bob")
    release.await_idle()

    release.start_at(DATES[2])
    release.add_and_remove_node()
    release.add_packages()
    call("PUT", "/v1/functions/packaged/aliases/live", {"weights": {"1": 100}})
    release.add_idle_history()
    # Its instance would stay for minutes.
    until(lambda: node.get("/v1/functions/adaptive")["instances"]["ready"], "`adaptive` is ready")
    call("PUT", "/v1/nodes/1/drain")
    release.await_idle()
    call("DELETE", "/v1/nodes/1/drain")

    call("PUT", "/v1/secrets/password", b"sesame", alice)
    spec: dict[str, Any] = {"command": ["faulty"], "env": {"MODE": "reach"}, "scaling": BRIEF}
    spec |= {"secrets": ["password"], "calls": ["echo"], "labels": {"team": "a"}, "annotations": {"note": "b"}}
    spec |= {"cors": {"origins": ["https://app.example"]}, "rate": {"requests_per_second": 50}}
    spec |= {"webhook": {"scheme": "github", "secret": "password"}, "on_failure": "echo"}
    spec |= {"events": [{"source": "/shop", "type": "order.*"}]}
    release.deploy("secretive", spec)
    release.deploy("shop", {"command": ["faulty"], "routes": [{"host": "shop.example", "path": "/api"}]}, by="carol")
    schedules = [{"name": "yearly", "cron": "0 0 1 1 *", "time_zone": "Europe/Berlin", "body": {"kind": "report"}}]
    release.deploy("scheduled", {"command": ["faulty"], "scaling": BRIEF, "schedules": schedules})
    call("POST", "/v1/functions/scheduled/schedules/yearly/run")

    # The first attempts fail, and the second ones are due in an hour, for a version that works.
    retry = {"attempts": 3, "min_wait_ms": 3_600_000, "max_wait_ms": 3_600_000}
    later = {"command": ["faulty"], "concurrency": 32, "scaling": BRIEF | {"max": 1}, "retry": retry}
    release.deploy("later", later | {"env": {"MODE": "nonsense"}})

    def accept(path: str, body: bytes) -> str:
        return str(call("POST", f"/async-function/{path}", body, alice).headers["Muster-Invocation-Id"])

    with ThreadPoolExecutor(16) as pool:
        waiting = list(pool.map(lambda number: accept("later", str(number).encode()), range(WAITING)))
    large = accept("later", b"x" * 10_000)
    ended = [accept("echo", b"succeeds"), accept("echo?status=400", b"is refused")]
    retrying = "/v1/invocations?function=later&state=retrying&limit=1000"
    until(lambda: len(node.get(retrying)) == WAITING + 1, "each invocation has failed once")
    release.deploy("later", later)
    release.await_idle()
    release.await_rollups()

    paths = ["/v1/plans", "/v1/audit", "/v1/accounts/bob/limits", "/v1/accounts/alice/webhook-secret"]
    paths += ["/v1/functions/packaged/aliases", "/v1/functions/scheduled/schedules"]
    paths += [f"/v1/statements/{name}?period={month}" for name in ["alice", "bob"] for month in ["2026-01", "2026-05"]]
    paths += [f"/v1/invocations/{invocation}" for invocation in [*waiting[::100], large, *ended]]
    return paths, {"waiting": waiting, "large": large}


def add_all_of_fa31001e(release: Release) -> tuple[list[str], dict[str, Any]]:
    paths, facts = add_all_of_d51ae4f(release)
    release.node.call("PUT", "/v1/services/db", {"address": "127.0.0.1:1", "accounts": ["alice"]})
    spec: dict[str, Any] = {"command": ["faulty"], "serve_without_quorum": True, "startup_probe": False}
    release.deploy("hosted", spec | {"services": ["db"], "disk_mb": 5, "body_max_bytes": 7})
    return [*paths, "/v1/services"], facts


def write(release: Release) -> None:
    """The store has what the cluster versions from 8 on add twice: in its snapshot, and in the log entries after it."""
    node = release.node
    release.settings.append("callbacks.allow_private = true")
    # Links need a provider. Nothing listens on the port below those of the nodes.
    issuer = f"http://127.0.0.1:{release.port_base}"
    release.settings.append(f'oidc = [{{ issuer = "{issuer}", client_id = "muster", rules = [{{ account_claim = "name" }}] }}]')
    paths, facts = add_all_of_fa31001e(release)
    version = node.get("/v1/cluster")["version"]
    check(version == COVERED_VERSION, f"the release has cluster version {version}, but the writer covers {COVERED_VERSION}")
    facts["software"] = node.host()["version"]
    release.readers = {"reader": ["/v1/functions"], "giver": ["/v1/decisions"], "taker": ["/v1/decisions"]}
    for name in release.readers:
        node.call("POST", "/v1/accounts", {"name": name, "role": "user"})
    release.readers["auditor"] = ["/v1/decisions", "/v1/instances?all=true"]
    for name in release.readers:
        release.keys[name] = node.call("POST", f"/v1/accounts/{name}/keys").json()["key"]
    places = ["in-snapshot", "in-log"]
    early, late = ([Studio(release, f"studio-{place}"), Team(release, f"team-{place}"), Tenant(release, place)] for place in places)
    for tenant in early:
        tenant.add_all()
    release.await_snapshot()

    release.settings.remove("raft.snapshot_after_entries = 100")
    release.start_at("2026-06-15T12:20:00+00:00")
    applied = node.get("/v1/cluster")["digest"]["index"]
    for tenant in late:
        tenant.add_all()
    for tenant in early + late:
        paths += tenant.paths
        facts[tenant.name] = tenant.facts
    until(lambda: all(volume["state"] == "closed" for volume in node.get("/v1/volumes")), "the volumes are closed")
    release.record(f"version-{version}", [*paths, "/v1/plan-changes", "/v1/grants", "/v1/months/2026-05", "/v1/links"], facts)
    check(node.metric("muster_raft_snapshot_index") <= applied, "a snapshot has replaced the log entries")
    release.keep_data()
