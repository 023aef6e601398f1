#!/usr/bin/env python3
"""Measures how many of a broker's messages a function finishes per second, and the time from sending one to its start.

Muster has three nodes, and the function has the settings of the Python template. It only notes when it starts. The
connector's process is stopped while a backlog is published. Kafka is librdkafka's mock cluster. The libraries are
installed with pip.
"""

import argparse
import importlib
import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

from support import report
from support.muster import ROOT, Muster, binary
from support.scope import Scope, wait_for
from support.web import Failure

CONNECTORS = ROOT / "runtime/connectors"
KINDS = ["mqtt", "nats", "redis", "amqp", "kafka"]
KEYS = 16
SIZE = 200
# Each start is a line of this length, with the seconds since the message was sent.
LINE_BYTES = 16
HANDLER = """
import os, time
starts = os.open(os.environ["STARTS"], os.O_WRONLY | os.O_APPEND)
def handle(event, context):
    os.write(starts, b"%15.6f\\n" % (time.monotonic() - float(context.body)))
"""


def load_brokers(scope: Scope) -> Any:
    libraries = scope.dir / "libraries"
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
    subprocess.run([*pip, "--target", str(libraries), "-r", str(CONNECTORS / "requirements.txt")], check=True)
    sys.path += [str(libraries), str(CONNECTORS / "tests")]
    return importlib.import_module("brokers").BROKERS


def cli(muster: Muster, *words: str) -> None:
    env = {**os.environ, "MUSTER_URL": f"http://{muster.http[1]}", "MUSTER_KEY": str(muster.key)}
    subprocess.run([binary("muster"), *words], env=env, check=True, stdout=subprocess.DEVNULL)


def connect(muster: Muster, url: str) -> None:
    """The command also succeeds while the earlier instance still drains, or the new one has not reached the broker."""
    cli(muster, "connect", "feed", "--from", url, "--to", "work")
    wait_for("one connector is left", lambda: [it["phase"] for it in muster.instances("feed")] == ["ready"], 90, 0.1)
    wait_for("it is connected", lambda: muster.api(1).json("GET", "/function/feed")["state"] == "connected", 30, 0.1)


def explain_failure(muster: Muster) -> None:
    """The cluster and its logs are removed when the benchmark ends."""
    for path in ("/v1/instances", "/function/feed", "/v1/functions/feed/logs", "/v1/functions/work/uses"):
        with suppress(*Failure):
            report.say(f"{path}: {muster.api(1, 5).call('GET', path)[2].decode(errors='replace')}")


def process_of(instance: str) -> int:
    for file in Path("/proc").glob("[0-9]*/environ"):
        try:
            if f"MUSTER_INSTANCE={instance}\0".encode() in file.read_bytes():
                return int(file.parent.name)
        except OSError:
            continue
    raise LookupError(f"{instance} has no process")


def stamped() -> bytes:
    return str(time.monotonic()).encode().ljust(SIZE)


class Target:
    """The function `work`."""

    def __init__(self, scope: Scope, muster: Muster) -> None:
        self.muster, self.starts = muster, scope.dir / "starts"
        self.starts.touch()
        project = scope.dir / "work"
        project.mkdir()
        template = (ROOT / "client/cli/templates/python/function.toml").read_text().replace("__NAME__", "work")
        (project / "function.toml").write_text(f"{template}\nenv.STARTS = '{self.starts}'\n")
        (project / "handler.py").write_text(HANDLER)
        cli(muster, "up", str(project))

    def wait_until_finished(self, count: int) -> None:
        wait_for(f"all {count} have started", lambda: self.starts.stat().st_size >= count * LINE_BYTES, 300, 0.005)
        api = self.muster.api(1)
        wait_for("all have finished", lambda: not api.json("GET", "/v1/functions/work/uses")["unfinished"], 60, 0.005)
        api.close()

    def finished_per_second(self, broker: Any, count: int, keys: int) -> int:
        self.starts.write_text("")
        pid = process_of(self.muster.instances("feed")[0]["id"])
        os.kill(pid, signal.SIGSTOP)
        try:
            broker.publish([(f"k{number % keys}", stamped()) for number in range(count)])
        finally:
            os.kill(pid, signal.SIGCONT)
        began = time.monotonic()
        self.wait_until_finished(count)
        return round(count / (time.monotonic() - began))

    def delays(self, broker: Any, count: int) -> list[float]:
        """Each message is sent once the one before it has finished."""
        self.starts.write_text("")
        with broker.publisher() as send:
            for number in range(count):
                send(stamped())
                self.wait_until_finished(number + 1)
        return [float(line) for line in self.starts.read_text().splitlines()]


def measure(target: Target, broker: Any, count: int, samples: int) -> dict[str, float]:
    connect(target.muster, broker.url())
    # It starts or wakes the function's instances.
    target.finished_per_second(broker, count // 10, KEYS)
    found: dict[str, float] = {"keys": target.finished_per_second(broker, count // 2, KEYS)}
    found["one key"] = target.finished_per_second(broker, count // 10, 1)
    delays = target.delays(broker, samples)
    found |= {"start p50 ms": report.ms(report.median(delays)), "start p99 ms": report.ms(report.percentile(delays, 0.99))}
    connect(target.muster, broker.url(order="none"))
    found["unordered"] = target.finished_per_second(broker, count, KEYS)
    cli(target.muster, "connect", "delete", "feed", "--yes")
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--messages", type=int, default=4000, help=f"without order; half as many have {KEYS} keys, and a tenth one")
    parser.add_argument("--samples", type=int, default=100, help="of the time to the start")
    parser.add_argument("--only", nargs="+", choices=KINDS, default=KINDS)
    arguments = parser.parse_args()
    run = report.Run("connectors", arguments)
    results = {}
    with Scope() as scope:
        brokers, target = load_brokers(scope), Target(scope, Muster(scope).start())
        # The server's default.
        brokers["nats"].max_payload = "1MB"
        for kind in arguments.only:
            with brokers[kind](scope.dir / kind, scope.port) as broker:
                try:
                    results[kind] = measure(target, broker, arguments.messages, arguments.samples)
                except (TimeoutError, subprocess.CalledProcessError):
                    explain_failure(target.muster)
                    raise
            report.say(f"{kind}: {results[kind]}")
        columns = ["unordered", "keys", "one key", "start p50 ms", "start p99 ms"]
        rows = [[kind, *(found[column] for column in columns)] for kind, found in results.items()]
        report.table("Finished messages per second, and the time from sending to the start", ["broker", *columns], rows)
        run.finish(scope, results)


if __name__ == "__main__":
    main()
