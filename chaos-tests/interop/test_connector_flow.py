"""What a connector takes from its broker while its target is slow, broken or deleted, and while it is deployed again."""

import gzip
import json
import os
import signal
import threading

import pika
import pytest
import requests
from connected import (
    BROKERS,
    Sink,
    assert_in_order,
    broker,
    numbered,
    process_of,
    status,
)
from offline import offline
from support import Cluster, until

# An idle target's window, and twice the 16 slots of a recorder.
WINDOW = 64


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with offline(), Cluster(tmp_path_factory.mktemp("node"), nodes=1, engine="process", empty=True) as cluster, Sink(cluster) as sink:
        yield cluster, sink


@pytest.fixture
def node(shared):
    cluster, sink = shared
    yield shared
    sink.responds.set()
    sink.succeeds = True
    for function in cluster.api("GET", "/v1/functions"):
        cluster.cli("delete", function["name"], "--force")


def count(cluster, function, state=None):
    return len(cluster.api("GET", "/v1/invocations", params={"function": function, "state": state, "limit": 1000}))


def bodies(sink, function):
    return [event["data"] for event in sink.of(function)]


def connect(cluster, source, target, *more, **options):
    return json.loads(cluster.cli("connect", "feed", "--from", source.url(**options), "--to", target, *more, "-o", "json"))


@pytest.mark.parametrize("kind", [pytest.param(kind, marks=[pytest.mark.slow] * (kind != "redis")) for kind in BROKERS])
def test_the_backlog_of_a_slow_target_stays_in_the_broker_across_a_deployment(node, kind, tmp_path):
    cluster, sink = node
    with broker(kind, tmp_path) as source:
        sink.deploy(kind, timeout_ms=600_000, background={"max_age_ms": 1000})
        connect(cluster, source, kind)
        sink.responds.clear()
        source.publish(numbered(range(600)))

        def shows_the_rest():
            taken, report = count(cluster, kind), status(cluster, "feed")
            return taken >= 32 and (report["state"] == "blocked" if kind == "mqtt" else report["lag"] == 600 - taken)

        until(shows_the_rest)
        connect(cluster, source, kind, "--memory-mb", 200)
        until(shows_the_rest)
        assert count(cluster, kind) <= WINDOW
        sink.responds.set()
        until(lambda: count(cluster, kind, "succeeded") >= 600)
        until(lambda: [status(cluster, "feed")[name] or 0 for name in ("state", "lag", "reconnects")] == ["connected", 0, 0])
        assert_in_order(bodies(sink, kind), 600)
        assert count(cluster, kind) == 600


def test_a_broken_target_leaves_the_backlog_in_the_broker(node, tmp_path):
    cluster, sink = node
    with broker("redis", tmp_path) as source:
        sink.deploy("broken", retry={"attempts": 1})
        sink.succeeds = False
        source.publish(numbered(range(400)))
        connect(cluster, source, "broken", order="none")
        until(lambda: "keeps failing" in (status(cluster, "feed")["problem"] or ""))
        sink.succeeds = True
        until(lambda: count(cluster, "broken", "succeeded") + count(cluster, "broken", "dead") == 400)
        assert count(cluster, "broken", "dead") < 2 * WINDOW


@pytest.mark.slow
def test_messages_outlast_a_target_that_does_not_start_and_is_then_deleted(node, tmp_path):
    cluster, sink = node
    with broker("redis", tmp_path) as source:
        sink.deploy("gone", command=["false"], retry={"attempts": 1})
        source.publish(numbered(range(100), keys=2))
        connect(cluster, source, "gone")
        until(lambda: any(call.get("problem") for call in cluster.api("GET", "/v1/invocations?function=gone&limit=100")))
        cluster.cli("delete", "gone", "--force")
        os.kill(process_of(cluster, "feed")[0], signal.SIGKILL)
        until(lambda: [status(cluster, "feed")[name] for name in ("state", "sent", "lag")] == ["blocked", 0, 100 - count(cluster, "gone")])
        sink.deploy("gone")
        until(lambda: count(cluster, "gone", "succeeded") == 100)
        assert_in_order(bodies(sink, "gone"), 100)


