"""The ways in which clients can connect to a cluster. Comparisons measure all of them, and keep each system's best."""

import os
from collections.abc import Callable, Mapping
from functools import partial
from statistics import median
from typing import Any

from . import report
from .etcd import Etcd
from .load import closed_loop
from .muster import Muster, binary

Measurement = dict[str, Any]
# For the description of each layout, a function that measures it once.
Layouts = Mapping[str, Callable[[], Measurement]]


def of_muster(muster: Muster, clients: int, seconds: int) -> Layouts:
    """Each client has its own connection."""
    run = partial(closed_loop, binary("load"), "muster", muster, clients, seconds, muster.dir / "root.key")
    return {"the leader": partial(run, only_leader=True)} | ({"all nodes": run} if clients > 1 else {})


def of_etcd(etcd: Etcd, clients: int, seconds: int, size: int | None = None) -> Layouts:
    """etcd's own client has one connection to each endpoint, so these are the connections of one program and of four."""
    run = partial(closed_loop, binary("load"), "etcd", etcd, clients, seconds, size=size)
    return {
        f"{where}, {count} connection{'s' * (count > 1)}": partial(run, only_leader=nodes == 1, channels=count)
        for where, nodes in (("the leader", 1), ("all nodes", len(etcd.ids)))
        for count in (nodes, 4 * nodes)
        if count <= clients
    }


def best_rounds(systems: Mapping[str, Layouts], count: int) -> dict[str, list[Measurement]]:
    """Alternates between all layouts. Returns each system's rounds in the one with the highest median rate."""
    rounds: dict[str, dict[str, list[Measurement]]] = {name: {} for name in systems}
    for number in range(1, count + 1):
        for name, layouts in systems.items():
            for layout, measure in layouts.items():
                measured = measure() | {"layout": layout, "load_average": os.getloadavg()[0]}
                rounds[name].setdefault(layout, []).append(measured)
                report.say(f"round {number}, {name}, {layout}: {measured['per_second']}/s")
    return {
        name: max(by_layout.values(), key=lambda series: median(each["per_second"] for each in series))
        for name, by_layout in rounds.items()
    }
