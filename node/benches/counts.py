#!/usr/bin/env python3
"""Counts the work of a node for each warm request, by stage and beside nginx. It needs valgrind, gcc and nginx.

The function is a stock nginx, and one connection sends the requests in turn. Only the thread that serves them is counted,
so the results hardly depend on the speed or the load of the machine. Work in the kernel is not included, nor are copies
that the compiler has inlined. The allocations of nginx are its calls to `malloc`, not those from its pools.
"""

import argparse
import json
import os
import platform
import re
import resource
import shutil
import socket
from collections import Counter, defaultdict
from collections.abc import Callable
from http.client import HTTPResponse
from pathlib import Path

from support import report
from support.callgrind import (
    ALLOCATIONS,
    ATOMICS,
    CLOCK_READS,
    COPIED,
    INSTRUCTIONS,
    SYSTEM_CALLS,
    Counted,
    Profile,
)
from support.muster import Muster, binary
from support.proxies import NGINX, NGINX_HEADERS, find, install, nginx_function
from support.routes import WarmFunction
from support.scope import Scope, wait_for
from support.web import answers

# For each workload or stage, the counts per request.
Counts = dict[str, dict[str, float]]

RECORDED = Path(__file__).with_suffix(".json")
CHECKED = [INSTRUCTIONS, ALLOCATIONS, COPIED, SYSTEM_CALLS]
MEASURES = [*CHECKED, CLOCK_READS, ATOMICS]
RISE_MAX = 1.1
REQUESTS = 250
# The function and the body.
WORKLOADS = {"GET with a key": ("warm", b""), "POST of 1 KiB": ("warm", b"x" * 1024), "public GET": ("public", b"")}
# Work belongs to the innermost function of its stack that matches. Inlined functions count for their callers.
STAGES = {
    "event loop": r"tokio::runtime::(scheduler|task::harness)",
    "client's HTTP": r"hyper::(proto|server)",
    "listener": r"muster_net::listener|muster_node::",
    "admission": r"muster_gateway::admission|muster_controller::quotas",
    "headers": r"muster_gateway::(headers|error::Location)",
    "slot": r"muster_gateway::(queue|instance::health)",
    "usage and metrics": r"::metering|muster_gateway::(metrics|proxy::timer|instance::runs)",
    "instance's HTTP": r"muster_http1::(?!lines|headers)|muster_gateway::instance::connections",
    "other gateway code": r"muster_gateway::",
}
# Valgrind on a busy machine can stall the node for seconds.
TIMEOUTS = [
    "controller.down_after_ms",
    "controller.returning_after_ms",
    "gateway.connect_timeout_ms",
    "raft.permission_lease_ms",
    "raft.propose_timeout_ms",
    "raft.quorum_fresh_ms",
    "raft.read_timeout_ms",
]


def start(scope: Scope, name: str, command: list[object], cwd: Path, address: str) -> Counted:
    program = Counted(scope, name, command, cwd)

    def is_ready() -> bool:
        if program.process.poll() is not None:
            raise RuntimeError(f"{name} ended:\n{scope.log_tail(name)}")
        return bool(answers(address, "/readyz"))

    wait_for(f"{name} is ready", is_ready, 300, 0.2)
    return program


def start_node(scope: Scope) -> tuple[Counted, Muster]:
    """`muster dev` founds the cluster. Its only node then restarts under valgrind."""
    os.environ["TOKIO_WORKER_THREADS"] = "1"
    muster = Muster(scope, nodes=1, extra="".join(f"{name} = 30000\n" for name in TIMEOUTS)).start()
    muster.stop()
    # The node would lower a higher limit for its instances, which valgrind does not support.
    resource.setrlimit(resource.RLIMIT_NOFILE, (1024, 1024))
    command = [binary("muster-node").resolve(), "--config", muster.dir / "node1.toml"]
    return start(scope, "node", command, muster.dir, muster.http[1]), muster


def start_nginx(scope: Scope) -> tuple[Counted, str]:
    port, upstream, directory = scope.port(), scope.port(), scope.dir / "nginx"
    environment = {"HOME": str(scope.dir), "PORT": str(upstream), "MUSTER_BIND_ADDRESS": "127.0.0.1"}
    scope.start("function", nginx_function()["command"], env=os.environ | environment)
    directory.mkdir()
    config, address = directory / "nginx.conf", f"127.0.0.1:{port}"
    config.write_text(NGINX.format(dir=directory, upstream=f"127.0.0.1:{upstream}", port=port, workers=1, headers=NGINX_HEADERS))
    command = [find("nginx"), "-c", config, "-p", directory, "-g", "master_process off;"]
    return start(scope, "nginx", command, directory, address), address


