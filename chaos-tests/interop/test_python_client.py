"""The client in client/python, as pip installs it, with a real cluster."""

import asyncio
import contextlib
import http.server
import multiprocessing
import re
import socket
import sys
import threading

import pytest
from muster_client import (
    AsyncClient,
    Client,
    ClusterError,
    FunctionError,
    MusterError,
    TransportError,
)
from muster_client._bodies import events
from support import ROOT, Cluster, run, tool, until

ECHO = 'echo "Content-Type: application/json" >"$MUSTER_HEADERS"; cat'
SLOW = 'echo "Status: 202" >"$MUSTER_HEADERS"; sleep 2; cat'
HANDLER = """
import tempfile, time

def values(event):
    yield from event["yield"]
    if event.get("fails"):
        raise ValueError("midway")

def handle(event, context):
    if event == "raise":
        raise KeyError("why")
    if context.path == "/zeros":
        file = tempfile.TemporaryFile()
        file.truncate(event)
        return file
    if context.path == "/slow":
        time.sleep(0.2)
    return values(event) if isinstance(event, dict) else event
"""
# The ways to get one result.
WAYS = {
    "invoke": lambda function, item: function.invoke(item),
    "submit": lambda function, item: function.submit(item).result(),
    "map": lambda function, item: list(function.map([item])).pop(),
    "jobs": lambda function, item: list(function.map([item], jobs=True)).pop(),
}


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cluster")) as cluster:
        cluster.deploy("hello", ECHO, concurrency=8)
        cluster.deploy("slow", SLOW)
        cluster.deploy(
            "handler",
            "",
            command=["python3", "-m", "muster_handler", "handler.py"],
            protocol="lines",
            package=cluster.upload({"handler.py": HANDLER}),
            concurrency=8,
            retry={"attempts": 3, "min_wait_ms": 100, "max_wait_ms": 100},
        )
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


@pytest.mark.parametrize(("jobs", "count"), [(False, 40), (True, 600)])
def test_map_keeps_the_order_and_goes_on_after_a_failure(client, jobs, count):
    failed, *rest = client.function("handler").map(["raise", *range(count)], jobs=jobs, return_exceptions=True)
    assert (failed.index, failed.item, rest) == (0, "raise", list(range(count)))


@pytest.mark.parametrize("way", WAYS)
def test_a_handlers_values_and_exceptions_arrive(client, way):
    function = client.function("handler")
    for value in ["3.10", "12345", "null", "", 3.1, [None], b"\xff\x00"]:
        assert WAYS[way](function, value) == value
    for values in [[], ["3.10", None, {"error": 1}]]:
        assert WAYS[way](function, {"yield": values}) == values
    with pytest.raises(FunctionError, match="KeyError") as raised:
        WAYS[way](function, "raise")
    assert "handler.py" in raised.value.exception.traceback
    assert raised.value.item == "raise" and raised.value.invocation_id
    with pytest.raises(MusterError) as raised:
        WAYS[way](function, {"yield": [1], "fails": True})
    assert raised.value.may_have_run and raised.value.invocation_id


def test_a_generator_is_streamed(client):
    function = client.function("handler")
    assert list(function.stream({"yield": ["3.10", 1]})) == ["3.10", 1]
    with pytest.raises(MusterError):
        list(function.stream({"yield": [1], "fails": True}))


def test_a_file_without_line_ends_is_streamed_in_pieces(client):
    size = 40 << 20
    assert client.function("handler").invoke(size, path="/zeros") == bytes(size)


def test_forked_workers_get_their_own_results_and_errors(client):
    function = client.function("handler")
    function.invoke(0)
    with multiprocessing.get_context("fork").Pool(4) as pool:
        assert pool.map(function.invoke, range(40)) == list(range(40))
        with pytest.raises(FunctionError, match="KeyError"):
            pool.apply(function.invoke, ["raise"])


def test_jobs_are_cancelled(nodes, client):
    nodes.deploy("later", ECHO)
    function = client.function("later")
    job = function.submit(1, headers={"Muster-Delay": "1h"})
    assert (job.cancel(), job.state()) == (True, "cancelled")
    with pytest.raises(ClusterError, match="it was cancelled"):
        job.result()
    ended = function.submit(2)
    assert (ended.result(), ended.cancel()) == (2, False)

    def states():
        return sorted(job["state"] for job in nodes.api("GET", "/v1/invocations?function=later"))

    def interrupted():
        yield from range(5)
        until(lambda: len(states()) == 7)
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        list(function.map(interrupted(), jobs=True, headers={"Muster-Delay": "1h"}))
    assert states() == ["cancelled"] * 6 + ["succeeded"]


def test_the_async_client_works(nodes):
    async def use():
        async with AsyncClient(nodes.url(), nodes.key) as client:
            function = client.function("handler")
            job = await function.submit(2)
            assert (await function.invoke(1), await job.result(), await job.state()) == (1, 2, "succeeded")
            assert [value async for value in function.stream({"yield": [3]})] == [3]
            for jobs in (False, True):
                assert [result async for result in function.map(range(20), jobs=jobs)] == list(range(20))

    asyncio.run(use())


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


@pytest.mark.parametrize("options", [{"jobs": True}, {"retries": 5}])
def test_map_survives_the_loss_of_its_node(nodes, options):
    with Client([nodes.url(node) for node in (1, 2, 3)], nodes.key, patience=60) as client:
        results = client.function("handler").map(range(60), path="/slow", concurrency=8, **options)
        first = next(results)
        nodes.dev("kill", 1)
        try:
            assert [first, *results] == list(range(60))
        finally:
            nodes.dev("restart", 1)


@pytest.mark.parametrize(("printed", "value"), [(b'{"a": 1}', {"a": 1}), (b"3.10", "3.10"), (b"null", "null")])
def test_output_without_a_type_is_parsed_only_if_it_is_clearly_json(nodes, client, printed, value):
    nodes.deploy("untyped", "cat")
    assert client.function("untyped").invoke(printed) == value
