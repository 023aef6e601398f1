"""The manual's recipe for keepalived, on three nodes in network namespaces of their own."""

import contextlib
import signal
import time
from pathlib import Path

import requests
from offline import offline
from support import BIN, background, run, tool, until
from test_reverse_proxies import recipe

ADDRESS = "10.0.0.100"


class Host:
    """A namespace at the bridge `lan`, with a node and keepalived. It ends with `stack`."""

    def __init__(self, stack: contextlib.ExitStack, folder: Path, number: int) -> None:
        self.link, self.address = f"host{number}", f"10.0.0.{number}"
        with offline():
            pid = stack.enter_context(background("sleep", "infinity")).pid
        self.enter = ["nsenter", f"--net=/proc/{pid}/ns/net"]
        run("ip", "link", "add", self.link, "up", "master", "lan", "type", "veth", "peer", "name", "eth0", "netns", pid)
        run(*self.enter, "ip", "address", "add", f"{self.address}/24", "dev", "eth0")
        run(*self.enter, "ip", "link", "set", "eth0", "up")
        folder.mkdir()
        (folder / "secret").write_text("s" * 32)
        options = ["--engine=process", f"--address={self.address}", "--members=10.0.0.1,10.0.0.2,10.0.0.3", "--secret-file=secret"]
        options += ["--plain-http"]
        (folder / "node.toml").write_text(run(BIN / "muster-node", "install", "--print", *options).replace("/var/lib/muster/", ""))
        self.node = stack.enter_context(background(*self.enter, BIN / "muster-node", "--config", folder / "node.toml"))
        (folder / "keepalived.conf").write_text(recipe("keepalived"))
        files = ["-f", folder / "keepalived.conf", "-p", folder / "pid", "-r", folder / "vrrp.pid"]
        keepalived = stack.enter_context(background(*self.enter, tool("keepalived"), "--vrrp", "-n", "-l", "-G", *files))
        stack.callback(keepalived.wait)
        stack.callback(keepalived.terminate)

    def has_address(self) -> bool:
        return ADDRESS in run(*self.enter, "ip", "address")

    def route_peer_traffic(self, verb: str) -> None:
        for side in ("sport", "dport"):
            run(*self.enter, "ip", "rule", verb, "ipproto", "tcp", side, "9081", "blackhole")


def is_ready(address: str) -> bool:
    with requests.Session() as session:
        session.trust_env = False
        return session.get(f"http://{address}:8081/readyz", timeout=0.5).ok


def holder(hosts: list[Host]) -> Host | None:
    """The only one of them that has the address, if it serves there."""
    holders = [host for host in hosts if host.has_address()]
    return holders[0] if len(holders) == 1 and is_ready(ADDRESS) else None


def test_the_address_moves_to_a_node_that_works(tmp_path: Path) -> None:
    tool("curl")
    faults = {
        "a hang": lambda host, begins: host.node.send_signal(signal.SIGSTOP if begins else signal.SIGCONT),
        "a lost quorum": lambda host, begins: host.route_peer_traffic("add" if begins else "del"),
        "a lost link": lambda host, begins: run("ip", "link", "set", host.link, "down" if begins else "up"),
        "a crash": lambda host, _: host.node.kill(),
    }
    with offline(), contextlib.ExitStack() as stack:
        # Without an address of its own, a bridge changes it with its ports.
        run("ip", "link", "add", "lan", "address", "02:00:00:00:00:01", "up", "type", "bridge")
        run("ip", "address", "add", "10.0.0.254/24", "dev", "lan")
        hosts = [Host(stack, tmp_path / str(number), number) for number in (1, 2, 3)]
        for name, fault in faults.items():
            until(lambda: all(is_ready(host.address) for host in hosts))
            old, began = until(lambda: holder(hosts)), time.monotonic()
            fault(old, True)
            # Two checks must time out before a node counts as hung.
            bound_s = 25 if name == "a hang" else 15
            until(lambda old=old: holder(hosts) not in (None, old), f"the address moves after {name}", seconds=bound_s)
            print(f"moved {time.monotonic() - began:.1f} s after {name}")
            fault(old, False)
