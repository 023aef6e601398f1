"""`muster connect` with real brokers. Kafka is librdkafka's mock cluster."""

import json
import os
import re
import signal
import subprocess
from functools import partial
from urllib.parse import quote

import pytest
import requests
from connected import (
    BROKERS,
    KINDS,
    PASSWORD,
    USER,
    Sink,
    assert_in_order,
    broker,
    numbered,
    process_of,
    status,
)
from offline import offline
from support import BIN, ROOT, Cluster, run, tool, until


def certificate(folder, names):
    folder.mkdir()
    run(tool("openssl"), "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=test",
        "-addext", f"subjectAltName={names}", "-keyout", folder / "server.key", "-out", folder / "server.pem")
    return folder


def client_certificate(folder):
    """Signed by the server's certificate. Returns it with its key."""
    pem = run(tool("openssl"), "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=client",
              "-addext", "basicConstraints=CA:false", "-CA", folder / "server.pem", "-CAkey", folder / "server.key", "-keyout", "-")
    (folder / "client.pem").write_text(pem)
    return pem


@pytest.fixture(scope="class")
def node(request, tmp_path_factory):
    """It pauses idle instances at once, which must not happen to a connector."""
    engine = getattr(request, "param", None)
    with offline(), Cluster(tmp_path_factory.mktemp("node"), "agent.pause_idle_after_ms = 100", 1, engine) as cluster, Sink(cluster) as sink:
        yield cluster, sink


@pytest.mark.parametrize("node", [None, pytest.param("process", marks=pytest.mark.slow)], indirect=True)
class TestEachBroker:
    @pytest.mark.parametrize("kind", KINDS)
    def test_messages_arrive_through_a_service_with_tls_and_a_password(self, node, kind, tmp_path):
        cluster, sink = node
        # A Kafka client also checks the address that the broker advertises.
        tls = certificate(tmp_path / "tls", "DNS:my-bus.internal" + ",IP:127.0.0.1" * (kind == "kafka"))
        secrets = {"ca": (tls / "server.pem").read_text()}
        # One engine is tested with a client certificate, and the other without.
        if cluster.engine == "process":
            secrets["cert"] = client_certificate(tls)
        with broker(kind, tmp_path, tls) as source:
            sink.deploy(kind)
            cluster.cli("service", "set", "my-bus", f"127.0.0.1:{source.port}")
            for name, pem in secrets.items():
                cluster.cli("secret", "set", name, input=pem)
            login = "" if kind == "kafka" else f"{USER}:{quote(PASSWORD, safe='')}@"
            url = source.url(f"{login}my-bus.internal")
            shown = cluster.cli("connect", "feed", "--from", url, "--to", kind, *(f"--{name}-secret={name}" for name in secrets), "-o", "json")
            assert json.loads(shown)["state"] == "connected", shown
            source.publish(numbered(range(50)))
            until(lambda: len(sink.of(kind)) == 50)
            assert_in_order([event["data"] for event in sink.of(kind)], 50)
            first = next(event for event in sink.of(kind) if event["data"] == '{"key": 0, "n": 0}')
            assert (first["ce-type"], first["content-type"]) == (f"dev.muster.{kind}.message.v1", "application/json")
            assert first["ce-source"].startswith(f"{kind}://my-bus.internal:") and first["ce-partitionkey"].endswith("k0")
            until(lambda: status(cluster, "feed")["lag"] == (None if kind == "mqtt" else 0))
            until(lambda: re.search(rf"feed +\S+ +{kind} +connected", cluster.cli("connect", "list")))
            public = cluster.cli("functions", "feed", "-o", "json") + cluster.cli("logs", "feed") + shown + json.dumps(first)
            assert "s3cr3t" not in public

            other = certificate(tmp_path / "other", "DNS:my-bus.internal")
            cluster.cli("secret", "set", "ca", input=(other / "server.pem").read_text())
            until(lambda: "certificate verify failed" in (status(cluster, "feed")["problem"] or ""))
            cluster.cli("connect", "delete", "feed")
            assert [secret["name"] for secret in cluster.api("GET", "/v1/secrets")] == list(secrets)


