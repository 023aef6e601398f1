#!/usr/bin/env python3
"""Counts what would slow a node down on many cores, or with many instances. It needs valgrind with its headers, pkg-config, gcc and nginx.

Shared cache lines: two connections on two threads send requests to one instance in turn. Each write to a line that the other thread
has written last counts. Instances: the instructions of a request with 32 instances on the node, and with one, as in counts.py.
"""

import argparse
import os
import re
import subprocess
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from counts import REQUESTS, TIMEOUTS, per_request, requests, start_node
from support import report
from support.callgrind import INSTRUCTIONS
from support.muster import Muster, binary
from support.proxies import install, nginx_function
from support.routes import WarmFunction
from support.scope import Scope, stop, wait_for
from support.web import Http, answers

INSTANCES = 32
# Of two connections each. The first few of a connection run on another thread.
ROUNDS, AT_ONCE = 1000, 30


def build_tool(directory: Path) -> None:
    def variable(name: str) -> str:
        return subprocess.check_output(["pkg-config", f"--variable={name}", "valgrind"], text=True).strip()

    arch, system = variable("arch"), variable("os")
    flags = subprocess.check_output(["pkg-config", "--cflags", "--libs", "valgrind"], text=True).split()
    defines = [f"-D{name}=1" for name in (f"VGA_{arch}", f"VGO_{system}", f"VGP_{arch}_{system}", f"VGPV_{arch}_{system}_vanilla")]
    alone = ["-static", "-no-pie", "-nodefaultlibs", "-nostartfiles", "-fno-stack-protector", "-fno-builtin", "-u", "_start"]
    address = f"-Wl,-Ttext-segment={variable('valt_load_address')}"
    source, tool = Path(__file__).with_name("support") / "sharing.c", directory / f"sharing-{arch}-{system}"
    directory.mkdir()
    subprocess.run(["gcc", "-O2", *defines, *alone, address, source, *flags, f"-lgcc-sup-{arch}-{system}", "-o", tool], check=True)
    # Valgrind looks for all of its files beside the tool.
    for file in Path(variable("prefix"), "libexec/valgrind").iterdir():
        (directory / file.name).symlink_to(file)


def shared_writes(scope: Scope) -> dict[str, float]:
    """For each request, by function."""
    build_tool(scope.dir / "tool")
    os.environ["TOKIO_WORKER_THREADS"] = "2"
    muster = Muster(scope, nodes=1, extra="".join(f"{name} = 30000\n" for name in TIMEOUTS)).start()
    muster.stop()
    log, address = scope.dir / "sharing.txt", muster.http[1]
    valgrind = ["valgrind", "--tool=sharing", "--fair-sched=yes", "--child-silent-after-fork=yes", f"--log-file={log}"]
    command = ["prlimit", "--nofile=1024", *valgrind, binary("muster-node").resolve(), "--config", muster.dir / "node1.toml"]
    node = scope.start("node", command, cwd=muster.dir, env={**os.environ, "VALGRIND_LIB": str(scope.dir / "tool")})
    wait_for("the node is ready", lambda: answers(address, "/readyz"), 300, 0.2)
    function = WarmFunction(muster, "warm", nginx_function())
    clients = [Http(address, function.key), Http(address, function.key)]

    def send(senders: list[Http]) -> None:
        for client in senders:
            if (status := client.call("GET", function.path)[0]) != 200:
                raise RuntimeError(f"a request returned {status}")

    # At once, so that each thread gets its own connection to the instance, as under load.
    with ThreadPoolExecutor() as threads:
        list(threads.map(send, [[client] * AT_ONCE for client in clients]))
    send(clients * (ROUNDS - AT_ONCE))
    for client in clients:
        client.close()
    node.terminate()
    node.wait(120)
    stop(node)
    counts: Counter[str] = Counter()
    for count, name in re.findall(r"^shared (\d+) (.*)", log.read_text(), re.MULTILINE):
        counts[name[:120]] += int(count)
    if not counts:
        raise RuntimeError(f"nothing was counted:\n{log.read_text()}")
    return {name: count / (2 * ROUNDS) for name, count in counts.most_common()}


def instructions(scope: Scope) -> dict[int, float]:
    (node, muster), results = start_node(scope), {}
    for count in (1, INSTANCES):
        name, spec = f"with-{count}", {"memory_mb": 32, "cpu_millis": 10, "scaling": {"min": count, "max": count}}
        function = WarmFunction(muster, name, nginx_function() | spec)

        def are_ready(name: str = name, count: int = count) -> bool:
            return [instance["phase"] for instance in muster.instances(name)] == ["ready"] * count

        wait_for("all instances are ready", are_ready, 300, 0.5)
        profile = node.profile(requests(scope, muster.http[1], function, b""), "muster_http1::")
        results[count] = per_request(profile, lambda _: "all")["all"][INSTRUCTIONS]
    return results


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", choices=["sharing", "instances"])
    arguments = parser.parse_args()
    install("nginx")
    run, results = report.Run("cores", arguments), {}
    if arguments.only != "instances":
        with Scope() as scope:
            writes = shared_writes(scope)
        rows = [[name, f"{count:.2f}"] for name, count in writes.items() if count >= 0.05]
        results["shared_writes"] = round(sum(writes.values()), 1)
        report.table("Writes to shared cache lines, per request", ["function", "writes"], [*rows, ["all", results["shared_writes"]]])
    with Scope() as scope:
        if arguments.only != "sharing":
            counted = instructions(scope)
            results |= {"one": counted[1], "many": counted[INSTANCES], "ratio": round(counted[INSTANCES] / counted[1], 3)}
            report.table(f"Instructions for each of {REQUESTS} requests", ["instances", "instructions"], list(counted.items()))
        run.finish(scope, results)


if __name__ == "__main__":
    main()
