"""The code of connectors between real brokers and a stand-in for `/events`, which can refuse at the right moment."""

import base64
import contextlib
import ctypes
import http.server
import json
import re
import socket
import sys
import threading
from datetime import UTC, datetime
from pathlib import Path
from urllib.parse import unquote

import confluent_kafka
import pika
import pytest
import requests
from connected import BROKERS, CONNECTORS, KINDS, assert_in_order, broker, numbered
from offline import offline
from paho.mqtt import client as paho
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from support import background, free_port, until


class Events(http.server.ThreadingHTTPServer):
    """Returns `status` to each request with events, and 400 if one of them has the data `poison`."""

    def __init__(self):
        self.status, self.refused, self.accepted = 202, [], []
        # The response to a request without events, and the number of accepted events from which all are refused.
        self.check_status, self.sources, self.limit = 202, [], sys.maxsize
        server = self

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_POST(self):
                body = self.rfile.read(int(self.headers["Content-Length"]))
                if "ce-id" in self.headers:
                    events = [{name[3:]: unquote(value) for name, value in self.headers.items() if name.startswith("ce-")}]
                    events[0].update(data=body, datacontenttype=self.headers["Content-Type"])
                else:
                    events = [{**event, "data": base64.b64decode(event["data_base64"])} for event in json.loads(body)]
                status = 400 if any(event["data"] == b"poison" for event in events) else server.status if events else server.check_status
                if events and len(server.accepted) >= server.limit:
                    status = 429
                (server.accepted if status == 202 else server.refused).extend(events)
                self.send_response(status)
                self.end_headers()
                self.wfile.write(json.dumps({"sources": server.sources}).encode())

            def log_message(self, *_):
                pass

        super().__init__(("127.0.0.1", 0), Handler)
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def data(self):
        return [event["data"] for event in self.accepted]


@pytest.fixture
def events():
    with offline(), Events() as server:
        yield server
        server.shutdown()


@contextlib.contextmanager
def connector(source, events, first_port=None, **options):
    """Runs until the block ends, and is then killed. Yields a function that returns its report."""
    path, _, query = source.path.partition("?")
    settings = dict.fromkeys(["service", "user", "tls", "password_secret", "ca_secret", "cert_secret"])
    settings.update(kind=source.scheme, source="/test", host="127.0.0.1", port=source.port, path=path)
    settings["options"] = options or dict([query.split("=")] if query else [])
    if first_port:
        settings.update(port=first_port, other_hosts=[{"host": "127.0.0.1", "port": source.port, "service": None}])
    port = free_port()
    env = {"CONNECTOR": json.dumps(settings), "PYTHONPATH": str(CONNECTORS), "PORT": str(port), "MUSTER_FUNCTION": "feed",
           "MUSTER_URL": f"http://127.0.0.1:{events.server_port}", "MUSTER_KEY": "key"}

    def report():
        return requests.get(f"http://127.0.0.1:{port}", timeout=30).json()

    with background(sys.executable, "-m", "connector", env=env) as process:
        report.pid = process.pid
        until(lambda: report()["state"] != "connecting")
        yield report


@pytest.mark.parametrize("kind", KINDS)
def test_a_full_queue_leaves_messages_with_the_broker_and_a_successor_keeps_their_order(kind, events, tmp_path):
    events.status = 429
    with broker(kind, tmp_path) as source:
        with connector(source, events) as report:
            source.publish(numbered(range(5)))
            until(lambda: report()["state"] == "blocked")
            source.publish(numbered(range(5, 1200)))
            until(lambda: report()["lag"] == (None if kind == "mqtt" else 1200))
            assert "429" in report()["problem"] and len({event["id"] for event in events.refused}) <= 500
        events.status = 202
        with connector(source, events) as report:
            until(lambda: len(set(events.data())) == 1200)
            assert_in_order(events.data(), 1200)
            until(lambda: report()["lag"] in (0, None))
        ids = {event["data"]: event["id"] for event in events.accepted}
        assert len(set(ids.values())) == 1200
        assert all((ids[event["data"]] == event["id"]) == source.has_ids for event in events.refused)