@pytest.mark.parametrize("node", ["process"], indirect=True)
class TestOneBroker:
    def test_the_key_sends_events_to_the_target_and_nothing_else(self, node, tmp_path):
        cluster, sink = node
        sink.deploy("target")
        sink.deploy("curious", events=[{"source": "*"}], public=True)
        with broker("redis", tmp_path) as source:
            (tmp_path / "files/feed").mkdir(parents=True)
            (tmp_path / "files/feed/connector.toml").write_text(f"from = '{source.url()}'\nto = 'target'")
            cluster.cli("apply", tmp_path / "files")
            cluster.cli("connect", "feed", "--from", source.url(), "--to", "target")
            assert cluster.api("GET", "/v1/functions/feed")["version"] == 1, "the same settings give the same function"

            env = process_of(cluster, "feed")[1]
            event = {"ce-specversion": "1.0", "ce-id": "1", "ce-source": "/other", "ce-type": "t"}

            def send(method, url):
                return requests.request(method, url, headers={"Authorization": f"Bearer {env['MUSTER_KEY']}", **event}, timeout=30)

            assert len(send("POST", env["MUSTER_URL"] + "/events").json()["invocations"]) == 1
            for url in (env["MUSTER_URL"], cluster.url()):
                for path in ("/function/target", "/async-function/target", "/function/curious", "/function/feed"):
                    assert send("POST", url + path).status_code == 403, path
                assert send("GET", url + "/v1/functions").status_code in (401, 404)
            assert send("POST", cluster.url() + "/events").status_code == 401

            source.publish([("k", b"x" * size) for size in (6 << 20, (6 << 20) + 1, 2)])
            until(lambda: [event["size"] for event in sink.of("target")] == [0, 6 << 20, 2])
            assert "set aside" in cluster.cli("logs", "feed") and not sink.of("curious")

            cluster.cli("delete", "target", "--force")
            source.publish([("k", b"kept")])
            until(lambda: [status(cluster, "feed")[name] for name in ("state", "lag")] == ["blocked", 1])
            sink.deploy("target")
            until(lambda: sink.of("target")[-1]["data"] == "kept")
            cluster.cli("connect", "delete", "feed")
            assert send("POST", env["MUSTER_URL"] + "/events").status_code == 401

    def test_a_function_is_not_taken_for_a_connector(self, node):
        cluster, sink = node
        sink.deploy("plain")
        for words, problem in [("plain --from redis://127.0.0.1:1/s --to other", "not a connector"), ("delete plain", "not a connector"),
                               ("feed --from redis://127.0.0.1:1/s --to missing", "`missing`")]:
            done = subprocess.run([BIN / "muster", "connect", *words.split()], capture_output=True, text=True, check=False,
                                  env={"MUSTER_URL": cluster.url(), "MUSTER_KEY": cluster.key})
            assert done.returncode == 1 and problem in done.stderr, done.stderr

    def test_the_guide_works_when_pasted(self, node, tmp_path):
        cluster, _ = node
        with broker("redis", tmp_path) as source:
            (block,) = re.findall(r"```sh\n(.*?)```", (ROOT / "docs/guides/connectors.md").read_text(), re.DOTALL)
            env = {"MUSTER_URL": cluster.url(), "MUSTER_KEY": cluster.key}
            run("bash", "-ec", f"PATH={BIN}:$PATH\n" + block.replace("6379", str(source.port)), env=env, cwd=tmp_path)
            until(lambda: "succeeded" in cluster.cli("calls", "orders"))


@pytest.mark.slow
@pytest.mark.parametrize("kind", BROKERS)
def test_10000_messages_arrive_in_order_while_everything_is_killed(kind, tmp_path):
    count, step = 10_000, 1_000
    with offline(), Cluster(tmp_path) as cluster, Sink(cluster) as sink, broker(kind, tmp_path) as source:
        def restart_broker():
            source.kill()
            until(lambda: status(cluster, "feed")["state"] == "reconnecting")
            source.start()

        def restart_leader():
            leader = until(lambda: cluster.api("GET", "/v1/cluster")["leader"])
            cluster.dev("kill", leader)
            until(lambda: cluster.api("GET", "/v1/cluster", node=leader % 3 + 1)["leader"] not in (leader, None))
            cluster.dev("restart", leader)

        def arrived():
            return len({event["data"] for event in sink.of("orders")})

        sink.deploy("orders")
        cluster.cli("service", "set", "bus", f"127.0.0.1:{source.port}")
        cluster.cli("connect", "feed", "--from", source.url("bus.internal"), "--to", "orders")
        for number, start in enumerate(range(0, count, step)):
            until(lambda: status(cluster, "feed")["state"] == "connected")
            pid = process_of(cluster, "feed")[0]
            # They are more than the connector takes at once, and the fault comes when the first has run.
            os.kill(pid, signal.SIGSTOP)
            source.publish(numbered(range(start, start + step)))
            os.kill(pid, signal.SIGCONT)
            until(lambda start=start: arrived() > start)
            [partial(os.kill, pid, signal.SIGKILL), restart_broker, restart_leader][number % 3]()
            until(lambda start=start: arrived() == start + step, seconds=600)
        until(lambda: status(cluster, "feed")["lag"] in (0, None))
        until(lambda: not cluster.api("GET", "/v1/invocations?function=orders&state=queued"))

        events = sink.of("orders")
        assert_in_order([event["data"] for event in events], count)
        # An attempt that loses its node is repeated under the same id, as for any async invocation.
        invocations = len({event["muster-invocation-id"] for event in events})
        print(f"{kind}: {count} messages, {invocations} invocations, {len(events)} attempts")
        assert invocations == count or not source.has_ids
