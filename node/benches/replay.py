#!/usr/bin/env python3
"""Replays real arrivals on a live cluster, and compares waits and time awake with an ideal rule and with the simulator.

Each combination of a trace and settings takes 140 s. The functions only wait, so they need little CPU.
"""

import argparse
import csv
import heapq
import itertools
import json
import os
import statistics
import subprocess
import time
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import asdict, dataclass
from datetime import datetime
from pathlib import Path
from typing import NamedTuple

from pages import replay as page
from pages.benchmarks import Json
from support import report
from support.muster import ROOT, Muster, binary, cargo, target
from support.scope import Scope
from support.web import Failure

PAGE = ROOT / "docs/internals/scaling-policies.md"
# The traces have no durations. These factors make both need several instances.
MS_PER_TOKEN = {"code": 10, "conv": 2}
SCALING = {"sleep": {"sleep_after_ms": "adaptive", "keep_alive_ms": "adaptive"}, "default": {}}
# The default of `scaling.max`.
INSTANCES_MAX = 10
IDEAL_SLEEP_AFTER_MS = 2_000
# Time awake counts until the longest request has ended.
TAIL_MS = 10_000


class Request(NamedTuple):
    at_ms: int
    duration_ms: int


@dataclass(frozen=True)
class Function:
    load_ms: int
    concurrency: int
    entry_nodes: int


@dataclass
class IdealInstance:
    ready_ms: int
    awake_until_ms: int
    running: int = 0


def requests_of(trace: str, function: Function, seconds: int) -> list[Request]:
    """The first request only launches an instance, and its wait is not counted."""
    factor = 1 if function.concurrency == 1 else 4
    with (Path(__file__).parent / "traces" / f"{trace}.csv").open() as file:
        rows = [(int(row["at_ms"]), int(row["generated_tokens"])) for row in csv.DictReader(file)]
    return [Request(0, 300)] + [
        Request(function.load_ms + 1_000 + at_ms, factor * min(50 + tokens * MS_PER_TOKEN[trace], 2_500))
        for at_ms, tokens in rows
        if at_ms < seconds * 1_000
    ]


def figures(waits_ms: list[float], awake_ms: float, launches: int) -> Json:
    return {"wait_ms": statistics.mean(waits_ms[1:]), "awake_seconds": awake_ms / 1_000, "launches": launches}


def ideal(requests: list[Request], function: Function, startup_ms: int) -> Json:
    """One queue and no delays. A slot starts for each waiting request, and the oldest free instance serves."""
    instances: list[IdealInstance] = []
    queue: deque[Request] = deque()
    waits_ms: list[float] = []
    awake_ms = 0
    events = [(request.at_ms, "request", number) for number, request in enumerate(requests)]
    while events:
        now, kind, number = heapq.heappop(events)
        if kind == "request":
            queue.append(requests[number])
        elif kind == "end":
            instances[number].running -= 1
        for place, instance in enumerate(instances):
            while queue and instance.ready_ms <= now and instance.running < function.concurrency:
                at_ms, duration_ms = queue.popleft()
                waits_ms.append(now - at_ms)
                instance.running += 1
                heapq.heappush(events, (now + duration_ms, "end", place))
                paid_until_ms = max(now, instance.awake_until_ms)
                instance.awake_until_ms = max(paid_until_ms, now + duration_ms + IDEAL_SLEEP_AFTER_MS)
                awake_ms += instance.awake_until_ms - paid_until_ms
        starting_slots = sum(function.concurrency for instance in instances if instance.ready_ms > now)
        if len(queue) > starting_slots and len(instances) < INSTANCES_MAX:
            heapq.heappush(events, (now + startup_ms, "ready", len(instances)))
            instances.append(IdealInstance(now + startup_ms, now + startup_ms + IDEAL_SLEEP_AFTER_MS))
            awake_ms += startup_ms + IDEAL_SLEEP_AFTER_MS
    return figures(waits_ms, awake_ms, len(instances))


def simulator() -> Path:
    if given := os.environ.get("MUSTER_BIN_DIR"):
        return (Path(given) / "muster-scaling").resolve(strict=True)
    cargo("build", "--release", "--package=muster-scaling")
    return Path(target() / "release/muster-scaling")


def simulated(program: Path, requests: list[Request], function: Function, startup_ms: int, settings: str) -> Json:
    rows = [f"f,{at_ms},{duration_ms},128,{startup_ms},{function.concurrency}" for at_ms, duration_ms in requests]
    trace = "\n".join(["function,at_ms,duration_ms,memory_mb,startup_ms,concurrency", *rows])
    command = [str(program), "--nodes=3", "predict", "/dev/stdin", f"--end-ms={requests[-1].at_ms + TAIL_MS}"]
    command += ["--sleep"] if settings == "sleep" else []
    return figures(**json.loads(subprocess.check_output(command, input=trace, text=True)))