@pytest.mark.parametrize("kind", KINDS)
def test_any_bytes_pass_and_a_message_that_cannot_does_not_block(kind, events, tmp_path, capfd):
    typed = {b'{"a": 1}': "application/json", b"{broken": "text/plain; charset=utf-8", b"\xff\x00": "application/octet-stream",
             b"": "text/plain; charset=utf-8", b"[" * 100_000: "text/plain; charset=utf-8"}
    largest = b"\xfe" * (6 << 20)
    with broker(kind, tmp_path) as source, connector(source, events) as report:
        # Kafka's mock drops what follows 5 MiB in a partition. These keys are in different ones.
        source.publish([("b", b"x" * ((6 << 20) + 1)), ("d", largest)])
        source.publish([("ü" * 100, data) for data in [b"first", b"poison", *typed]])
        until(lambda: report()["sent"] == 7)
        small = [event for event in events.accepted if event["partitionkey"].endswith("ü" * 100)]
        assert [(event["data"], event["datacontenttype"]) for event in small[1:]] == list(typed.items())
        assert largest in events.data()
        until(lambda: (report()["set_aside"], report()["reconnects"]) == (2, 0))
    assert "too large: 6291457 bytes" in capfd.readouterr().err


def test_a_new_redis_stream_with_the_same_ids_has_new_events(events, tmp_path):
    with broker("redis", tmp_path) as source, connector(source, events, key="customer"):
        for count, value in enumerate([b"text", b"\xff"], 1):
            source.client.delete("orders")
            source.client.xadd("orders", {"customer": "7", "value": value}, id="1-1")
            until(lambda count=count: len(events.accepted) == count)
    assert [json.loads(data)["value"] for data in events.data()] == ["text", {"base64": "/w=="}]
    assert [len({event[name] for event in events.accepted}) for name in ("id", "partitionkey")] == [2, 1]


def test_a_new_nats_stream_with_the_same_numbers_has_new_events(events, tmp_path):
    with broker("nats", tmp_path) as source, connector(source, events):
        for count in (1, 2):
            source.run(lambda jetstream: jetstream.delete_stream("ORDERS"))
            source.run(lambda jetstream: jetstream.add_stream(name="ORDERS", subjects=[source.path]))
            source.run(lambda jetstream: jetstream.publish("orders.a", b"same", headers={"Id": "7", "traceparent": "00-1"}))
            until(lambda count=count: len({event["id"] for event in events.accepted}) == count)
    assert (events.accepted[0]["headerid"], events.accepted[0]["traceparent"]) == ("7", "00-1")


def test_a_retained_mqtt_message_is_sent_once(events, tmp_path):
    with broker("mqtt", tmp_path) as source:
        client = source.client()
        retained = client.publish("orders/state", b"retained", qos=1, retain=True)
        until(lambda: client.loop() == 0 and retained.is_published())
        for count in (1, 2):
            with connector(source, events):
                # Once the second has arrived, the first and all before it are acknowledged.
                for data in (b"first %d" % count, b"second %d" % count):
                    source.publish([("a", data)])
                    until(lambda data=data: data in events.data())
    assert events.data().count(b"retained") == 1


def test_retained_mqtt_messages_beyond_the_window_survive_a_crash(events, tmp_path):
    events.status = 429
    with broker("mqtt", tmp_path) as source:
        client = source.client()
        sent = [client.publish(f"orders/{number}", b"%d" % number, qos=1, retain=True) for number in range(600)]
        while not sent[-1].is_published():
            assert client.loop() == 0
        with connector(source, events) as report:
            until(lambda: report()["state"] == "blocked")
        events.status = 202
        with connector(source, events):
            source.publish([("last", b"last")])
            until(lambda: b"last" in events.data())
    assert len(events.data()) == len(set(events.data())) == 601


def test_an_mqtt_broker_that_has_lost_its_sessions_is_subscribed_again(events, tmp_path):
    with broker("mqtt", tmp_path) as source, connector(source, events) as report:
        source.kill()
        (source.folder / "mosquitto.db").unlink()
        until(lambda: report()["state"] == "reconnecting")
        source.start()
        until(lambda: report()["state"] == "connected")
        source.publish([("a", b"after")])
        until(lambda: events.data() == [b"after"])


def test_a_broker_with_only_mqtt_3_is_read(events, tmp_path):
    with broker("nats", tmp_path) as server:
        # NATS also speaks MQTT, but not version 5.
        source = BROKERS["mqtt"](tmp_path / "mqtt", free_port)
        server.kill()
        settings = (server.folder / "broker.conf").read_text() + f"server_name: test\nmqtt {{ listen: '127.0.0.1:{source.port}' }}\n"
        server.spawn(server.find(), "-c", server.configure(settings), port=source.port)
        with connector(source, events) as report:
            until(lambda: report()["state"] == "connected")
            source.publish(numbered(range(50)))
            until(lambda: len(events.accepted) == 50)
    assert_in_order(events.data(), 50)


