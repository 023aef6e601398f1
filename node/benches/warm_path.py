#!/usr/bin/env python3
"""Compares warm invocations with nginx and HAProxy, which are plain reverse proxies before the same function.

The function is one process on this machine. All proxies have two threads, keep connections open and log nothing. Muster also
authenticates with a key, checks a grant, limits the concurrency and records usage. Each round measures all paths in turn, and each
ratio is the median of the ratios within a round. Missing programs are installed from Debian's packages, which needs root.
"""

import argparse
import os
from pathlib import Path

from support import report
from support.load import cpu_secs, download, upload, wrk
from support.memory import forget_peak, peak, resident
from support.muster import Muster, binary
from support.proxies import install, start_haproxy, start_nginx
from support.scope import Scope, wait_for

FUNCTION = "warm"
WORKERS = 2
CONNECTIONS = (1, 32, 256)
CONFIG = "[gateway]\nbody_max_bytes = 4294967296"
NGINX, HAPROXY, LOCAL, REMOTE = "nginx", "HAProxy", "Muster", "another node"

# What is measured, and what is aimed at: the bound of Muster's ratio to the best of some other paths.
MEASURES = [
    ("requests/s, 32 connections", "per_second_32", (">=", 1.0, (NGINX, HAPROXY))),
    ("requests/s, 256 connections", "per_second_256", (">=", 1.0, (NGINX, HAPROXY))),
    ("CPU µs per request, 32 connections", "cpu_us_32", ("<=", 1.0, (NGINX,))),
    ("CPU µs per request, 256 connections", "cpu_us_256", ("<=", 1.0, (NGINX,))),
    ("p50 µs, 1 connection", "p50_us_1", ("<=", 1.0, (NGINX, HAPROXY))),
    ("p99 µs, 1 connection", "p99_us_1", ("<=", 1.0, (NGINX, HAPROXY))),
    ("download MiB/s", "download", (">=", 0.9, (NGINX,))),
    ("upload MiB/s", "upload", (">=", 0.9, (NGINX,))),
    ("memory MiB, 256 connections", "rss_mib_256", None),
    ("most memory MiB in a large download", "download_peak_mib", None),
    ("most memory MiB in a large upload", "upload_peak_mib", None),
]
# The p50 through another node, in relation to the instance's own node.
REMOTE_MAX = 1.8


class Route:
    """One way to the function: its URL, the key to send, and the processes that handle the requests."""

    def __init__(self, address, pids, path="/", key=None):
        self.url, self.pids, self.key = f"http://{address}{path}", pids, key

    def small(self, connections, seconds):
        """Many small requests."""
        before = cpu_secs(self.pids)
        measured = wrk(self.url, self.key, connections, seconds)
        used = cpu_secs(self.pids) - before
        return {
            f"per_second_{connections}": measured["per_second"],
            f"cpu_us_{connections}": round(used * 1e6 / max(1, measured["requests"]), 1),
            f"p50_us_{connections}": measured["p50_us"],
            f"p99_us_{connections}": measured["p99_us"],
            f"rss_mib_{connections}": sum(resident(pid)[0] for pid in self.pids),
        }

    def large(self, file):
        """One large answer, then one large request."""
        measured = {}
        for name, move in (
            ("download", lambda: download(self.url, self.key, file.stat().st_size)),
            ("upload", lambda: upload(self.url, self.key, file)),
        ):
            for pid in self.pids:
                forget_peak(pid)
            measured[name] = move()
            measured[f"{name}_peak_mib"] = sum(peak(pid) for pid in self.pids)
        return measured


class Results:
    """For each measure and route, one value of each round."""

    def __init__(self):
        self.values = {}

    def add(self, route, measured):
        for measure, value in measured.items():
            self.values.setdefault(measure, {}).setdefault(route, []).append(value)

    def median(self, measure, route):
        return report.median(self.values[measure][route])

    def ratio(self, measure, route, others, best=max):
        """The median of the ratios to the best of `others` in the same round."""
        of = self.values[measure]
        pairs = zip(of[route], *(of[other] for other in others))
        return report.median([ours / best(theirs) for ours, *theirs in pairs])

    def row(self, title, measure, aim):
        value = lambda route: f"{self.median(measure, route):,.0f}"
        ratio = lambda route, other: f"{self.ratio(measure, route, (other,)):.2f}"
        cells = [title, *map(value, (NGINX, HAPROXY, LOCAL, REMOTE))]
        cells += [ratio(LOCAL, NGINX), ratio(LOCAL, HAPROXY), ratio(REMOTE, LOCAL)]
        return [*cells, self.verdict(measure, LOCAL, *aim) if aim else ""]

    def verdict(self, measure, route, sign, bound, others):
        found = self.ratio(measure, route, others, max if sign == ">=" else min)
        met = found >= bound if sign == ">=" else found <= bound
        return f"{'met' if met else 'missed'}: {found:.2f}, aim {sign} {bound}"


