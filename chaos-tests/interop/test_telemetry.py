"""Traces and logs as OpenTelemetry's own classes read them, and metrics as Prometheus reads them."""

import json
import re
import shutil
import socket

import requests
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from prometheus_client.openmetrics.parser import text_string_to_metric_families

from support import ROOT, Cluster, background, free_port, receiver, run, tool, until

MONITORING = ROOT / "deploy/monitoring"


def test_spans_exemplars_and_logs(tmp_path):
    with receiver(refusals=3) as (url, received), socket.create_server(("127.0.0.1", 0)) as syslog:
        config = f"""[telemetry]
            sample_ratio = 0.0
            traces = {{ url = "{url}/v1/traces", headers = {{ authorization = "private" }} }}
            logs.otlp.url = "{url}/v1/logs"
            logs.loki.url = "{url}/loki"
            logs.syslog.url = "tcp://127.0.0.1:{syslog.getsockname()[1]}" """
        bodies = lambda path: [body for at, _, body in received if at == path]
        with Cluster(tmp_path, config, nodes=1) as cluster:
            cluster.script("traced", "env; echo a line >&2")
            cluster.http("GET", "/function/hello")
            trace, caller = "ab" * 16, "cd" * 8
            env = cluster.http("GET", "/function/traced", headers={"traceparent": f"00-{trace}-{caller}-01"}).text
            assert "OTEL_SERVICE_NAME=traced" in env and f"OTEL_EXPORTER_OTLP_ENDPOINT={url}" in env and "private" not in env

            sent = ExportTraceServiceRequest.FromString(until(lambda: bodies("/v1/traces"))[0])
            spans = sent.resource_spans[0].scope_spans[0].spans
            names = {span.span_id.hex(): span.name for span in spans} | {caller: "caller"}
            parents = {span.name: names[span.parent_span_id.hex()] for span in spans}
            assert parents == {"traced": "caller", "queue": "traced", "cold start": "queue", "function": "traced"}
            assert names[re.search(f"00-{trace}-(.*)-01", env)[1]] == "function"
            assert all(span.trace_id.hex() == trace and span.start_time_unix_nano <= span.end_time_unix_nano for span in spans)

            metrics = cluster.http("GET", "/metrics", headers={"Accept": "application/openmetrics-text"}).text
            samples = [sample for family in text_string_to_metric_families(metrics) for sample in family.samples]
            assert [sample.exemplar.labels for sample in samples if sample.exemplar] == [{"trace_id": trace}]
            assert trace not in cluster.http("GET", "/metrics").text

            until(lambda: 'string_value: "a line"' in str(ExportLogsServiceRequest.FromString(b"".join(bodies("/v1/logs")))))
            streams = lambda: [stream for body in bodies("/loki") for stream in json.loads(body)["streams"]]
            until(lambda: ("traced", "a line") in [(one["stream"]["function"], one["values"][-1][1]) for one in streams()])
            syslog.settimeout(60)
            with syslog.accept()[0] as connection:
                flags = socket.MSG_PEEK | socket.MSG_DONTWAIT
                until(lambda: re.search(rb"\d+ <14>1 \S+Z muster-1 traced i-\S+ stderr - a line", connection.recv(1 << 16, flags)))
            cluster.script("loud", "yes big$(printf %012000d 1) | head -120 >&2")
            cluster.http("GET", "/function/loud")
            until(lambda: b"".join(bodies("/loki")).count(b"big0") == 120)


def test_prometheus_has_data_for_each_panel_and_alert(cluster, tmp_path):
    cluster.http("GET", "/function/hello")
    metrics = cluster.http("GET", "/metrics").text
    run(tool("promtool"), "check", "metrics", input=metrics)
    run(tool("promtool"), "check", "config", "--syntax-only", MONITORING / "prometheus.yml")
    run(tool("promtool"), "test", "rules", MONITORING / "alerts_test.yml")
    alerts = (MONITORING / "alerts.yml").read_text()
    assert set(re.findall(r"muster_\w+", alerts)) <= set(re.findall(r"muster_\w+", metrics))
    # Its dead letter is a problem.
    cluster.deploy("alerting", "exit 1", retry={"attempts": 1})
    assert cluster.http("POST", "/async-function/alerting", data=b"").status_code == 202
    config = (MONITORING / "prometheus.yml").read_text().replace("15s", "1s")
    config = re.sub(r"(?m)^ *(scheme|tls_config):.*\n", "", config)
    (tmp_path / "muster.key").write_text(cluster.key)
    (tmp_path / "prometheus.yml").write_text(re.sub(r"10.0.0.(.):8081", lambda node: cluster.url(int(node[1]))[7:], config))
    shutil.copy(MONITORING / "alerts.yml", tmp_path)
    address = f"127.0.0.1:{free_port()}"
    with background(tool("prometheus"), f"--config.file={tmp_path}/prometheus.yml", f"--storage.tsdb.path={tmp_path}/data",
                    f"--web.listen-address={address}"):
        for panel in json.loads((MONITORING / "grafana.json").read_text())["panels"]:
            query = panel["targets"][0]["expr"].replace("$function", ".*").replace("$__rate_interval", "1m")
            until(lambda: requests.get(f"http://{address}/api/v1/query", {"query": query}).json()["data"]["result"])
        query = 'count(ALERTS{alertname="MusterClusterDegraded",code="jobs_failing",function="alerting"}) == 1'
        until(lambda: requests.get(f"http://{address}/api/v1/query", {"query": query}).json()["data"]["result"])
    cluster.api("DELETE", "/v1/functions/alerting?force=true")
