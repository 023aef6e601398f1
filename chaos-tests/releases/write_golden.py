#!/usr/bin/env python3
"""Runs a release, and keeps what it wrote in chaos-tests/tests/golden/COMMIT, for the tests in releases.rs.

    data.tar.zst  the node's data directory after SIGKILL, and the cluster's keys
    NAME.backup   a backup
    NAME.json     the time of that backup, API keys, and the release's responses at that time: to root, and in `seen_by` to others

The node's clock is set to fixed dates. The files of a release are written once and never changed.
"""

import argparse
import json
import shutil
import ssl
import struct
import subprocess
import tarfile
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from pathlib import Path
from typing import Any

from authority import Authority
from nodes import ROOT, Node, build, check, package, until
from versions_8_to_10 import Tenant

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
VOLATILE = {"instances", "last_used_at", "retry_at", "used", "in_effect", "utilization", "in_flight", "blocked"}
SMALL = {"memory_mb": 16, "cpu_millis": 20, "usage_durability": "replicated"}
BRIEF = {"keep_alive_ms": 1000, "window_ms": 500}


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
        self.versions: dict[str, list[Any]] = {}
        self.last_node_id = 1
        # The paths to record with the keys of other accounts than root.
        self.readers: dict[str, list[str]] = {}
        (directory / "peer.secret").write_text("0123456789abcdef" * 4)

    def start_at(self, date: str, env: dict[str, str] | None = None) -> None:
        if self.starts:
            self.node.stop()
        self.shift_s = datetime.fromisoformat(date).timestamp() - time.time()
        # The layout is that of chaos-tests/clock.
        Path(self.env["MUSTER_CLOCK_FILE"]).write_bytes(struct.pack("q", int(self.shift_s * 1e9)).ljust(2080, b"\0"))
        self.node.start(self.binaries, self.node.founding([self.node]) + self.settings, self.env | (env or {}))
        self.starts += 1
        self.node.await_ready(self.starts)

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
        function = self.node.call("PUT", f"/v1/functions/{name}", SMALL | spec, self.keys[by]).json()
        version = {"version": function["version"], "created_at": function["changed_at"], "spec": function["spec"]}
        self.versions.setdefault(name, []).insert(0, version)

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
        del self.versions["deleted"]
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

    def record(self, name: str, paths: list[str], facts: dict[str, Any] | None = None) -> None:
        """Writes a backup, and the responses for the same log index."""
        paths = ["/v1/functions", "/v1/accounts", "/v1/packages", "/v1/decisions", "/v1/usage?by=hour", *paths]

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
            bodies = {path: stable(response.json()) for path, response in responses.items()}
            for instance in bodies["/v1/instances?all=true"]:
                if instance["ended_at"] is None:
                    # A restore ends it.
                    del instance["ended_at"], instance["reason"]
                    instance.pop("sleeping", None)
                    instance["phase"] = "lost"
            # 36a0362 has no such path, so the versions come from its responses to the deployments.
            for function, versions in self.versions.items():
                bodies.setdefault(f"/v1/functions/{function}/versions", versions)
            golden = {"time_ms": int((time.time() + self.shift_s) * 1000), "last_node_id": self.last_node_id}
            text = json.dumps(golden | {"keys": self.keys, **(facts or {}), "responses": bodies, "seen_by": seen_by}, indent=1)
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

        def anonymous(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
            entry.uname, entry.gname, entry.uid, entry.gid, entry.mtime = "", "", 0, 0, 0
            # Reserved space, and the working directories of instances.
            return None if entry.name in ("data/spare", "data/instances") else entry

        with tarfile.open(self.out / "data.tar", "w") as archive:
            archive.add(node.data, "data", filter=anonymous)
            for pattern in ["peer.secret", "peer-*.key", "secrets.key"]:
                for file in node.directory.glob(pattern):
                    archive.add(file, file.name, filter=anonymous)
        subprocess.run(["zstd", "-19", "--quiet", "--rm", self.out / "data.tar"], check=True)


def stable(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: stable(field) for name, field in value.items() if name not in VOLATILE}
    return [stable(item) for item in value] if isinstance(value, list) else value


def write_36a0362(release: Release) -> None:
    """One backup for each cluster version, because each has its own snapshot format."""
    release.start_at(DATES[0], {"MUSTER_CLAIM_VERSIONS": "1..1"})
    release.add_accounts()
    release.add_functions()
    release.record("version-1", [])

    release.start_at(DATES[1], {"MUSTER_CLAIM_VERSIONS": "1..2"})
    until(lambda: release.node.get("/v1/cluster")["version"] == 2, "the version is 2")
    release.add_packages()
    release.record("version-2", [])

    release.start_at(DATES[2])
    until(lambda: release.node.get("/v1/cluster")["version"] == 3, "the version is 3")
    release.add_and_remove_node()
    release.upload("unused")
    release.add_idle_history()
    release.deploy("echo", {"command": ["faulty"], "payer": "callers"})
    release.invoke("echo", "alice", "bob", "bob")
    release.await_rollups()
    release.record("version-3", [])
    release.keep_data()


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
    paths += [f"/v1/functions/{name}/versions" for name in release.versions]
    paths += [f"/v1/statements/{name}?period={month}" for name in ["alice", "bob"] for month in ["2026-01", "2026-05"]]
    paths += [f"/v1/invocations/{invocation}" for invocation in [*waiting[::100], large, *ended]]
    return paths, {"waiting": waiting, "large": large}


def write_d51ae4f(release: Release) -> None:
    release.record("version-1", *add_all_of_d51ae4f(release))
    release.keep_data()


def add_all_of_fa31001e(release: Release) -> tuple[list[str], dict[str, Any]]:
    paths, facts = add_all_of_d51ae4f(release)
    release.node.call("PUT", "/v1/services/db", {"address": "127.0.0.1:1", "accounts": ["alice"]})
    spec: dict[str, Any] = {"command": ["faulty"], "serve_without_quorum": True, "startup_probe": False}
    release.deploy("hosted", spec | {"services": ["db"], "disk_mb": 5, "body_max_bytes": 7})
    return [*paths, "/v1/services"], facts


def write_fa31001e(release: Release) -> None:
    release.record("version-4", *add_all_of_fa31001e(release))
    release.keep_data()


def add_versions_5_to_7(release: Release, name: str, authority: Authority) -> tuple[list[str], str]:
    """Uses `name` for all that it adds, and leaves an instance asleep. Returns paths to record, and a delayed invocation."""
    node, call, alice, function = release.node, release.node.call, release.keys["alice"], f"/v1/functions/{name}"
    call("PUT", f"/v1/plans/{name}", {"model": "instance_time", "currency": "EUR", "prices": {"gib_second": "2", "sleep_gib_second": "0.5"}})
    release.keys[name] = call("POST", "/v1/sessions", key=release.keys["bob"]).json()["token"]
    call("PUT", f"/v1/secrets/{name}", b"Bearer token")
    webhook = {"url": f"{authority.url}/usage", "interval_ms": 3_600_000, "header_secrets": {"Authorization": name}}
    call("PUT", "/v1/usage/webhook", webhook)

    spec: dict[str, Any] = {"command": ["faulty"], "anonymous_in_flight": 3, "anonymous_requests_per_second": 4}
    release.deploy(name, spec | {"reuse_connections": "never", "affinity": {"cookie": "user"}, "scaling": BRIEF})
    release.deploy(name, spec | {"reuse_connections": "always", "scaling": {"sleep_after_ms": "adaptive"}})
    release.deploy(name, spec)
    spec |= {"reuse_connections": "auto", "affinity": {"header": "x-user"}, "events": [{"source": f"/{name}"}]}
    release.deploy(name, spec | {"scaling": {"max": 1, "sleep_after_ms": 1000, "keep_alive_ms": 15_000, "window_ms": 500}})
    background = {"retry": {"attempts": 2}, "max_age_ms": 21_600_000, "on_failure": "echo"}
    live = {"primary": 1, "public": True, "cors": {"origins": ["https://app.example"]}, "cors_max_age_s": 5, "background": background}
    settings = {"1": {"description": "published"}, "2": {}, "3": {}, "live": live, "$LATEST": {"annotations": {"a": "b"}}}
    aliases = {"live": {"weights": {"1": 100}}, "newest": {"weights": {"4": 100}}}
    edit = {"aliases": aliases, "settings": settings | {"newest": {"follows_current": True}}}
    call("PATCH", f"{function}/settings", {"if_revision": node.get(f"{function}/settings")["revision"], **edit}, alice)
    call("DELETE", f"{function}/versions/3")
    delayed = call("POST", f"/async-function/{name}:live", name.encode(), alice, Muster_Delay="1h").headers["Muster-Invocation-Id"]

    issued, limited = f"{name}.example", f"limited.{name}.example"
    routes = [{"host": issued}, {"host": limited}]
    release.deploy(f"{name}-source", {"command": ["faulty"], "sends_events_to": name, "routes": routes}, by="carol")

    def has_advice() -> object:
        domains = {domain["host"]: domain for domain in node.get("/v1/domains")}
        check(str(domains[issued]["next_order_at"]).startswith("2026-08-01"), str(domains))
        return domains[limited]["problem"]

    until(has_advice, "the authority has named a time for each host")

    def is_asleep() -> bool:
        return [instance.get("sleeping") for instance in node.get("/v1/instances")] == [True]

    # Events with one key are accepted as a chain.
    events = [{"specversion": "1.0", "id": str(n), "source": f"/{name}", "type": "order", "partitionkey": "a"} for n in range(3)]
    call("POST", "/events", events, alice, Content_Type="application/cloudevents-batch+json")
    until(lambda: len(node.get(f"/v1/invocations?function={name}&state=succeeded")) == len(events), "the events have run")
    until(is_asleep, "the instance sleeps")
    check(call("GET", f"/function/{name}", key=alice).headers["Muster-Wake"], "the request has woken no instance")
    until(lambda: not is_asleep(), "the instance is awake")
    until(is_asleep, "the instance sleeps again")
    paths = [f"{function}/{part}" for part in ["settings", "aliases", "versions"]]
    return [*paths, f"/v1/invocations?function={name}", "/v1/accounts/bob/sessions"], delayed


def write_3cc5843(release: Release) -> None:
    """The store has what cluster versions 5 to 7 add twice: in its snapshot, and in the log entries after it."""
    node = release.node
    paths, facts = add_all_of_fa31001e(release)
    authority = Authority(node.directory)
    node.tls = ssl.create_default_context(cafile=node.directory / "own.pem")
    release.settings += [
        'http.tls = { certificate_file = "own.pem", key_file = "key.pem" }',
        f'acme = {{ directory = "{authority.url}/directory", ca_file = "own.pem", listen = "127.0.0.1:{release.port_base}" }}',
        "callbacks.allow_private = true",
    ]
    release.start_at("2026-06-15T12:10:00+00:00")
    early, facts["in-snapshot"] = add_versions_5_to_7(release, "in-snapshot", authority)
    release.await_snapshot()
    check(node.get("/v1/instances"), "the sleeping instance has stopped too early")
    release.await_idle()

    release.settings.remove("raft.snapshot_after_entries = 100")
    release.start_at("2026-06-15T12:20:00+00:00")
    applied = node.get("/v1/cluster")["digest"]["index"]
    late, facts["in-log"] = add_versions_5_to_7(release, "in-log", authority)
    release.record("asleep", [*early, *late])
    check(node.get("/v1/instances"), "the sleeping instance has stopped too early")
    release.await_idle()
    release.record("version-7", [*paths, *early, *late], facts)
    check(node.metric("muster_raft_snapshot_index") <= applied, "a snapshot has replaced the log entries")
    release.keep_data()


def write_75e0889(release: Release) -> None:
    """The store has what cluster versions 8 to 10 add twice: in its snapshot, and in the log entries after it."""
    node = release.node
    paths, facts = add_all_of_fa31001e(release)
    release.readers = {"reader": ["/v1/functions"], "giver": ["/v1/decisions"], "taker": ["/v1/decisions"]}
    for name in release.readers:
        node.call("POST", "/v1/accounts", {"name": name, "role": "user"})
    release.readers["auditor"] = ["/v1/decisions", "/v1/instances?all=true"]
    for name in release.readers:
        release.keys[name] = node.call("POST", f"/v1/accounts/{name}/keys").json()["key"]
    early, late = Tenant(release, "in-snapshot"), Tenant(release, "in-log")
    early.add_all()
    release.await_snapshot()

    release.settings.remove("raft.snapshot_after_entries = 100")
    release.start_at("2026-06-15T12:20:00+00:00")
    applied = node.get("/v1/cluster")["digest"]["index"]
    late.add_all()
    for tenant in (early, late):
        paths += tenant.paths
        facts[tenant.name] = tenant.facts
        release.readers[tenant.name] = ["/v1/secrets", f"/v1/decisions?function={tenant.name}-crashes"]
    release.record("version-10", [*paths, "/v1/plan-changes", "/v1/grants", "/v1/months/2026-05"], facts)
    check(node.metric("muster_raft_snapshot_index") <= applied, "a snapshot has replaced the log entries")
    release.keep_data()


def main() -> None:
    writers = {"36a0362": write_36a0362, "d51ae4f": write_d51ae4f, "fa31001e": write_fa31001e, "3cc5843": write_3cc5843}
    writers["75e0889"] = write_75e0889
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("commit", choices=writers)
    parser.add_argument("--binaries", type=Path, help="a debug build of the commit; by default it is built")
    parser.add_argument("--clock", type=Path, help="libmuster_clock.so; by default the one beside the binaries")
    parser.add_argument("--port-base", type=int, default=18600)
    arguments = parser.parse_args()
    out = ROOT / "chaos-tests/tests/golden" / arguments.commit
    if out.exists():
        parser.error(f"{out} exists, and golden files are never rewritten")
    binaries = (arguments.binaries or build(arguments.commit)).resolve()
    clock = (arguments.clock or binaries / "libmuster_clock.so").resolve(strict=True)
    # It stays after a failure, for its logs.
    directory = Path(tempfile.mkdtemp(prefix="muster-golden-"))
    (directory / "out").mkdir()
    release = Release(binaries, clock, directory, arguments.port_base, directory / "out")
    try:
        writers[arguments.commit](release)
    finally:
        release.node.kill()
    shutil.copytree(release.out, out)
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
