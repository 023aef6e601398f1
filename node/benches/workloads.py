"""Everyday work with default settings. `everyday.py` measures it beside other systems, and `compare.py` beside another build."""

import abc
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from handlers import Project
from queues.results import DramatiqJobs, MusterJobs
from support import proxies
from support.etcd import Etcd
from support.load import closed_loop, wrk
from support.meter import Meter
from support.muster import Muster, binary
from support.routes import LOCAL, WORKERS, Figures, WarmFunction
from support.scope import Scope, wait_for
from support.web import Http
from writes import create_accounts

# Measures one round of the other system, in operations per second.
Peer = Callable[[], float]


@dataclass(frozen=True)
class Settings:
    engine: str
    # The length of a round of requests or writes, and of a round of jobs.
    seconds: int
    jobs: int


class Workload(abc.ABC):
    """It has a cluster of its own, with three nodes."""

    title: str
    peer: str

    def __init__(self, scope: Scope, settings: Settings) -> None:
        self.scope = scope
        self.settings = settings
        self.muster = Muster(scope, engine=settings.engine).start()
        self.prepare()

    @abc.abstractmethod
    def prepare(self) -> None:
        """Deploys what the work needs."""

    @abc.abstractmethod
    def measure(self) -> Figures:
        """One round of Muster: `per_second`, and the figures of a `Meter`."""

    @abc.abstractmethod
    def start_peer(self) -> Peer: ...


class Requests(Workload):
    connections = 32
    body: bytes
    # Of the node that has the first instance.
    url: str
    key: str | None

    def measure(self) -> Figures:
        self.check(self.url, self.key)
        meter = Meter(self.muster)
        measured = wrk(self.url, self.key, self.connections, self.settings.seconds)
        return {"per_second": measured["per_second"], "p99_us": measured["p99_us"], **meter.per(measured["requests"])}

    def peer_at(self, url: str) -> Peer:
        self.check(url, None)
        return lambda: float(wrk(url, None, self.connections, self.settings.seconds)["per_second"])

    def check(self, url: str, key: str | None) -> None:
        """wrk does not look at bodies, and counts a redirect as a success."""
        address, _, path = url.removeprefix("http://").partition("/")
        client = Http(address, key)
        status, _, body = client.call("GET", f"/{path}")
        client.close()
        if (status, body) != (200, self.body):
            raise RuntimeError(f"{url} returned {status}: {body[:200]!r}")


class Python(Requests):
    title = "Python template, 32 connections"
    peer = "uvicorn and nginx"
    body = b"Hello, world!\n"

    def prepare(self) -> None:
        self.project = Project(self.muster, self.scope.dir, "python")
        self.key = self.muster.key
        self.check(f"http://{self.muster.http[1]}/function/python", self.key)
        instance = wait_for("an instance runs", lambda: self.muster.instances("python"))[0]
        self.url = f"http://{self.muster.http[instance['node']]}/function/python"

    def start_peer(self) -> Peer:
        return self.peer_at(self.project.behind_nginx(self.scope))


class Get(Requests):
    title = "GET, 32 connections"
    peer = "nginx"
    body = b"Hello, world!"

    def prepare(self) -> None:
        self.function = WarmFunction(self.muster, "warm", proxies.nginx_function() | {"concurrency": 1000})
        self.url = self.function.through_muster()[LOCAL].url
        self.key = self.function.key

    def start_peer(self) -> Peer:
        host, port = self.function.address().split(":")
        address, _ = proxies.start_nginx(self.scope, port, WORKERS, adds_headers=False, host=host)
        return self.peer_at(f"http://{address}/")


class ManyConnections(Get):
    title = "GET, 1,000 connections"
    connections = 1000


class Senders(Workload):
    title = "Jobs from 8 senders"
    peer = "Dramatiq"

    def prepare(self) -> None:
        self.jobs = MusterJobs(self.muster, Project(self.muster, self.scope.dir, "python").name)

    def measure(self) -> Figures:
        meter = Meter(self.muster)
        per_second, check_results = self.jobs.from_senders(self.settings.jobs)
        figures = {"per_second": per_second, **meter.per(self.settings.jobs)}
        check_results()
        return figures

    def start_peer(self) -> Peer:
        return partial(DramatiqJobs(self.scope).per_second, self.settings.jobs)


class Map(Senders):
    title = "Jobs through `map`"

    def measure(self) -> Figures:
        meter = Meter(self.muster)
        return {"per_second": self.jobs.through_map(self.settings.jobs), **meter.per(self.settings.jobs)}


class Writes(Workload):
    title = "Writes, 1 client"
    peer = "etcd"

    def prepare(self) -> None:
        create_accounts(self.muster)

    def measure(self) -> Figures:
        meter = Meter(self.muster)
        measured = self.write("muster", self.muster, key_file=self.muster.dir / "root.key")
        return {"per_second": measured["per_second"], "p99_us": measured["p99_us"], **meter.per(measured["writes"])}

    def start_peer(self) -> Peer:
        etcd = Etcd(self.scope).start()
        self.peer = f"etcd {etcd.version()}"
        return lambda: self.write("etcd", etcd)["per_second"]

    def write(self, system: str, cluster: Muster | Etcd, **options: object) -> Figures:
        seconds = self.settings.seconds
        measured: Figures = closed_loop(binary("load"), system, cluster, 1, seconds, only_leader=True, warm_up_secs=0, **options)
        if measured["errors"]:
            raise RuntimeError(f"writes to {system} failed: {measured['error']}")
        return measured


WORKLOADS: dict[str, type[Workload]] = {
    "python": Python,
    "senders": Senders,
    "map": Map,
    "get": Get,
    "get1000": ManyConnections,
    "writes": Writes,
}