def test_redis_entries_that_are_trimmed_before_their_acknowledgement_do_not_block(events, tmp_path):
    events.status = 429
    with broker("redis", tmp_path) as source:
        with connector(source, events) as report:
            source.publish([("a", b"trimmed")])
            until(lambda: report()["state"] == "blocked")
        source.publish([("a", b"trimmed")] * 3 + [("a", b"kept")])
        source.client.xtrim("orders", 1, approximate=False)
        events.status = 202
        with connector(source, events) as report:
            until(lambda: events.data() == [b"kept"])
            until(lambda: report()["lag"] == 0)


def test_nats_goes_on_after_its_messages_or_its_consumer_are_deleted(events, tmp_path):
    events.status = 429
    with broker("nats", tmp_path) as source:
        source.publish([("a", b"deleted"), ("a", b"kept")])
        with connector(source, events) as report:
            until(lambda: report()["state"] == "blocked")
        source.run(lambda jetstream: jetstream.delete_msg("ORDERS", 1))
        events.status = 202
        with connector(source, events) as report:
            until(lambda: events.data() == [b"kept"] and report()["lag"] == 0)
            source.run(lambda jetstream: jetstream.delete_consumer("ORDERS", "muster-feed"))
            source.publish([("a", b"new")])
            until(lambda: b"new" in events.data())
    assert len({event["id"] for event in events.accepted}) == 2


def test_kafka_records_with_binary_keys_and_headers_or_without_a_value_pass(events, tmp_path):
    with broker("kafka", tmp_path) as source, connector(source, events) as report:
        producer = confluent_kafka.Producer(source.config)
        headers = [("Order-Type", b"tea"), ("binary", b"\xa1\x00"), ("null", None)]
        producer.produce("orders", None, b"\x00\x86", headers=headers)
        producer.produce("orders", b"odd name", b"\x00\x86", headers=[(b"\xff", b"x")])
        producer.produce("orders", b"last", b"\x00\x86")
        assert producer.flush(30) == 0
        until(lambda: events.data() == [b"", b"odd name", b"last"])
        assert report()["reconnects"] == 0
    tombstone = events.accepted[0]
    assert {name: value for name, value in tombstone.items() if name.startswith("header")} == {"headerordertype": "tea"}
    assert tombstone["partitionkey"].startswith("sha256:")
    assert (tombstone["tombstone"], tombstone["keybase64"]) == ("true", "AIY=") and "tombstone" not in events.accepted[2]


@pytest.mark.slow
def test_rabbitmq_goes_on_after_odd_properties_and_with_a_new_queue(events, tmp_path, monkeypatch):
    with broker("amqp", tmp_path) as source, connector(source, events) as report, source.connect() as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        # Some publishers write milliseconds where AMQP has seconds, which Python cannot make a date of.
        monkeypatch.setattr("calendar.timegm", lambda _: 1_700_000_000_000)
        headers = {"at": datetime.now(UTC), "binary": b"\xff", "nested": {"a": [1]}, "number": 7}
        odd = pika.BasicProperties(headers=headers, timestamp=1_700_000_000_000, message_id=b"\xff", content_type=b"\xff")
        channel.basic_publish("", "orders", b"odd", odd)
        until(lambda: events.data() == [b"odd"])
        assert events.accepted[0]["headernumber"] == "7" and "time" not in events.accepted[0]

        until(lambda: report()["lag"] == 0)
        channel.queue_delete("orders")
        until(lambda: "no queue 'orders'" in (report()["problem"] or ""))
        channel.queue_declare("orders", durable=True)
        channel.basic_publish("", "orders", b"new")
        until(lambda: events.data() == [b"odd", b"new"])


def test_an_mqtt_backlog_of_large_messages_fits_into_the_memory(events, tmp_path):
    with broker("mqtt", tmp_path) as source:
        with connector(source, events):
            pass
        source.publish([("a", b"x" * ((32 << 20) + 1)), *[("a", b"\xff" * (4 << 20))] * 50])
        with connector(source, events) as report:
            until(lambda: report()["sent"] == 50)
            peak_kib = int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{report.pid}/status").read_text())[1])
            assert peak_kib < 128 << 10 and (report()["set_aside"], report()["reconnects"]) == (0, 0)


