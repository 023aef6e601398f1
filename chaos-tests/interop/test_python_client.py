"""The client in client/python, as pip installs it, with a real cluster."""

import contextlib
import http.server
import re
import socket
import sys
import threading

import pytest
from muster_client import Client, ClusterError, FunctionError, TransportError
from muster_client._bodies import events
from support import ROOT, Cluster, run, tool, until

ECHO = 'echo "Content-Type: application/json" >"$MUSTER_HEADERS"; cat'
SLOW = 'echo "Status: 202" >"$MUSTER_HEADERS"; sleep 2; cat'


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cluster")) as cluster:
        cluster.deploy("hello", ECHO, concurrency=8)
        cluster.deploy("slow", SLOW)
        yield cluster


@pytest.fixture
def client(nodes):
    with Client([nodes.url(node) for node in (1, 2, 3)], nodes.key) as client:
        yield client


@contextlib.contextmanager
def lossy(cluster):
    """A node that passes a request on, and dies before it responds."""
    received = []

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["Content-Length"]))
            received.append(cluster.http("POST", self.path, key="", data=body, headers=dict(self.headers)))

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}", received
        server.shutdown()


def invocations(cluster, name):
    return sum(row["invocations"] for row in cluster.api("GET", f"/v1/usage?function={name}&by=total"))


def test_the_readme_works(nodes):
    (block,) = re.findall(r"```python\n(.*?)```", (ROOT / "client/python/README.md").read_text(), re.DOTALL)
    printed = run(sys.executable, "-c", block, env={"MUSTER_URL": nodes.url(), "MUSTER_KEY": nodes.key})
    assert printed.splitlines()[:3] == ["{'name': 'Ada'}", "{'name': 'Grace'}", "[{'name': 'Alan'}, {'name': 'Edsger'}]"]
    assert "Barbara" in printed


def test_map_keeps_the_order(client):
    assert list(client.function("hello").map(range(40))) == list(range(40))


def test_errors_say_whose_they_are(nodes, client):
    nodes.deploy("teapot", 'echo "Status: 503" >"$MUSTER_HEADERS"; echo run >&2; echo no', retry={"attempts": 1})
    with pytest.raises(FunctionError, match="503: no") as raised:
        client.function("teapot").invoke()
    assert raised.value.may_have_run
    assert until(lambda: invocations(nodes, "teapot")) == 1
    with pytest.raises(FunctionError, match="503: no"):
        client.function("teapot").submit().result()
    with pytest.raises(ClusterError) as raised:
        client.function("missing").invoke()
    assert (raised.value.code, raised.value.may_have_run) == ("no_function", False)


def test_events_are_parsed_wherever_they_are_split(nodes, client):
    stream = ': hi\r\ndata: {"a":\r\ndata: "\u2028"}\r\n\r\ndata: [DONE]\n\n'.encode()
    for size in (1, 2, 3, 99):
        assert list(events(stream[at:at + size] for at in range(0, len(stream), size))) == ['{"a":\n"\u2028"}', "[DONE]"]
    nodes.deploy("events", 'echo "Content-Type: text/event-stream" >"$MUSTER_HEADERS"; cat')
    assert list(client.function("events").stream(stream)) == [{"a": "\u2028"}]


def test_a_request_that_may_have_run_is_not_sent_again_but_a_job_is_accepted_once(nodes):
    nodes.deploy("once", ECHO)
    with lossy(nodes) as (url, received), Client([url, nodes.url()], nodes.key) as client:
        with pytest.raises(TransportError) as raised:
            client.function("once").invoke(1)
        assert raised.value.may_have_run and len(received) == 1
        job = Client([url, nodes.url()], nodes.key).function("once").submit(2)
        assert (job.id, job.result()) == (received[1].headers["muster-invocation-id"], 2)
    until(lambda: invocations(nodes, "once") == 2)


def test_a_node_that_refuses_connections_is_skipped(nodes):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{closed.getsockname()[1]}"
        assert Client(f"{url},{nodes.url()}", nodes.key).function("hello").invoke("a") == "a"
        with pytest.raises(TransportError) as raised:
            Client(url, patience=0).function("hello").invoke()
        assert not raised.value.may_have_run


def test_one_request_awaits_a_result(nodes, client):
    job = client.function("slow").submit("done", headers={"Muster-Delay": "2s"})
    with pytest.raises(TimeoutError):
        job.result(timeout=0)
    path = f"/v1/invocations/{job.id}/result?wait="
    assert [nodes.http("GET", path + wait).status_code for wait in ("soon", "6m", "-1s")] == [400] * 3
    assert nodes.http("GET", path + "60s", node=2).text == '"done"'
    assert (client.job(job.id).result(), job.state()) == ("done", "succeeded")


def test_a_function_reads_only_the_jobs_that_it_has_started(nodes, client):
    script = """id=$(cat); get() { curl -s -H "X-Muster-Key: $MUSTER_KEY" "$@"; }
        [ -n "$id" ] || id=$(get -i -d 7 "$MUSTER_URL/async-function/slow" | sed -n 's/^muster-invocation-id: *//Ip' | tr -d '\\r')
        echo "$id"; get -o /dev/null -w '%{http_code} ' "$MUSTER_URL/v1/invocations/$id"; get "$MUSTER_URL/v1/invocations/$id/result?wait=25s"
    """
    tool("curl")
    for name in ("starter", "sibling"):
        nodes.deploy(name, script, calls=["slow"])
    own, read = client.function("starter").invoke().splitlines()
    assert read == "200 7"
    for name, job in [("sibling", own), ("starter", client.function("hello").submit(1).id)]:
        assert client.function(name).invoke(job.encode()).splitlines()[1].startswith("404 ")


def test_a_job_is_awaited_across_the_loss_of_its_node(nodes, client):
    job = client.function("slow").submit("kept")
    nodes.dev("kill", 1)
    assert job.result(timeout=90) == "kept"
    nodes.dev("restart", 1)