def instance_port(node_pid):
    """The port of the node's only child process, from its environment."""
    children = Path(f"/proc/{node_pid}/task").glob("*/children")
    pids = [pid for each in children for pid in each.read_text().split()]
    for pid in pids:
        for setting in Path(f"/proc/{pid}/environ").read_bytes().split(b"\0"):
            if setting.startswith(b"PORT="):
                return int(setting[5:])
    return None


def start_muster(scope, durability):
    """A cluster with one instance. Returns the instance's port, and the routes through Muster."""
    muster = Muster(scope, extra=CONFIG).start()
    spec = {
        "command": [str(binary("faulty"))],
        "env": {"MODE": "hello"},
        "concurrency": 2 * max(CONNECTIONS),
        "timeout_ms": 600_000,
        "scaling": {"min": 1, "max": 1},
        "usage_durability": durability,
    }
    muster.deploy(FUNCTION, spec)
    admin = muster.api(1)
    admin.json("POST", "/v1/accounts", {"name": "caller"})
    admin.json("PUT", f"/v1/accounts/caller/grants/{FUNCTION}", {"actions": ["invoke"]})
    key = admin.json("POST", "/v1/accounts/caller/keys")["key"]
    ready = lambda: [i for i in muster.instances(FUNCTION) if i["phase"] == "ready"]
    host = wait_for("the instance is ready", ready)[0]["node"]
    upstream = wait_for("the instance has a port", lambda: instance_port(muster.pid(host)))
    # The other node is a follower, so that the leader's work is not measured.
    leader = muster.leader()
    remote = next(n for n in muster.ids if n not in (host, leader))
    pid = muster.pid
    path = f"/function/{FUNCTION}"
    return upstream, {
        LOCAL: Route(muster.http[host], [pid(host)], path, key),
        REMOTE: Route(muster.http[remote], [pid(host), pid(remote)], path, key),
    }


def in_turn(routes, number):
    """All routes, each round beginning with another one."""
    names = list(routes)
    first = number % len(names)
    return [(name, routes[name]) for name in names[first:] + names[:first]]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=5, help="duration of each measurement of small requests")
    parser.add_argument("--large-mib", type=int, default=1024, help="size of the large bodies")
    parser.add_argument("--quick", action="store_true", help="about a minute: 2 rounds of 2 s, bodies of 256 MiB")
    parser.add_argument("--durability", default="interval", choices=["interval", "acknowledged", "replicated"])
    parser.add_argument("--nginx-headers", action="store_true", help="nginx adds headers like Muster's; HAProxy still adds none")
    arguments = parser.parse_args()
    if arguments.quick:
        arguments.rounds, arguments.seconds, arguments.large_mib = 2, 2, 256
    install("nginx", "haproxy", "wrk", "curl")
    # Of the nodes; nginx and HAProxy have it in their configurations.
    os.environ["TOKIO_WORKER_THREADS"] = str(WORKERS)
    run, results = report.Run("warm_path", arguments), Results()
    with Scope() as scope:
        upstream, through_muster = start_muster(scope, arguments.durability)
        routes = {
            NGINX: Route(*start_nginx(scope, upstream, WORKERS, arguments.nginx_headers)),
            HAPROXY: Route(*start_haproxy(scope, upstream, WORKERS)),
            **through_muster,
        }
        file = scope.dir / "large"
        with open(file, "wb") as large:
            large.truncate(arguments.large_mib * 2**20)
        for route in routes.values():
            route.small(4, 1)
        for number in range(arguments.rounds):
            for connections in CONNECTIONS:
                for name, route in in_turn(routes, number):
                    results.add(name, route.small(connections, arguments.seconds))
            for name, route in in_turn(routes, number):
                results.add(name, route.large(file))
            report.say(f"round {number + 1} of {arguments.rounds} is complete")
        report.table(
            f"Warm invocations, medians of {arguments.rounds} rounds of {arguments.seconds} s, large bodies of {arguments.large_mib} MiB",
            ["", NGINX, HAPROXY, LOCAL, REMOTE, "Muster ÷ nginx", "Muster ÷ HAProxy", "another node ÷ Muster", "aim"],
            [results.row(*measure) for measure in MEASURES],
        )
        print(f"\np50 through another node: {results.verdict('p50_us_1', REMOTE, '<=', REMOTE_MAX, (LOCAL,))}")
        run.finish(scope, results.values)


if __name__ == "__main__":
    main()