@pytest.mark.parametrize("kind", ["mqtt", "nats", "redis", "kafka"])
def test_only_the_first_start_skips_old_messages_and_a_second_host_is_tried(kind, events, tmp_path):
    with broker(kind, tmp_path) as source:
        source.publish([("a", b"old")])
        if kind == "mqtt":
            client = source.client()
            retained = client.publish("orders/state", b"old", qos=1, retain=True)
            until(lambda: client.loop() == 0 and retained.is_published())
        with connector(source, events, first_port=free_port(), start="newest", field="data") as report:
            assert (report()["state"], report()["lag"] or 0) == ("connected", 0)
        source.publish([("a", b"while away")])
        with connector(source, events, start="newest", field="data", order="none"):
            until(events.data)
    assert events.data() == [b"while away"] and "partitionkey" not in events.accepted[0]


def test_nats_reads_every_stream_under_a_wildcard_and_any_header(events, tmp_path):
    with broker("nats", tmp_path) as source:
        source.path = "*.new"
        source.run(lambda jetstream: jetstream.add_stream(name="EU", subjects=["eu.new"]))
        with connector(source, events) as report, socket.create_connection(("127.0.0.1", source.port)) as raw:
            source.run(lambda jetstream: jetstream.add_stream(name="US", subjects=["us.*", "other"]))
            raw.sendall(b'CONNECT {"verbose":false,"headers":true}\r\nPUB us.old 1\r\nx\r\n')
            heads = [b"NATS/1.0\r\nStatus: 404\r\nReply-To: me\r\n\r\n", b"NATS/1.0 408 \xff\r\n\r\n", b"NATS/1.0\r\n\xff: \xff\r\n\r\n", b"x"]
            for subject in (b"orders.new", b"eu.new", b"us.new"):
                for head in heads:
                    raw.sendall(b"HPUB %s %d %d\r\n%s\r\n" % (subject, len(head), len(head), head))
            until(lambda: report()["problem"] or (len(events.accepted), report()["lag"]) == (12, 0))
            assert (report()["problem"], report()["reconnects"]) == (None, 0)
    assert (events.accepted[0]["headerstatus"], events.accepted[0]["replyto"]) == ("404", "me")


@pytest.mark.parametrize("kind", ["nats", "redis"])
def test_what_cannot_be_read_is_named(kind, events, tmp_path):
    with broker(kind, tmp_path) as source:
        source.kill()
        words, name = {
            "nats": (["-a", "127.0.0.1", "-p", source.port], "NATS without JetStream"),
            "redis": (["--bind", "127.0.0.1", "--port", source.port, "--cluster-enabled", "yes", "--cluster-port", free_port()], "Redis Cluster"),
        }[kind]
        source.spawn(source.find(), *words)
        with connector(source, events) as report:
            assert report()["state"] == "unsupported" and name in report()["problem"], report()


@pytest.mark.parametrize("before, after, is_read", [("orders.a", "orders.>", False), ("orders.>", "orders.a", True)])
def test_a_changed_nats_filter_is_read_unless_it_would_skip_messages(before, after, is_read, events, tmp_path):
    with broker("nats", tmp_path) as source:
        source.run(lambda jetstream: jetstream.add_consumer("ORDERS", durable_name="muster-feed", filter_subject=before))
        source.publish([("a", b"wanted")])
        source.path = after
        with connector(source, events) as report:
            if is_read:
                until(lambda: events.data() == [b"wanted"])
            else:
                assert report()["state"] == "unsupported" and "has the filter orders.a" in report()["problem"], report()


def test_a_full_redis_is_read_beginning_with_what_another_consumer_has_left(events, tmp_path):
    with broker("redis", tmp_path) as source:
        source.publish(numbered(range(700)))
        source.client.xgroup_create("orders", "muster-feed", "0")
        taken = source.client.xreadgroup("muster-feed", "former", {"orders": ">"}, 600)[0][1]
        source.client.xclaim("orders", "muster-feed", "former", 0, [entry[0] for entry in taken], idle=4000)
        source.client.config_set("maxmemory", 1)
        with connector(source, events) as report:
            until(lambda: report()["lag"] == 0)
    assert_in_order(events.data(), 700)


