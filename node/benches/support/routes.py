"""The ways to one warm instance: through its own node, through another node, and through plain reverse proxies."""

import os
import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from .load import cpu_secs, download, upload, wrk
from .memory import forget_peak, peak, resident
from .muster import Muster
from .proxies import start_haproxy, start_nginx, start_nginx_pair
from .scope import Scope, wait_for
from .web import Http

NGINX, HAPROXY, LOCAL, REMOTE = "nginx", "HAProxy", "Muster", "another node"
# Threads or processes of each proxy: one for each core, as with `worker_processes auto`.
WORKERS = len(os.sched_getaffinity(0))
WARM = {"concurrency": 512, "timeout_ms": 600_000, "scaling": {"min": 1, "max": 1}}
# These concern one hop, and nginx always names itself.
UNCOMPARED = {"connection", "muster-keep-alive", "server"}

Figures = dict[str, float]


@dataclass(frozen=True)
class Route:
    address: str
    # The processes between the client and the instance.
    pids: list[int]
    path: str
    key: str | None

    @property
    def url(self) -> str:
        return f"http://{self.address}{self.path}"

    def response_headers(self) -> set[str]:
        """Their names. It also rules out a redirect, which wrk would count as a success."""
        client = Http(self.address, self.key)
        status, headers, body = client.call("GET", self.path)
        client.close()
        if status != 200:
            raise RuntimeError(f"{self.url} returned {status}: {body[:200]!r}")
        return {name.lower() for name in headers} - UNCOMPARED

    def small(self, connections: int, seconds: int, body_bytes: int = 0) -> Figures:
        """Many GETs, or POSTs if they have a body."""
        before = cpu_secs(self.pids)
        measured: Figures = wrk(self.url, self.key, connections, seconds, body_bytes)
        return measured | {
            "cpu_us": round((cpu_secs(self.pids) - before) * 1e6 / measured["requests"], 1),
            "rss_mib": sum(resident(pid)[0] for pid in self.pids),
        }

    def large(self, file: Path) -> Figures:
        """One response and one request of the size of the file."""
        for pid in self.pids:
            forget_peak(pid)
        return {
            "download": download(self.url, self.key, file.stat().st_size),
            "upload": upload(self.url, self.key, file),
            "peak_mib": sum(peak(pid) for pid in self.pids),
        }


class WarmFunction:
    """A function with one ready instance. Unless it is public, its caller has a key and a grant."""

    def __init__(self, muster: Muster, name: str, spec: Mapping[str, object]) -> None:
        self.muster, self.name, self.path = muster, name, f"/function/{name}"
        muster.deploy(name, {**WARM, **spec})
        self.key = None if spec.get("public") else self._create_caller()
        ready = wait_for(f"{name} is ready", lambda: [i for i in muster.instances(name) if i["phase"] == "ready"])
        self.instance, self.host = ready[0]["id"], ready[0]["node"]

    def through_muster(self) -> dict[str, Route]:
        muster, host = self.muster, self.host
        # The other node is a follower, so that the leader's work is not measured.
        other = min(set(muster.ids) - {host, muster.leader()})
        return {
            LOCAL: Route(muster.http[host], [muster.pid(host)], self.path, self.key),
            REMOTE: Route(muster.http[other], [muster.pid(host), muster.pid(other)], self.path, self.key),
        }

    def all_routes(self, scope: Scope) -> dict[str, Route]:
        """Starts the proxies."""
        routes = self.through_muster()
        host, port = self.address().split(":")
        for name, start in ((NGINX, start_nginx), (HAPROXY, start_haproxy)):
            address, pids = start(scope, port, WORKERS, host=host, account=self.name if self.key else None)
            routes[name] = Route(address, pids, self.path, self.key)
        return comparable(routes)

    def with_two_hops(self, scope: Scope) -> dict[str, Route]:
        """Starts two nginx, one behind the other."""
        address, pids = start_nginx_pair(scope, self.address(), WORKERS, self.name)
        return comparable(self.through_muster() | {NGINX: Route(address, pids, self.path, self.key)})

    def address(self) -> str:
        """Where the instance listens, which the API does not tell."""
        return str(wait_for("the node has logged the address", self._logged_address))

    def _create_caller(self) -> str:
        admin, account = self.muster.api(1), f"/v1/accounts/{self.name}"
        admin.json("POST", "/v1/accounts", {"name": self.name})
        admin.json("PUT", f"{account}/grants/{self.name}", {"actions": ["invoke"]})
        return str(admin.json("POST", f"{account}/keys")["key"])

    def _logged_address(self) -> str | None:
        log = (self.muster.dir / f"node{self.host}.log").read_text()
        found = re.search(rf"serving.*{self.instance}.*addr\W+([\d.]+:\d+)", log)
        return found[1] if found else None


def comparable(routes: dict[str, Route]) -> dict[str, Route]:
    """Checks that all responses have the same headers."""
    for name, route in routes.items():
        if differing := route.response_headers() ^ routes[LOCAL].response_headers():
            raise RuntimeError(f"the responses of Muster and {name} differ in {sorted(differing)}")
    return routes
