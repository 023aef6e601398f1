"""A node feeds systemd's watchdog. A socket of the test stands in for systemd."""

import socket
from pathlib import Path

import pytest
from support import BIN, ROOT, Cluster, run, tool, until


@pytest.mark.parametrize("is_abstract", [False, True])
def test_a_node_without_a_quorum_feeds_the_watchdog_and_functions_cannot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_abstract: bool
) -> None:
    name = f"{'@' * is_abstract}{tmp_path}/notify"
    monkeypatch.setenv("NOTIFY_SOCKET", name)
    monkeypatch.setenv("WATCHDOG_USEC", "600000")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd, Cluster(tmp_path, nodes=2, engine="process", empty=True) as cluster:
        cluster.deploy("env", "env")
        status, variables = cluster.invoke("env")
        assert status == 200 and "NOTIFY_SOCKET" not in variables and "WATCHDOG" not in variables
        cluster.dev("kill", 2)
        until(lambda: cluster.http("GET", "/readyz").status_code == 503)
        systemd.bind(name.replace("@", "\0"))
        systemd.settimeout(30)
        assert {systemd.recv(64) for _ in range(10)} == {b"WATCHDOG=1"}


def test_systemd_accepts_the_unit(tmp_path: Path) -> None:
    unit = (ROOT / "deploy/systemd/muster.service").read_text()
    assert {"WatchdogSec=60", "Restart=on-failure", "StartLimitIntervalSec=0"} <= set(unit.splitlines())
    (tmp_path / "muster.service").write_text(unit.replace("/usr/bin/", f"{BIN}/"))
    run(tool("systemd-analyze"), "verify", "--recursive-errors=no", tmp_path / "muster.service")