def test_mqtt_properties_arrive(events, tmp_path):
    with broker("mqtt", tmp_path) as source, connector(source, events):
        properties = Properties(PacketTypes.PUBLISH)
        properties.ResponseTopic, properties.CorrelationData = "replies/7", b"\xff"
        properties.UserProperty = [("marked", "\ufeffa"), ("Content-Encoding", "gzip")]
        client = paho.Client(paho.CallbackAPIVersion.VERSION2, protocol=paho.MQTTv5)
        client.connect("127.0.0.1", source.port)
        client.publish("orders/a", b"x", qos=1, properties=properties)
        until(lambda: client.loop(0.05) == 0 and events.accepted)
    assert events.accepted[0].items() >= {"replyto": "replies/7", "correlationidbase64": "/w==", "contentencoding": "gzip"}.items()


def test_a_valid_cloudevent_passes_and_any_other_message_is_wrapped(events, tmp_path):
    own = {"specversion": "1.0", "id": "1", "source": "/shop", "type": "order.paid"}
    start = json.dumps(own)[:-1].encode()
    passed = {b', "data" : {"sum": 1.10} }': b'{"sum": 1.10}', b', "data_base64": "/w=="}': b"\xff", b', "time": null}': b"",
              b', "datacontenttype": "text/plain", "data": "tea"}': b"tea"}
    wrapped = [start + end for end in (b"", b', "Bad": 1}', b', "a": {}}', b', "a": "\\ud800"}', b', "data_base64": 1}', b', "id": ""}')]
    with broker("kafka", tmp_path) as source, connector(source, events, cloudevents="pass") as report:
        producer = confluent_kafka.Producer(source.config)
        producer.produce("orders", b"binary", "k", headers={"X-Tenant": "7", **{f"ce_{name}": value for name, value in own.items()}})
        assert producer.flush(30) == 0
        source.publish([("k", data) for data in [*(start + end for end in passed), *wrapped]])
        until(lambda: report()["sent"] == 11)
    assert events.data() == [b"binary", *passed.values(), *wrapped]
    assert {name: value for name, value in events.accepted[0].items() if name.startswith("header")} == {"headerxtenant": "7"}
    assert [event.items() >= {**own, "partitionkey": "k"}.items() for event in events.accepted] == [True] * 5 + [False] * 6


@pytest.mark.slow
def test_kafka_offsets_are_committed_again_while_nothing_is_accepted(events, tmp_path):
    with broker("kafka", tmp_path) as source, connector(source, events) as report:
        source.publish([("a", b"first")])
        partition = int(until(lambda: events.accepted)[0]["partition"])
        events.status = 429
        source.publish([("a", b"held")])
        until(lambda: report()["state"] == "blocked")
        with contextlib.closing(confluent_kafka.Consumer({**source.config, "group.id": "muster-feed"})) as group:
            position = [confluent_kafka.TopicPartition("orders", partition, 0)]
            until(lambda: group.committed(position)[0].offset == 1)
            # The mock lets no offset expire, so this stands for it.
            group.commit(offsets=position, asynchronous=False)
            until(lambda: group.committed(position)[0].offset == 1)


@pytest.mark.slow
def test_mqtt_heartbeats_continue_while_the_inbox_is_full(events, tmp_path):
    events.status = 429
    with broker("mqtt", tmp_path) as source:
        source.kill()
        settings = (source.folder / "broker.conf").read_text() + "max_keepalive 10\nlog_type all\n"
        source.spawn(source.find(), "-c", source.configure(settings))
        with connector(source, events) as report:
            source.publish([("a", b"x" * (1 << 20))] * 60)
            until(lambda: (source.folder / "log").read_text().count("Received PINGREQ from muster-feed") > 8)
            events.status = 202
            until(lambda: report()["sent"] == 60)
            assert report()["reconnects"] == 0


@pytest.mark.slow
def test_rabbitmq_keeps_the_large_messages_that_would_stop_the_heartbeats(events, tmp_path):
    events.status = 429
    with broker("amqp", tmp_path) as source, source.connect() as connection:
        source.publish([("a", bytes([number]) * (1 << 20)) for number in range(60)])
        with connector(source, events) as report:
            until(lambda: report()["state"] == "blocked")
            channel = connection.channel()
            until(lambda: channel.queue_declare("orders", passive=True).method.message_count == 52)
            events.status = 202
            until(lambda: report()["sent"] == 60)
            assert [data[0] for data in events.data()] == list(range(60)) and report()["reconnects"] == 0


