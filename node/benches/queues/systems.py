"""Muster, Dramatiq and Celery behind one interface, each with the job of `handler.py`."""

import abc
import fcntl
import os
import re
import shutil
import subprocess
import time
from pathlib import Path

from support.muster import Muster, binary
from support.scope import Scope, wait_for

from . import worker

HANDLER = Path(__file__).with_name("handler.py")
# A line of the handler's log.
LINE_BYTES = 42
BODY_BYTES = 200
DRAIN_SECS = 600
# The application of each library. Both acknowledge a job after it has run.
LIBRARIES = {
    "dramatiq": """
import dramatiq
from dramatiq.brokers.redis import RedisBroker
dramatiq.set_broker(RedisBroker(url="{url}"))
send = dramatiq.actor(handle).send
""",
    "celery": """
import celery
app = celery.Celery(broker="{url}")
send = app.task(handle, acks_late=True).delay
""",
}


def wait_until_idle(cluster: Muster) -> None:
    """Waits until the leader has committed the success of every job."""
    leader = cluster.api(cluster.leader())

    def is_idle() -> bool:
        metrics = leader.call("GET", "/metrics")[2]
        return len(re.findall(rb"(?m)^muster_calls_(?:waiting|running|dead) 0$", metrics)) == 3

    wait_for("all jobs have succeeded", is_idle, every=0.005)
    leader.close()


def body() -> str:
    return f"{time.monotonic_ns()} ".ljust(BODY_BYTES, "x")


class Queue(abc.ABC):
    def __init__(self, log: Path) -> None:
        self.log = log
        log.touch()

    @abc.abstractmethod
    def send(self) -> None:
        """Returns once the job is durable."""

    def wait(self, count: int) -> None:
        wait_for(f"{count} jobs have run", lambda: self.log.stat().st_size >= count * LINE_BYTES, DRAIN_SECS, 0.01)

    def drain(self, count: int) -> float:
        """Builds a backlog while the workers are blocked, and returns how many of its jobs they then finish per second."""
        with self.log.open("w") as gate:
            fcntl.flock(gate, fcntl.LOCK_EX)
            for _ in range(count):
                self.send()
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
        self.headers = {"Ordering-Key": "k"} if is_ordered else {}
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
        status, _, response = self.nodes[0].call("POST", "/async-function/job", body(), self.headers)
        if status != 202:
            raise RuntimeError(f"a job was refused with {status}: {response!r}")

    def wait(self, count: int) -> None:
        """Also waits until the results are committed."""
        super().wait(count)
        # They may have been idle for longer than the nodes allow.
        for node in self.nodes:
            node.close()
        wait_until_idle(self.cluster)


class RedisQueue(Queue):
    def __init__(self, scope: Scope, library: str) -> None:
        super().__init__(scope.dir / f"{library}.jobs")
        self.enqueue = worker.start(scope, library, LIBRARIES[library], HANDLER, JOB_LOG=str(self.log))["send"]

    def send(self) -> None:
        self.enqueue(body())