def live(muster: Muster, requests: list[Request], function: Function, settings: str) -> Json:
    """Sends each request at its time, whether or not earlier ones have ended."""
    name = f"replay-{function.load_ms}-{function.concurrency}-{function.entry_nodes}"
    program = {"command": [str(binary("faulty"))], "env": {"LOAD_MS": str(function.load_ms)}}
    resources = {"memory_mb": 32, "cpu_millis": 100, "concurrency": function.concurrency}
    muster.deploy(name, {**program, **resources, "scaling": SCALING[settings]})

    def wait_ms(node: int, duration_ms: int) -> float | None:
        sent = time.monotonic()
        with closing(muster.api(node)) as api:
            try:
                status, _, _ = api.call("GET", f"/function/{name}?work_ms={duration_ms}")
            except Failure:
                return None
        return (time.monotonic() - sent) * 1_000 - duration_ms if status == 200 else None

    def sleep_until(at_ms: int) -> None:
        time.sleep(max(0.0, began + at_ms / 1_000 - time.monotonic()))

    began, responses = time.monotonic(), []
    with ThreadPoolExecutor(len(requests)) as pool:
        for request, node in zip(requests, itertools.cycle(muster.ids[: function.entry_nodes])):
            sleep_until(request.at_ms)
            responses.append(pool.submit(wait_ms, node, request.duration_ms))
    sleep_until(requests[-1].at_ms + TAIL_MS)
    with closing(muster.api(1)) as api:
        awake_ms = sum(row["instance_ms"] for row in api.json("GET", f"/v1/usage?function={name}&by=total"))
        instances = api.json("GET", f"/v1/instances?function={name}&all=true")
    startup_seconds = statistics.median(
        (datetime.fromisoformat(instance["ready_at"]) - datetime.fromisoformat(instance["launched_at"])).total_seconds()
        for instance in instances
        if instance.get("ready_at")
    )
    waits_ms = [wait for response in responses if (wait := response.result()) is not None]
    others = {"errors": len(requests) - len(waits_ms), "startup_ms": round(startup_seconds * 1_000)}
    return {**figures(waits_ms, awake_ms, len(instances)), **others}


def compare(muster: Muster, program: Path, trace: str, settings: str, seconds: int) -> list[Json]:
    functions = [Function(*values) for values in itertools.product((50, 3_000), (1, 8), (1, len(muster.ids)))]
    requests = {function: requests_of(trace, function, seconds) for function in functions}
    running = {}
    with ThreadPoolExecutor(len(functions)) as pool:
        for function in functions:
            running[function] = pool.submit(live, muster, requests[function], function, settings)
            # Otherwise all functions would have their bursts at the same moments.
            time.sleep(1.1)
    results: list[Json] = []
    for function in functions:
        measured = running[function].result()
        given = (requests[function], function, measured["startup_ms"])
        sources = {"live": measured, "simulated": simulated(program, *given, settings), "ideal": ideal(*given)}
        results.append({"trace": trace, "settings": settings, **asdict(function), **sources})
    return results


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--engine", default="sandbox")
    parser.add_argument("--traces", nargs="+", choices=list(MS_PER_TOKEN), default=list(MS_PER_TOKEN))
    parser.add_argument("--settings", nargs="+", choices=list(SCALING), default=list(SCALING))
    parser.add_argument("--seconds", type=int, default=120, help="replay only this much of each trace, at least 5")
    parser.add_argument("--write", action="store_true", help=f"replace the measured section of {PAGE.name}")
    arguments = parser.parse_args()
    if arguments.seconds < 5:
        parser.error("--seconds must be at least 5")
    run, program, results = report.Run("replay", arguments), simulator(), []
    with Scope() as scope:
        for trace, settings in itertools.product(arguments.traces, arguments.settings):
            report.say(f"{trace}, {settings}")
            muster = Muster(scope, engine=arguments.engine, name=f"{trace}-{settings}").start()
            results += compare(muster, program, trace, settings, arguments.seconds)
            muster.stop()
        section = page.section(results, report.commit(), report.machine(), arguments.engine)
        print(section)
        if arguments.write:
            PAGE.write_text(page.with_section(PAGE.read_text(), section))
        run.finish(scope, results)


if __name__ == "__main__":
    main()
