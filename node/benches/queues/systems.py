"""Muster, Dramatiq and Celery behind one interface, each with the job of `handler.py`."""

import abc
import asyncio
import fcntl
import os
import re
import runpy
import shutil
import subprocess
import sys
import time
from pathlib import Path

from support.muster import Muster, binary
from support.scope import Scope, is_free, wait_for

HANDLER = Path(__file__).with_name("handler.py")
# A line of the handler's log.
LINE_BYTES = 42
BODY_BYTES = 200
CONNECTIONS = 96
DRAIN_SECS = 1800
PACKAGES = ["dramatiq[redis]==1.18.0", "celery[redis]==5.5.3", "hiredis"]
# For each library, its application and the arguments of its worker. Both acknowledge a job after it has run.
LIBRARIES = {
    "dramatiq": (
        """
import dramatiq, handler
from dramatiq.brokers.redis import RedisBroker
dramatiq.set_broker(RedisBroker(url="{url}"))
send = dramatiq.actor(handler.handle).send
""",
        ["tasks"],
    ),
    "celery": (
        """
import celery, handler
app = celery.Celery(broker="{url}")
send = app.task(handler.handle, acks_late=True).delay
""",
        ["--app", "tasks", "worker"],
    ),
}


def body() -> str:
    return f"{time.monotonic_ns()} ".ljust(BODY_BYTES, "x")


class Queue(abc.ABC):
    def __init__(self, log: Path) -> None:
        self.log = log
        log.touch()

    @abc.abstractmethod
    def send(self) -> None:
        """Returns once the job is durable."""

    def fill(self, count: int) -> None:
        for _ in range(count):
            self.send()

    def wait(self, count: int) -> None:
        wait_for(f"{count} jobs have run", lambda: self.log.stat().st_size >= count * LINE_BYTES, DRAIN_SECS, 0.01)

    def drain(self, count: int) -> float:
        """Builds a backlog while the workers are blocked, and returns how many of its jobs they then finish per second."""
        with self.log.open("w") as gate:
            fcntl.flock(gate, fcntl.LOCK_EX)
            self.fill(count)
            began = time.monotonic()
        self.wait(count)
        seconds = time.monotonic() - began
        self.waits_ms(count)
        return count / seconds

    def trickle(self, count: int, pause_secs: float) -> list[float]:
        """Sends single jobs, and returns the time from sending each to its start."""
        os.truncate(self.log, 0)
        for _ in range(count):
            self.send()
            time.sleep(pause_secs)
        self.wait(count)
        return self.waits_ms(count)

    def waits_ms(self, count: int) -> list[float]:
        """Fails unless each job has run once."""
        runs = [line.split() for line in self.log.read_text().splitlines()]
        if not len(runs) == len({sent for sent, _ in runs}) == count:
            raise RuntimeError(f"the {len(runs)} runs in {self.log} are not one for each of {count} jobs")
        return [(int(started) - int(sent)) / 1e6 for sent, started in runs]


class MusterQueue(Queue):
    """The Python template on a new cluster of three nodes, which take turns in accepting jobs."""

    def __init__(self, scope: Scope, is_ordered: bool = False) -> None:
        super().__init__(scope.dir / "muster.jobs")
        self.cluster = Muster(scope).start()
        self.headers = f"Authorization: Bearer {self.cluster.key}\r\n" + ("Ordering-Key: k\r\n" if is_ordered else "")
        self.nodes = [self.cluster.api(node) for node in self.cluster.ids]
        env = {**os.environ, "MUSTER_URL": f"http://{self.cluster.http[1]}", "MUSTER_KEY": str(self.cluster.key)}
        subprocess.check_output([binary("muster"), "new", "job", "--lang", "python"], cwd=scope.dir)
        shutil.copy(HANDLER, scope.dir / "job")
        with (scope.dir / "job/function.toml").open("a") as settings:
            # The first jobs are blocked until the whole backlog is sent.
            settings.write(f'timeout_ms = 600000\nenv.JOB_LOG = "{self.log}"\n')
        subprocess.check_output([binary("muster"), "up", scope.dir / "job"], env=env)

    def send(self) -> None:
        self.nodes.append(self.nodes.pop(0))
        self.nodes[0].json("POST", "/async-function/job", body())

    def fill(self, count: int) -> None:
        jobs = iter(range(count))
        head = f"POST /async-function/job HTTP/1.1\r\nHost: localhost\r\n{self.headers}Content-Length: {BODY_BYTES}\r\n\r\n"

        async def client(address: str) -> None:
            reader, writer = await asyncio.open_connection(*address.split(":"))
            for _ in jobs:
                writer.write((head + body()).encode())
                response = await reader.readuntil(b"\r\n\r\n")
                length = re.search(rb"(?i)content-length: (\d+)", response)
                response += await reader.readexactly(int(length[1]) if length else 0)
                if not response.startswith(b"HTTP/1.1 202"):
                    raise RuntimeError(f"a job was refused: {response!r}")
            writer.close()

        async def clients() -> None:
            await asyncio.gather(*map(client, [*self.cluster.http.values()] * (CONNECTIONS // len(self.nodes))))

        asyncio.run(clients())

    def wait(self, count: int) -> None:
        """Also waits until the results are committed."""
        super().wait(count)
        # They may have been idle for longer than the nodes allow.
        for node in self.nodes:
            node.close()

        def is_empty() -> bool:
            metrics = self.nodes[0].call("GET", "/metrics")[2]
            return len(re.findall(rb"(?m)^muster_calls_(?:waiting|running|dead) 0$", metrics)) == 3

        wait_for("all jobs have succeeded", is_empty, every=0.005)


class RedisQueue(Queue):
    """A library's worker with its default concurrency, on one Redis server that syncs each write."""

    def __init__(self, scope: Scope, library: str) -> None:
        super().__init__(scope.dir / f"{library}.jobs")
        packages, directory, port = scope.dir / "packages", scope.dir / library, scope.port()
        if not packages.exists():
            subprocess.run([sys.executable, "-m", "pip", "install", "--quiet", "--target", packages, *PACKAGES], check=True)
            shutil.copy(HANDLER, packages)
            sys.path.insert(0, str(packages))
        directory.mkdir()
        durable = ["--dir", directory, "--save", "", "--appendonly", "yes", "--appendfsync", "always"]
        scope.start(f"{library}-redis", ["redis-server", "--bind", "127.0.0.1", "--port", port, *durable])
        wait_for("Redis listens", lambda: not is_free(port))
        application, arguments = LIBRARIES[library]
        (directory / "tasks.py").write_text(application.format(url=f"redis://127.0.0.1:{port}"))
        env = {**os.environ, "PYTHONPATH": packages, "JOB_LOG": self.log}
        scope.start(library, [sys.executable, "-m", library, *arguments], cwd=directory, env=env)
        self.enqueue = runpy.run_path(str(directory / "tasks.py"))["send"]

    def send(self) -> None:
        self.enqueue(body())
