#!/usr/bin/env python3
"""Measures what idle hosts cost, how much they slow down writes, and how fast a failure among them is detected.

One cluster with the default settings grows through the given sizes. Costs are slopes from its five voters. Writes come from one
client at the leader. At the end, a learner and then the leader are killed.
"""

import argparse
import json
import os
import signal
import subprocess
import time
from typing import Any

from costs import SETTLE_SECONDS, cpu_seconds
from support import report
from support.muster import Muster, binary
from support.scope import Scope, kill, wait_for
from support.web import Failure
from writes import ACCOUNTS

VOTERS = 5
JOINING_MAX = 10
# How many of the hosts that are not ready get their logs printed.
EXPLAINED_MAX = 3


class Cluster:
    """The voters of `muster dev`, and learners that join them."""

    def __init__(self, scope: Scope) -> None:
        self.scope = scope
        self.voters = Muster(scope, nodes=VOTERS).start()
        self.learners: dict[int, subprocess.Popen[bytes]] = {}
        self.http: dict[int, str] = dict(self.voters.http)
        for number in range(ACCOUNTS):
            self.voters.api(1).json("POST", "/v1/accounts", {"name": f"bench-{number}"})

    def grow(self, hosts: int) -> None:
        while len(self.http) < hosts:
            try:
                for _ in range(min(JOINING_MAX, hosts - len(self.http))):
                    self.join()
                wait_for("all hosts are ready", self.is_ready, every=0.2)
            except (*Failure, RuntimeError) as error:
                raise RuntimeError(f"stuck at {len(self.http)} hosts: {error}\n{self.explain()}") from error

    def is_ready(self) -> bool:
        for node, process in self.learners.items():
            if process.poll() is not None:
                log = self.scope.log_tail(f"learner{node}", 5)
                raise RuntimeError(f"host {node} has exited with code {process.returncode}:\n{log}")
        return len(self.hosts("ready")) == len(self.http)

    def explain(self) -> str:
        """Which hosts are not ready, and what the cluster and their logs say about them."""
        lines = [f"the load average is {os.getloadavg()[0]:.0f} on {os.cpu_count()} cores"]
        try:
            nodes = self.voters.api(1).json("GET", "/v1/nodes?consistency=local")
        except (*Failure, RuntimeError) as error:
            return f"{lines[0]}, and host 1 does not list the hosts: {error}"
        stuck = dict.fromkeys(self.http.keys() - {node["id"] for node in nodes}, "has not registered")
        stuck |= {n["id"]: f"is {n['condition']}: {n['reason']}" for n in nodes if n["condition"] != "ready"}
        lines += [f"host {node} {why}" for node, why in sorted(stuck.items())]
        for node in [node for node in stuck if node in self.learners][:EXPLAINED_MAX]:
            lines += [f"the log of host {node} ends with:", self.scope.log_tail(f"learner{node}", 5)]
        return "\n".join(lines)

    def join(self) -> None:
        token = self.voters.api(1).json("POST", "/v1/cluster/tokens", {})
        node = token["node_id"]
        self.http[node] = f"127.0.0.1:{self.scope.port()}"
        settings = {
            "data_dir": f"learner{node}",
            "http.listen": self.http[node],
            "peer.listen": f"127.0.0.1:{self.scope.port()}",
            "engine.kind": "process",
            "engine.trusted": True,
            "engine.pull_images": False,
            "join.addresses": list(self.voters.peer.values()),
        }
        config = self.scope.dir / f"learner{node}.toml"
        config.write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items()))
        environment = os.environ | {"MUSTER_JOIN_TOKEN": token["token"]}
        command = [binary("muster-node"), "--config", config]
        self.learners[node] = self.scope.start(f"learner{node}", command, env=environment)
        self.scope.callback(kill, self.learners[node])

    def hosts(self, condition: str, via: int = 1) -> dict[int, str]:
        """The hosts in a condition, and since when they are in it. It needs no quorum, which starting hosts can starve."""
        nodes = self.voters.api(via).json("GET", "/v1/nodes?consistency=local")
        return {node["id"]: node["changed_at"] for node in nodes if node["condition"] == condition}

    def idle_cores(self, seconds: int) -> dict[str, float]:
        pids = {node: self.voters.pid(node) for node in self.voters.ids}
        pids |= {node: process.pid for node, process in self.learners.items()}
        leader = self.voters.leader()
        before, began = {node: cpu_seconds(pid) for node, pid in pids.items()}, time.monotonic()
        time.sleep(seconds)
        cores = {node: (cpu_seconds(pid) - before[node]) / (time.monotonic() - began) for node, pid in pids.items()}
        return {"idle_cores": sum(cores.values()), "leader_idle_cores": cores[leader]}

    def write(self, node: int, seconds: int) -> Any:
        """The figures of one client that writes in a closed loop."""
        command = [binary("load"), "--system=muster", "--connections=1", f"--seconds={seconds}"]
        command += [f"--targets={self.http[node]}", f"--key-file={self.voters.dir / 'root.key'}"]
        measured = json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)
        if measured["errors"]:
            raise RuntimeError(f"writes failed: {measured['error']}")
        return measured

    def seconds_until_down(self, node: int, via: int) -> float:
        began = time.monotonic()
        os.kill(self.learners[node].pid if node in self.learners else self.voters.pid(node), signal.SIGKILL)
        wait_for(f"node {node} is down", lambda: node in self.hosts("down", via), every=0.05)
        return time.monotonic() - began


