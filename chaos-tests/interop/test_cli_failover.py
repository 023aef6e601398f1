"""The CLI with real nodes that hang or restart, with the default timers."""

import contextlib
import os
import socket
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support import BIN, Cluster, run, until
from test_reverse_proxies import follower


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(tmp_path, engine="process", timers="", empty=True) as started:
        yield started


@contextlib.contextmanager
def black_hole() -> Iterator[str]:
    """A listener whose backlog is full drops further attempts to connect."""
    with socket.create_server(("127.0.0.1", 0), backlog=0) as listener, socket.create_connection(listener.getsockname()):
        yield f"127.0.0.1:{listener.getsockname()[1]}"


def test_commands_and_followed_logs_get_past_a_hung_node(cluster: Cluster, tmp_path: Path) -> None:
    cluster.deploy("f", "cat >&2", scaling={"min": 3})
    until(lambda: cluster.api("GET", "/v1/functions/f")["instances"]["ready"] == 3)
    hung, log = follower(cluster), tmp_path / "log"
    other = hung % 3 + 1
    with contextlib.ExitStack() as stack:
        urls = [stack.enter_context(black_hole()), cluster.url(hung), stack.enter_context(black_hole()), cluster.url(other)]
        env = {**os.environ, "MUSTER_URL": ",".join(urls), "MUSTER_KEY": cluster.key}
        out, command = stack.enter_context(log.open("w")), [BIN / "muster", "logs", "-f", "f", "--url", ",".join(urls[1:])]
        stack.callback(stack.enter_context(subprocess.Popen(command, env=env, stdout=out, stderr=out)).kill)
        cluster.invoke("f", "early-line\n", node=other)
        until(lambda: "early-line" in log.read_text())
        cluster.dev("pause", hung)
        stack.callback(cluster.dev, "resume", hung)
        until(lambda: "continuing with another node" in log.read_text(), seconds=2.5)
        until(lambda: cluster.api("GET", "/v1/nodes", node=other)[hung - 1]["condition"] == "down")
        took_s = {}
        for words in ("invoke f -d late-line", "invoke f --async -d x", "accounts create a", "functions", "cluster status"):
            began = time.monotonic()
            run(BIN / "muster", *words.split(), env=env)
            took_s[words] = round(time.monotonic() - began, 2)
        print("moved", took_s)
        assert max(took_s.values()) < 2, took_s
        cluster.invoke("f", "last-line\n", node=other)
        until(lambda: "last-line" in log.read_text())
        assert log.read_text().count("early-line") == 1


@pytest.mark.parametrize("most", [1, 4])
def test_a_function_serves_while_its_only_host_restarts_during_a_job(cluster: Cluster, tmp_path: Path, most: int) -> None:
    runs = tmp_path / "runs"
    cluster.deploy("f", f'if [ -n "$(cat)" ]; then echo >> {runs}; sleep 5; fi', concurrency=4, scaling={"min": 1, "max": most})
    host = int(cluster.http("POST", "/function/f").headers["Muster-Node"])
    job = cluster.http("POST", "/async-function/f", data="long", node=host).headers["Muster-Invocation-Id"]
    until(runs.exists)
    with ThreadPoolExecutor() as pool:
        restart, responses = pool.submit(cluster.dev, "restart", host), []
        while not restart.done():
            responses.append(cluster.http("POST", "/function/f", node=host % 3 + 1))
            time.sleep(0.02)
        restart.result()
    slowest_s = max(response.elapsed.total_seconds() for response in responses)
    print(f"moved with a gap of {slowest_s:.2f} s")
    assert {response.status_code for response in responses} == {200} and slowest_s < 2
    assert (cluster.api("GET", f"/v1/invocations/{job}")["state"], runs.read_text()) == ("succeeded", "\n")
    until(lambda: cluster.api("GET", "/v1/nodes")[host - 1]["condition"] == "ready")
