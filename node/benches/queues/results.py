"""Jobs of the Python template's handler, timed from the first send to the last kept result. Every result is checked."""

import abc
import importlib
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from support import packages
from support.muster import ROOT, Muster
from support.scope import Scope, wait_for

from . import worker
from .systems import BODY_BYTES, wait_until_idle

SENDERS = 8
RESULT_SECS = 120
# They keep Dramatiq busy for about a second.
WAKING_JOBS = 1_000
HANDLER = ROOT / "client/cli/templates/python/handler.py"
# The results have a database of their own, so that one command counts them.
DRAMATIQ = """
import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend
backend = RedisBackend(url="{url}/1")
broker = RedisBroker(url="{url}/0")
broker.add_middleware(Results(backend=backend))
dramatiq.set_broker(broker)
job = dramatiq.actor(lambda event: handle(event, None), actor_name="job", store_results=True)
"""


class Jobs(abc.ABC):
    @abc.abstractmethod
    def send(self, payload: str) -> Any:
        """Returns the job once it is durable."""

    @abc.abstractmethod
    def wait(self, jobs: Sequence[Any]) -> None:
        """Returns once all results are kept."""

    @abc.abstractmethod
    def result(self, job: Any) -> object:
        """Reads a result that is kept."""

    def from_senders(self, count: int) -> tuple[float, Callable[[], None]]:
        """Threads send single jobs. Returns the jobs per second, and the check, which reads the results and is not timed."""
        sent = payloads(count)
        began = time.monotonic()
        with ThreadPoolExecutor(SENDERS) as senders:
            jobs = list(senders.map(self.send, sent))
        self.wait(jobs)
        per_second = count / (time.monotonic() - began)
        return per_second, lambda: check(sent, [self.result(job) for job in jobs])


class MusterJobs(Jobs):
    def __init__(self, cluster: Muster, function: str) -> None:
        packages.install()
        self.cluster = cluster
        urls = [f"http://{address}" for address in cluster.http.values()]
        client = importlib.import_module("muster_client").Client(urls, cluster.key)
        self.function = cluster.scope.enter_context(client).function(function)

    def send(self, payload: str) -> Any:
        return self.function.submit(payload)

    def wait(self, jobs: Sequence[Any]) -> None:
        # Polling would take CPU time from the jobs, so it only covers the last few.
        jobs[-1].result(timeout=RESULT_SECS)
        wait_until_idle(self.cluster)

    def result(self, job: Any) -> object:
        return job.result(timeout=0)

    def through_map(self, count: int) -> float:
        """Jobs per second, until the caller has the last result."""
        sent = payloads(count)
        began = time.monotonic()
        results = list(self.function.map(sent, jobs=True))
        per_second = count / (time.monotonic() - began)
        check(sent, results)
        return per_second


class DramatiqJobs(Jobs):
    def __init__(self, scope: Scope) -> None:
        application = worker.start(scope, "dramatiq", DRAMATIQ, HANDLER)
        self.actor = application["job"]
        self.backend = application["backend"]

    def send(self, payload: str) -> Any:
        return self.actor.send(payload)

    def wait(self, jobs: Sequence[Any]) -> None:
        wait_for("all results are kept", lambda: self.backend.client.dbsize() >= len(jobs), RESULT_SECS, 0.005)

    def result(self, job: Any) -> object:
        return job.get_result(backend=self.backend)

    def per_second(self, count: int) -> float:
        # Idle workers poll only once a second, which would slow down a short round.
        self.from_senders(WAKING_JOBS)
        self.backend.client.flushdb()
        per_second, check_results = self.from_senders(count)
        check_results()
        self.backend.client.flushdb()
        return per_second


def payloads(count: int) -> list[str]:
    return [f"{number} ".ljust(BODY_BYTES, "x") for number in range(count)]


def check(sent: Sequence[str], results: Sequence[object]) -> None:
    for payload, result in zip(sent, results, strict=True):
        if result != f"Hello, {payload}!\n":
            raise RuntimeError(f"the job with the payload {payload!r} returned {result!r}")