def test_one_subject_without_order_fills_the_slots_of_an_alias(node, tmp_path):
    cluster, sink = node
    with broker("nats", tmp_path) as source:
        sink.deploy("work")
        cluster.cli("alias", "work", "live", 1)
        sink.deploy("work", command=["false"])
        with pytest.raises(AssertionError, match="work:none"):
            connect(cluster, source, "work:none")
        assert connect(cluster, source, "work:live", order="none")["to"] == "work:live"
        sink.responds.clear()
        source.publish(numbered(range(20), keys=1))
        until(lambda: len(sink.of("work")) == 16)


@pytest.mark.slow
def test_a_connector_that_repeats_whole_batches_is_held_back_too(node, tmp_path):
    cluster, sink = node
    with broker("redis", tmp_path) as source:
        sink.deploy("old", timeout_ms=600_000)
        connect(cluster, source, "old")
        env = process_of(cluster, "feed")[1]
        headers = {"Authorization": f"Bearer {env['MUSTER_KEY']}", "Content-Type": "application/cloudevents-batch+json"}

        def send(first):
            events = [{"specversion": "1.0", "id": str(first + number), "source": "/s", "type": "t"} for number in range(100)]
            return requests.post(env["MUSTER_URL"] + "/events", json.dumps(events), headers=headers, timeout=60).status_code

        sink.responds.clear()
        assert [send(0), send(100), send(0), count(cluster, "old")] == [202, 429, 202, 100]
        sink.responds.set()
        until(lambda: send(100) == 202)


@pytest.mark.slow
def test_deployments_repeat_no_mqtt_message_and_leave_no_subscription(node, tmp_path):
    cluster, sink = node
    with broker("mqtt", tmp_path) as source:
        sink.deploy("sensors")
        connect(cluster, source, "sensors", group="fixed")
        sent, is_done = [], threading.Event()

        def publish():
            with source.publisher() as send:
                while not is_done.wait(0.02):
                    sent.append(str(len(sent)))
                    send(sent[-1].encode())

        publisher = threading.Thread(target=publish)
        publisher.start()
        try:
            for memory_mb in (200, 201, 202):
                assert connect(cluster, source, "sensors", "--memory-mb", memory_mb, group="fixed")["reconnects"] == 0
        finally:
            is_done.set()
            publisher.join()
        until(lambda: sent[-1] in bodies(sink, "sensors"))
        source.path = "orders/k0"
        connect(cluster, source, "sensors", group="fixed")
        source.publish([("other", b"unwanted"), ("k0", b"once"), ("k0", b"last")])
        until(lambda: "last" in bodies(sink, "sensors"))
        assert bodies(sink, "sensors") == [*sent, "once", "last"]


@pytest.mark.slow
def test_a_rabbitmq_message_arrives_whole_each_time_it_is_published(node, tmp_path):
    cluster, sink = node
    with broker("amqp", tmp_path) as source, source.connect() as connection:
        sink.deploy("again")
        channel, data = connection.channel(), gzip.compress(b"tea")
        channel.confirm_delivery()
        properties = pika.BasicProperties(message_id="1", content_encoding="gzip", reply_to="replies", correlation_id="7")
        for _ in range(2):
            channel.basic_publish("", "orders", data, properties)
        connect(cluster, source, "again")
        until(lambda: len(sink.of("again")) == 2)
        channel.basic_publish("", "orders", data, properties)
        until(lambda: len({event["ce-id"] for event in sink.of("again")}) == 3)
        names = ("data", "content-encoding", "ce-replyto", "ce-correlationid", "ce-messageid")
        assert [sink.of("again")[2][name] for name in names] == [data.decode("latin-1"), "gzip", "replies", "7", "1"]
        with pytest.raises(AssertionError, match="only for a stream queue"):
            connect(cluster, source, "again", start="newest")
