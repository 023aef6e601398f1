"""`muster logs` and its API on real nodes: filters, and each line once while nodes are lost."""

import json
import os
import subprocess

import pytest
from support import BIN, Cluster, until


def test_filters_and_tail_through_another_node(cluster):
    script = r'read word; printf "\033[1m%s\033[0m Begins\n" "$word" >&2; sleep 0.1'
    assert cluster.script("sieve", script, scaling={"max": 1}).ok
    ids = [cluster.http("POST", "/function/sieve", data=f"{word}\n").headers["Muster-Invocation-Id"] for word in ("one", "two", "three")]
    read = lambda node=1, **query: [json.loads(line) for line in cluster.http("GET", "/v1/functions/sieve/logs", node=node, params=query).iter_lines()]
    words = lambda lines: [line["text"].split("\033")[1][3:] for line in lines]
    lines = until(lambda: len(found := read(search="BEGINS")) == 3 and found)
    for node in (1, 2, 3):
        assert read(node, search="two begins") == read(node, invocation=ids[1]) == [lines[1]]
    assert words(read(search="begins", after=lines[0]["id"])) == words(read(tail=2)) == ["two", "three"]
    assert read(stream="stdout", search="begins") == read(invocation="0" * 32) == []
    assert read(search="begins", tail=1, skipped="true") == [lines[1] | {"text": "", "skipped": True}, lines[2]]
    for name, value in [("tail", 10_001), ("after", "x"), ("invocation", "abc"), ("stream", "stdin"), ("search", "x" * 1025)]:
        refused = cluster.http("GET", "/v1/functions/sieve/logs", params={name: value})
        assert refused.status_code == 400 and f"`{name}`" in refused.text
    shown = cluster.cli("logs", "sieve", "--invocation", ids[2], "--color", "always")
    assert shown.endswith(" \033[1mthree\033[0m Begins\033[0m\n") and shown.count("\n") == 1


def test_time_and_level_through_every_node(cluster: Cluster) -> None:
    def read(node: int = 1, **query: object) -> list[str]:
        response = cluster.http("GET", "/v1/functions/levels/logs", node=node, params=query)
        return [json.loads(line)["text"] for line in response.iter_lines()]

    errors = ["ERROR:root:failed", "Traceback (most recent call last):", '  File "a.py"', "shop.Empty"]
    cluster.deploy("levels", "cat >&2")
    assert cluster.invoke("levels", "\n".join(["level=warn", *errors, "INFO: fine\n"]))[0] == 200
    until(lambda: read(search="fine"))
    for node in (1, 2, 3):
        assert read(node, level="error", tail=4) == errors
        assert read(node, level="warn", since="1h", until="2200-01-01T00:00:00Z") == ["level=warn", *errors]
        assert read(node, until="1h") == []
    assert cluster.cli("logs", "levels", "--level", "error", "-n", "1").endswith(" shop.Empty\n")
    for query in [{"level": "loud"}, {"until": "10"}, {"until": "1h", "since": "1m"}, {"until": "1m", "follow": "true"}]:
        refused = cluster.http("GET", "/v1/functions/levels/logs", params=query)
        assert refused.status_code == 400 and all(f"`{name}`" in refused.text for name in query)


def test_each_line_once_while_nodes_stop(tmp_path):
    with Cluster(tmp_path) as cluster, open(tmp_path / "out", "w") as out:
        # Two equal lines, and one of three equal pieces.
        cluster.script("twice", "read n; echo $n >&2; echo $n >&2; head -c 49152 /dev/zero | tr '\\0' $n >&2; echo >&2")
        say = lambda n, node: until(lambda: cluster.http("POST", "/function/twice", data=f"{n}\n", node=node).ok)
        shown = lambda: [line.split(" ", 4)[4] for line in (tmp_path / "out").read_text().splitlines() if line.split()[-1].isdigit()]
        wanted = lambda *numbers: sorted(text for n in numbers for text in [str(n)] * 2 + [str(n) * 16384] * 3)
        say(1, 1)
        say(2, 1)
        until(lambda: cluster.cli("logs", "twice").count("2" * 16384) == 3)
        env = os.environ | {"MUSTER_URL": ",".join(map(cluster.url, (1, 2, 3))), "MUSTER_KEY": cluster.key}
        with subprocess.Popen([BIN / "muster", "logs", "twice", "-f", "-n", "5"], env=env, stdout=out) as following:
            try:
                until(lambda: sorted(shown()) == wanted(2))
                for n, (how, node) in enumerate([("restart", 1), ("kill", 1), ("kill", 2)], start=3):
                    cluster.dev(how, node)
                    say(n, 3)
                    until(lambda n=n: str(n) in shown())
                    if how == "kill":
                        cluster.dev("restart", node)
                until(lambda: sorted(shown()) == wanted(2, 3, 4, 5))
                cluster.api("DELETE", "/v1/functions/twice?force=true")
                assert following.wait(60) == 0 and sorted(shown()) == wanted(2, 3, 4, 5)
            finally:
                following.kill()


@pytest.mark.slow
def test_following_leaves_a_frozen_node(tmp_path):
    with Cluster(tmp_path) as cluster, open(tmp_path / "out", "w") as out:
        cluster.script("echo", "cat >&2")
        say = lambda word: until(lambda: cluster.http("POST", "/function/echo", data=f"{word}\n", node=3).ok)
        shown = lambda: [line.split()[-1] for line in (tmp_path / "out").read_text().splitlines()]
        env = os.environ | {"MUSTER_URL": ",".join(map(cluster.url, (1, 2, 3))), "MUSTER_KEY": cluster.key}
        with subprocess.Popen([BIN / "muster", "logs", "echo", "-f"], env=env, stdout=out) as following:
            try:
                say("before")
                until(lambda: shown() == ["before"])
                # Its connections stay open.
                cluster.dev("pause", 1)
                until(lambda: cluster.api("GET", "/v1/nodes", node=3)[0]["condition"] == "down")
                say("after")
                until(lambda: shown() == ["before", "after"])
            finally:
                following.kill()