def requests(scope: Scope, address: str, function: WarmFunction, body: bytes) -> Callable[[], None]:
    """Each request is one write, so that the number of reads does not depend on timing."""
    host, port = address.split(":")
    connection = scope.enter_context(socket.create_connection((host, int(port)), timeout=120))
    head = f"{'POST' if body else 'GET'} {function.path} HTTP/1.1\r\nHost: {address}\r\n"
    head += f"Authorization: Bearer {function.key}\r\n" if function.key else ""
    head += f"Content-Type: text/plain\r\nContent-Length: {len(body)}\r\n" if body else ""

    def send() -> None:
        for _ in range(REQUESTS):
            connection.sendall(f"{head}\r\n".encode() + body)
            response = HTTPResponse(connection)
            response.begin()
            text = response.read()
            if response.status != 200:
                raise RuntimeError(f"{address}{function.path} returned {response.status}: {text[:200]!r}")

    return send


def stage_of(stack: tuple[str, ...]) -> str:
    return next((stage for name in stack for stage, pattern in STAGES.items() if re.search(pattern, name)), "event loop")


def function_of(stack: tuple[str, ...]) -> str:
    return next((name for name in stack if re.search("muster_|hyper::|tokio::runtime", name)), stack[0])[:120]


def per_request(profile: Profile, group: Callable[[tuple[str, ...]], str]) -> Counts:
    """The groups with the most instructions come first."""
    sums: dict[str, Counter[str]] = defaultdict(Counter)
    for stack, counts in profile.items():
        sums[group(stack)].update(counts)
    names = sorted(sums, key=lambda name: -sums[name][INSTRUCTIONS])
    return {name: {measure: round(sums[name][measure] / REQUESTS, 1) for measure in MEASURES} for name in names}


def machine_kind() -> str:
    """Libraries choose their code by the CPU. Valgrind shows them the same one on all machines with AVX2."""
    return platform.machine() + ("-avx2" if " avx2" in Path("/proc/cpuinfo").read_text() else "")


def regressions(totals: Counts, recorded: dict[str, Counts], kind: str) -> list[str]:
    """Only allocations and system calls can be compared with another kind of machine."""
    checked = CHECKED if kind in recorded else [ALLOCATIONS, SYSTEM_CALLS]
    known = recorded.get(kind) or next(iter(recorded.values()))
    report.say(f"checking on {kind}: {', '.join(checked)}")
    return [
        f"{workload}: {counts[measure]:,} {measure}, but {RECORDED.name} has {known[workload][measure]:,}"
        for workload, counts in totals.items()
        for measure in checked
        # Zero means that the count no longer works, for example without symbols.
        if not 0 < counts[measure] < known[workload][measure] * RISE_MAX
    ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    action = parser.add_mutually_exclusive_group()
    action.add_argument("--check", action="store_true", help=f"fail if a count is a tenth above that in {RECORDED.name}")
    action.add_argument("--record", action="store_true", help=f"write the counts to {RECORDED.name}")
    parser.add_argument("--functions", action="store_true", help="list functions in place of stages")
    arguments = parser.parse_args()
    if missing := [program for program in ("valgrind", "gcc") if not shutil.which(program)]:
        parser.error(f"install {' and '.join(missing)} first")
    install("nginx")
    run, results = report.Run("counts", arguments), {}
    with Scope() as scope:
        (node, muster), (nginx, proxy) = start_node(scope), start_nginx(scope)
        functions = {name: WarmFunction(muster, name, nginx_function() | {"public": name == "public"}) for name in ("warm", "public")}
        for workload, (name, body) in WORKLOADS.items():
            ours = node.profile(requests(scope, muster.http[1], functions[name], body), "muster_http1::")
            theirs = nginx.profile(requests(scope, proxy, functions[name], body))
            rows = per_request(ours, function_of if arguments.functions else stage_of)
            rows |= per_request(ours, lambda _: "Muster") | per_request(theirs, lambda _: "nginx")
            cells = [[row, *(f"{count:,}" for count in counts.values())] for row, counts in rows.items()]
            report.table(f"{workload}, per request", ["", *MEASURES], cells)
            results[workload] = rows
        run.finish(scope, results)
    totals = {workload: {measure: rows["Muster"][measure] for measure in CHECKED} for workload, rows in results.items()}
    recorded = json.loads(RECORDED.read_text())
    if arguments.record:
        RECORDED.write_text(json.dumps(recorded | {machine_kind(): totals}, indent=2) + "\n")
    if arguments.check and (found := regressions(totals, recorded, machine_kind())):
        raise SystemExit("\n".join(found))


if __name__ == "__main__":
    main()