@pytest.mark.slow
def test_a_rabbitmq_stream_is_read_once_from_its_position(events, tmp_path):
    with broker("amqp", tmp_path) as source, source.connect() as connection:
        channel = connection.channel()
        channel.confirm_delivery()

        def create(kind):
            channel.queue_delete("orders")
            channel.queue_declare("orders", durable=True, arguments={"x-queue-type": kind})

        def arrive(numbers, **options):
            sent = [b"%d" % number for number in numbers]
            for data in sent:
                channel.basic_publish("", "orders", data)
            events.accepted.clear()
            with connector(source, events, **options) as report:
                until(lambda: report()["problem"] or (report()["sent"] >= len(sent) and report()["lag"] == 0))
                assert (report()["problem"], events.data()) == (None, sent)

        create("stream")
        arrive(range(600))
        arrive(range(600, 610))
        with connector(source, events, group="late", start="newest"):
            events.accepted.clear()
            channel.basic_publish("", "orders", b"new")
            assert until(events.data) == [b"new"]
        for kind in ("stream", "quorum"):
            create(kind)
            arrive(range(3))


@pytest.mark.parametrize("first_check", [202, 404])
def test_the_backlog_of_an_earlier_mqtt_topic_arrives_and_a_foreign_message_is_counted(first_check, events, tmp_path, capfd):
    with broker("mqtt", tmp_path) as source:
        with connector(source, events, group="fixed"):
            pass
        source.publish([("foreign", b"foreign"), ("old", b"old"), ("new", b"new")])
        source.path = "orders/new"
        events.check_status, events.sources = first_check, ["mqtt://broker/orders/old", "mqtt://broker/orders/new"]
        with connector(source, events, group="fixed") as report:
            events.check_status = 202
            until(lambda: b"new" in events.data())
            assert (events.data(), report()["set_aside"]) == ([b"old", b"new"], 1)
    assert "of orders/foreign: no version" in capfd.readouterr().err


@pytest.mark.slow
def test_the_rabbitmq_prefetch_follows_the_target_without_a_redelivery(events, tmp_path):
    with broker("amqp", tmp_path) as source, source.connect() as connection:
        channel = connection.channel()

        def prefetched():
            return 2000 - len(events.accepted) - channel.queue_declare("orders", passive=True).method.message_count

        for kind in ("classic", "quorum"):
            channel.queue_delete("orders")
            channel.queue_declare("orders", durable=True, arguments={"x-queue-type": kind})
            channel.queue_bind("orders", "amq.topic", "#")
            source.publish(numbered(range(2000)))
            events.accepted, events.limit = [], 0
            with connector(source, events) as report:
                until(lambda: prefetched() == 32)
                events.limit = 600
                until(lambda: len(events.accepted) >= 600 and prefetched() == 500)
                events.limit = 2000
                until(lambda: (report()["sent"], report()["lag"]) == (2000, 0))
            assert_in_order(events.data(), 2000)
            assert all("deliveryid" in event for event in events.accepted)


def test_a_kafka_header_name_that_is_not_utf8_does_not_block(events, tmp_path):
    with broker("kafka", tmp_path) as source, connector(source, events) as report:
        # The C library writes a name as it is. The numbers are those of `rd_kafka_vtype_t`.
        library, data = source.library, b"odd"
        topic, value, header = (1, b"orders"), (4, data, ctypes.c_size_t(len(data))), (9, b"\xff", b"x", ctypes.c_ssize_t(1))
        library.rd_kafka_brokers_add(source.handle, source.config["bootstrap.servers"].encode())
        assert library.rd_kafka_producev(source.handle, *topic, *value, *header, 0) == 0
        until(lambda: events.data() or report()["reconnects"])
        assert (events.data(), report()["reconnects"]) == ([data], 0)


def test_kafka_keys_and_headers_count_for_the_memory(monkeypatch):
    monkeypatch.syspath_prepend(CONNECTORS)
    from connector.message import Message
    from connector.sources.kafka import memory_of

    large = b"x" * (1 << 20)
    assert memory_of(Message("1", large, "orders", b"", None, headers={"large": large, "null": None})) > 2 << 20
