"""The release binaries, and a Muster cluster on this machine."""

import json
import os
import select
import signal
import subprocess
import sys
from pathlib import Path

from .scope import STOP_SECS, stop, wait_for
from .web import Failure, Http, answers

ROOT = Path(__file__).resolve().parents[3]
# `muster dev` puts a node's port for other nodes this far above its port for clients.
PEER_PORTS = 1000
# What the programs are made of.
SOURCES = ["Cargo.lock", "Cargo.toml", "client", "deploy/local", "deploy/muster", "node", "runtime"]
PACKAGES = ["muster", "faulty", "muster-bench", "alpha"]
# The programs that a benchmark's cluster, its functions and its load need.
PROGRAMS = ["muster", "muster-node", "muster-adapter", "faulty", "fill", "load"]


def binary(name):
    """A release binary: from MUSTER_BIN_DIR, or from `target/release`, where it is built if it is missing or old."""
    given = os.environ.get("MUSTER_BIN_DIR")
    path = Path(given or target() / "release") / name
    if not given and not is_built(path):
        build()
    if not path.is_file():
        raise FileNotFoundError(f"{path} is missing")
    return path


def build_shipped():
    """Builds all of `PROGRAMS` as a release does, and returns their directory."""
    command = [ROOT / "deploy/build.sh", os.uname().machine, *(f"--package={package}" for package in PACKAGES)]
    return Path(subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.strip())


def build():
    """Builds all of `PROGRAMS` without LTO and PGO, which is quicker, and returns their directory."""
    cargo("build", "--release", *(f"--package={package}" for package in PACKAGES))
    return target() / "release"


def bench_binary(name):
    """A helper program of this folder: from MUSTER_BIN_DIR, or built by cargo, which names its path."""
    if name in PROGRAMS or os.environ.get("MUSTER_BIN_DIR"):
        return binary(name)
    arguments = ["--package=muster-bench", "--bench", name, "--no-run", "--message-format=json-render-diagnostics"]
    for line in cargo("bench", *arguments).splitlines():
        message = json.loads(line)
        if message.get("executable") and message["target"]["name"] == name:
            return Path(message["executable"])
    raise RuntimeError(f"cargo did not name the program it built for {name}")


def programs_with(node, folder):
    """A new folder in `folder` with links to the programs of this build, and to the given node."""
    programs = {name: binary(name) for name in PROGRAMS} | {"muster-node": node}
    folder = folder / "programs"
    folder.mkdir()
    for name, path in programs.items():
        (folder / name).symlink_to(path.resolve())
    return str(folder)


def cargo(*words):
    """Runs cargo in the repository, with its progress on stderr, and returns its output."""
    print(f"cargo {' '.join(words)}; a first build takes 10 to 25 minutes", file=sys.stderr, flush=True)
    return subprocess.run(["cargo", *words], cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout


def target():
    return ROOT / os.environ.get("CARGO_TARGET_DIR", "target")


def is_built(program):
    """Whether a program is there and newer than all sources."""
    if not program.is_file():
        return False
    sources = [ROOT / name for name in SOURCES]
    files = [file for source in sources for file in (source.rglob("*.rs") if source.is_dir() else [source])]
    return all(file.stat().st_mtime < program.stat().st_mtime for file in files)


class Muster:
    """A cluster of `muster dev`. `extra` is TOML with settings for all nodes."""

    def __init__(self, scope, nodes=3, engine="process", extra="", name="muster"):
        self.scope, self.engine, self.extra, self.name = scope, engine, extra, name
        self.ids = list(range(1, nodes + 1))
        self.dir = scope.dir / name
        self.port_base = scope.port_base([above + n for above in (0, PEER_PORTS) for n in self.ids])
        self.http = {n: f"127.0.0.1:{self.port_base + n}" for n in self.ids}
        self.peer = {n: f"127.0.0.1:{self.port_base + PEER_PORTS + n}" for n in self.ids}
        self.command = [binary("muster"), "dev", "--dir", self.dir]
        self.foreground = self.starting = self.key = None

    def start(self):
        """Starts every node and waits until all are ready. `muster dev` runs until the cluster or the benchmark ends."""
        config = self.scope.dir / f"{self.name}.toml"
        # The images of benchmarks are local, and their names would mean a public registry.
        config.write_text("engine.pull_images = false\n" + self.extra)
        options = ["--empty", "--nodes", len(self.ids), "--engine", self.engine, "--port-base", self.port_base, "--config", config]
        # It writes this file when all nodes are ready.
        ready = self.dir / "env"
        ready.unlink(missing_ok=True)
        self.foreground = self.scope.start(self.name, [*self.command, *options], death_signal=signal.SIGTERM)
        wait_for("the cluster is ready", lambda: self._check(self.foreground, self.name) and ready.is_file(), 120)
        self.key = (self.dir / "root.key").read_text().strip()
        wait_for("every node has joined", self._all_joined)
        return self

    def stop(self):
        stop(self.foreground)

    def pid(self, n):
        return int((self.dir / f"node{n}.pid").read_text())

    def start_node(self, n):
        """Returns at once, so that the caller can measure how long the start takes."""
        self.starting = self.scope.start(f"{self.name}-restart", [*self.command, "restart", n])

    def wait_ready(self, n, secs=120, every=0.01):
        """Waits for the node that was started last."""
        ready = lambda: self._check(self.starting, f"{self.name}-restart") and answers(self.http[n], "/readyz")
        wait_for(f"node {n} is ready", ready, secs, every)

    def kill_node(self, n):
        self._end_node(n, signal.SIGKILL)

    def stop_node(self, n):
        self._end_node(n, signal.SIGTERM)

    def _end_node(self, n, number):
        """Sends the signal directly, so that the caller knows its time, and waits until the node has ended."""
        node = os.pidfd_open(self.pid(n))
        signal.pidfd_send_signal(node, number)
        ended, _, _ = select.select([node], [], [], STOP_SECS)
        os.close(node)
        if not ended:
            raise TimeoutError(f"node {n} has not ended")

    def _check(self, process, log):
        if process.poll():
            raise RuntimeError(f"`muster dev` failed:\n{self.scope.log_tail(log, 40)}")
        return True

    def api(self, n, timeout=30.0):
        return Http(self.http[n], self.key, timeout)

    def leader(self):
        """The leader's id, as a node sees it that is asked to prove it."""

        def ask():
            for n in self.ids:
                web = self.api(n, timeout=3.0)
                try:
                    return web.json("GET", "/v1/cluster")["leader"]
                except (*Failure, RuntimeError):
                    continue
                finally:
                    web.close()
            return None

        return wait_for("there is a leader", ask)

    def caught_up(self, n):
        """Whether node `n` has about all that the leader has."""
        try:
            seen = self.api(self.leader(), 3.0).json("GET", "/v1/cluster")["nodes"]
        except (*Failure, RuntimeError):
            return False
        applied = {node["id"]: node["applied"] or 0 for node in seen}
        return applied[n] > 0 and applied[n] + 50 >= max(applied.values())

    def deploy(self, name, spec):
        return self.api(1).json("PUT", f"/v1/functions/{name}", spec)

    def instances(self, function):
        """The function's live instances."""
        found = self.api(1).json("GET", f"/v1/instances?function={function}")
        return [i for i in found if i["phase"] in ("placed", "starting", "ready", "draining")]

    def _all_joined(self):
        try:
            nodes = self.api(1).json("GET", "/v1/cluster")["nodes"]
        except (*Failure, RuntimeError):
            return False
        return [node["condition"] for node in nodes] == ["ready"] * len(self.ids)
