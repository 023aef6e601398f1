"""The requests of faas-cli, which is in no package registry. If it is installed, it is tried too."""

import json
import re

import pytest
import requests

from support import BIN, Cluster, need_docker, receiver, run, tool, until


@pytest.fixture(scope="module")
def docker(tmp_path_factory):
    """A cluster, and an image from `muster build` that prints a secret."""
    need_docker()
    folder = tmp_path_factory.mktemp("faas")
    image = f"muster-interop/faas:{folder.stat().st_ino}"
    run(BIN / "muster", "new", "f", "--lang", "shell", cwd=folder)
    (folder / "f/handler.sh").write_text('#!/bin/sh\necho "called by $(cat)" >&2; cat /var/openfaas/secrets/*\n')
    run(BIN / "muster", "build", "f", "--tag", image, cwd=folder)
    run("docker", "load", "-i", folder / "f/.muster/image.tar")
    with Cluster(folder, "callbacks.allow_private = true", nodes=1, engine="docker") as cluster:
        yield cluster, image
    run("docker", "rmi", image)


def test_the_requests_of_a_session(docker):
    cluster, image = docker
    system = lambda method, path, body=None: cluster.http(method, f"/system/{path}", body, key="", auth=("admin", cluster.key))
    deployment = {"service": "hi", "image": image, "secrets": ["s"], "labels": {"com.muster.public": "true"},
                  "limits": {"memory": "64Mi"}, "envVars": {"A": "1"}, "annotations": {"a": "b"}}
    for method, path, body, status in [
        ("GET", "info", None, 200),
        ("PUT", "functions", deployment, 404),
        ("POST", "functions", deployment, 400),
        ("PUT", "secrets", {"name": "s", "value": "old"}, 404),
        ("POST", "secrets", {"name": "s", "value": "old"}, 201),
        ("POST", "secrets", {"name": "s", "value": "old"}, 409),
        ("PUT", "secrets", {"name": "s", "rawValue": "bmV3"}, 200),
        ("POST", "functions", deployment, 202),
        ("PUT", "functions", {**deployment, "annotations": {"topic": "cron-function", "schedule": "@every 0s"}}, 400),
        ("PUT", "functions", deployment, 200),
        ("POST", "scale-function/hi", {"replicas": 1}, 202),
        ("GET", "function/hi?namespace=dev", None, 404),
        ("POST", "namespace/", {"name": "dev"}, 501),
        ("GET", "logs?name=hi&tail=x", None, 422),
    ]:
        assert system(method, path, body).status_code == status, (method, path)
    assert cluster.http("GET", "/system/info", key="").headers["WWW-Authenticate"] == 'Basic realm="Restricted"'
    until(lambda: system("GET", "function/hi").json()["availableReplicas"])
    del deployment["service"]
    assert system("GET", "functions").json()[0].items() >= deployment.items()
    answer = requests.post(cluster.url() + "/function/hi.openfaas-fn", "one", headers={"X-Call-Id": "mine"})
    assert (answer.text, answer.headers["X-Call-Id"]) == ("new", "mine")
    with receiver() as (url, received):
        accepted = cluster.http("POST", "/async-function/hi.openfaas-fn", data="two", headers={"X-Callback-Url": url})
        _, headers, body = until(lambda: received)[0]
        assert (body, headers["X-Call-Id"]) == (b"new", accepted.headers["X-Call-Id"])
    until(lambda: json.loads(system("GET", "logs?name=hi&tail=1&follow=false").text)["text"] == "called by two")
    assert 'gateway_function_invocation_total{function_name="hi.openfaas-fn",code="200"} 2' in cluster.http("GET", "/metrics").text
    assert system("DELETE", "secrets", {"name": "s"}).status_code == 200
    assert [system("DELETE", "functions", {"functionName": "hi"}).status_code for _ in range(2)] == [202, 404]


def test_a_call_is_cancelled_by_its_id(cluster):
    cluster.script("cancelled", "sleep 30")
    call = cluster.http("POST", "/async-function/cancelled").headers["X-Call-Id"]
    assert cluster.http("DELETE", f"/async-function/{call}").status_code == 202
    assert cluster.api("GET", f"/v1/invocations/{call}")["state"] == "cancelled"


def test_faas_cli(docker, tmp_path):
    cluster, image = docker
    function = {"image": image, "skip_build": True, "secrets": ["t"], "labels": {"com.muster.public": "true"}}
    (tmp_path / "stack.yaml").write_text(json.dumps({"provider": {"name": "openfaas"}, "functions": {"hey": function}}))
    for command, expected in [
        ("login --password-stdin", "saved"),
        ("version --warn-update=false", "muster"),
        ("secret create t --from-literal old", "Created"),
        ("secret update t --from-literal new", "Updated"),
        ("deploy -f stack.yaml", "202"),
        ("deploy -f stack.yaml", "200"),
        ("diff -f stack.yaml", "no differences"),
        ("ready hey", "is ready"),
        ("list -v", image),
        ("describe hey", r"Status:\s+Ready"),
        ("invoke hey", "new"),
        ("logs hey --tail=false --lines 5 --since 1h", "called by"),
        ("namespace list", "openfaas-fn"),
        ("secret remove t", "Removed"),
        ("remove hey", "Removing"),
    ]:
        env = {"OPENFAAS_URL": cluster.url(), "HOME": str(tmp_path), "OPENFAAS_CONFIG": str(tmp_path)}
        assert re.search(expected, run(tool("faas-cli"), *command.split(), env=env, cwd=tmp_path, input=cluster.key)), command
