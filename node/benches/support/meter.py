"""The CPU time that a cluster and its clients use for each operation."""

import contextlib
import os
from collections.abc import Iterable, Iterator
from pathlib import Path

from .load import cpu_secs
from .muster import Muster

MEASURES = {
    "nodes_cpu_us": "CPU µs of all nodes",
    "with_instances_cpu_us": "CPU µs of the nodes and their instances",
    "client_cpu_us": "CPU µs of the client",
}


class Meter:
    """Counts from its creation. The client is this process, with the programs that it runs to their end."""

    def __init__(self, muster: Muster) -> None:
        self.nodes = [muster.pid(node) for node in muster.ids]
        self.before = cpu_by_process(self.nodes)
        self.client_before = client_cpu_secs()

    def per(self, operations: float) -> dict[str, float]:
        client = client_cpu_secs() - self.client_before
        used = {pid: secs - self.before.get(pid, 0) for pid, secs in cpu_by_process(self.nodes).items()}
        totals = {
            "nodes_cpu_us": sum(used[pid] for pid in self.nodes),
            "with_instances_cpu_us": sum(used.values()),
            "client_cpu_us": client,
        }
        return {name: secs * 1e6 / operations for name, secs in totals.items()}


def client_cpu_secs() -> float:
    times = os.times()
    return times.user + times.system + times.children_user + times.children_system


def cpu_by_process(roots: Iterable[int]) -> dict[int, float]:
    """Of these processes and their descendants, except those that exit meanwhile."""
    found = {}
    for pid in roots:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            found[pid] = cpu_secs([pid])
            found |= cpu_by_process(children(pid))
    return found


def children(pid: int) -> Iterator[int]:
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            yield from map(int, (thread / "children").read_text().split())