def measure(cluster: Cluster, seconds: int) -> dict[str, float]:
    ready = cluster.hosts("ready")
    time.sleep(SETTLE_SECONDS)
    figures = cluster.idle_cores(seconds)
    writes = cluster.write(cluster.voters.leader(), seconds)
    return figures | {
        "write_p50_ms": writes["p50_us"] / 1000,
        "writes_per_second": writes["per_second"],
        "false_downs": len(ready.items() - cluster.hosts("ready").items()),
    }


def compare(small: dict[str, float], large: dict[str, float], added: int) -> dict[str, float]:
    return {
        "cores_per_host": (large["idle_cores"] - small["idle_cores"]) / added,
        "leader_cores_per_host": (large["leader_idle_cores"] - small["leader_idle_cores"]) / added,
        "write_p50_ratio": large["write_p50_ms"] / small["write_p50_ms"],
        "write_mean_ratio": small["writes_per_second"] / large["writes_per_second"],
    }


def fail(cluster: Cluster) -> dict[str, float]:
    leader, learner = cluster.voters.leader(), max(cluster.learners)
    via = leader % VOTERS + 1
    others = {host for host in cluster.hosts("ready").items() if host[0] not in (leader, learner)}
    figures = {
        "learner_down_seconds": cluster.seconds_until_down(learner, via),
        "leader_down_seconds": cluster.seconds_until_down(leader, via),
    }
    time.sleep(SETTLE_SECONDS)
    return figures | {"false_downs": len(others - cluster.hosts("ready", via).items())}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--hosts", default="60,200", help="the sizes of the cluster, each above 5")
    parser.add_argument("--seconds", type=int, default=5, help="duration of each measurement")
    arguments = parser.parse_args()
    sizes = sorted(int(hosts) for hosts in arguments.hosts.split(","))
    if sizes[0] <= VOTERS:
        parser.error(f"each of --hosts must be above {VOTERS}")
    run = report.Run("hosts", arguments)
    with Scope() as scope:
        cluster = Cluster(scope)
        small = measure(cluster, arguments.seconds)
        results = {str(VOTERS): small}
        for hosts in sizes:
            cluster.grow(hosts)
            large = measure(cluster, arguments.seconds)
            results[str(hosts)] = large | compare(small, large, hosts - VOTERS)
            report.say(f"{hosts} hosts: {results[str(hosts)]}")
        results["failures"] = fail(cluster)
        rows = [[size, name, f"{value:.4g}"] for size, figures in results.items() for name, value in figures.items()]
        report.table("The cost of hosts", ["hosts", "measure", "value"], rows)
        run.finish(scope, results)


if __name__ == "__main__":
    main()
