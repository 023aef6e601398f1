"""boto3, the AWS CLI and AWS' runtimes."""

import base64
import concurrent.futures
import contextlib
import copy
import datetime
import importlib.metadata
import io
import json
import zipfile
from unittest import mock

import pytest
import requests
from botocore.exceptions import ClientError, WaiterError

from support import ROOT, TARGET, Cluster, lacks, need_docker, run, tool, until, zip_of

HANDLER = """
import os, sys, time
runs = 0
def handler(event, context):
    global runs
    runs += 1
    print("got", event)
    return eval(event.get("eval") or event.get("headers", {}).get("eval") or "event")
"""


def create(aws, name, files={"app.py": HANDLER}, **fields):
    fields = {"Runtime": "python3.12", "Handler": "app.handler", "Timeout": 30, "Code": {"ZipFile": zip_of(files)}, **fields}
    aws.create_function(FunctionName=name, Role="arn:aws:iam::1:role/r", **fields)
    aws.get_waiter("function_active_v2").wait(FunctionName=name)


def call(aws, name, expression, **fields):
    """The result of a Python expression in the function, or the type of its error."""
    answer = aws.invoke(FunctionName=name, Payload=json.dumps({"eval": expression}), **fields)
    result = json.load(answer["Payload"])
    return result["errorType"] if "FunctionError" in answer else result


def refusal(operation, **fields):
    with pytest.raises(ClientError) as raised:
        operation(**fields)
    assert raised.value.response["Error"]["Message"]
    return raised.value.response["Error"]["Code"]


def runtime_client():
    files = importlib.metadata.files("awslambdaric") + importlib.metadata.files("simplejson")
    return {str(file): file.read_binary() for file in files if ".." not in str(file) and file.suffix != ".pyc"}


@pytest.mark.parametrize("name", ["builtin", "awslambdaric"])
def test_results_and_errors(cluster, name):
    aws = cluster.aws()
    create(aws, name, {"app.py": HANDLER, **(runtime_client() if name == "awslambdaric" else {})}, MemorySize=256)
    context = base64.b64encode('{"custom": {"a": "é"}, "client": {"app_title": "t"}}'.encode()).decode()
    for expression, expected in [
        ("'awslambdaric' in sys.modules", name == "awslambdaric"),
        ("[context.function_name, context.memory_limit_in_mb, context.client_context.custom]", [name, "256", {"a": "é"}]),
        ("context.client_context.client.app_title", "t"),
        ("__import__('decimal').Decimal(10**20 + 1)", 10**20 + 1),
        ("1 / 0", "ZeroDivisionError"),
        ("{1}", "Runtime.MarshalError"),
        ("'x' * 7_000_000", "Function.ResponseSizeTooLarge"),
        ("os._exit(3)", "Runtime.ExitError"),
        ("'alive'", "alive"),
    ]:
        assert call(aws, name, expression, ClientContext=context) == expected
    tail = aws.invoke(FunctionName=name, Payload='{"n": 7}', LogType="Tail")["LogResult"]
    assert b"got {'n': 7}" in base64.b64decode(tail)
    events = list(aws.invoke_with_response_stream(FunctionName=name, Payload='{"eval": "5"}')["EventStream"])
    assert events == [{"PayloadChunk": {"Payload": b"5"}}, {"InvokeComplete": {}}]
    assert aws.invoke(FunctionName=name, InvocationType="DryRun")["StatusCode"] == 204
    assert refusal(aws.invoke, FunctionName=name, Payload="{") == "InvalidRequestContentException"
    assert refusal(aws.invoke, FunctionName=name + ":9") == "ResourceNotFoundException"

    spec = cluster.api("GET", f"/v1/functions/{name}")["spec"]
    cluster.api("PUT", f"/v1/functions/{name}", {**spec, "concurrency": 2, "timeout_ms": 2000})
    aws.get_waiter("function_updated_v2").wait(FunctionName=name)
    assert call(aws, name, "os.environ['AWS_LAMBDA_MAX_CONCURRENCY']") == "2"
    assert [call(aws, name, "time.sleep(99)"), call(aws, name, "1")] == ["Sandbox.Timedout", 1]


def test_a_repeated_try_gets_the_first_answer(cluster):
    create(cluster.aws(), "once")
    impatient = cluster.aws(2, read_timeout=1, retries={"total_max_attempts": 8})
    answer = impatient.invoke(FunctionName="once", Payload='{"eval": "time.sleep(2) or runs"}')
    assert answer["ResponseMetadata"]["RetryAttempts"] > 0 and json.load(answer["Payload"]) == 1
    assert len(cluster.api("GET", "/v1/invocations?function=once")) == 1


def test_versions_aliases_and_settings(cluster):
    aws, f = cluster.aws(), {"FunctionName": "life"}
    create(aws, "life", Environment={"Variables": {"V": "old"}})
    assert refusal(create, aws=aws, name="life") == "ResourceConflictException"
    first = aws.publish_version(**f)
    aws.create_alias(**f, Name="PROD", FunctionVersion=first["Version"])
    aws.update_function_configuration(**f, Environment={"Variables": {"V": "new"}})
    aws.get_waiter("function_updated_v2").wait(**f)
    assert [call(aws, name, "os.environ['V']") for name in ("life", "life:PROD", first["FunctionArn"])] == ["new", "old", "old"]
    assert refusal(aws.update_function_configuration, **f, RevisionId=first["RevisionId"]) == "PreconditionFailedException"
    routing = {"AdditionalVersionWeights": {"2": 0.75}}
    assert aws.update_alias(**f, Name="PROD", RoutingConfig=routing)["RoutingConfig"] == routing
    assert [one["Version"] for one in aws.list_versions_by_function(**f)["Versions"]] == ["$LATEST", "1", "2"]
    with concurrent.futures.ThreadPoolExecutor() as threads:
        list(threads.map(lambda tag: aws.tag_resource(Resource="life", Tags={tag: "1"}), "abcd"))
    assert sorted(aws.get_function(**f)["Tags"]) == list("abcd"), "changes at the same time do not undo each other"
    aws.put_function_concurrency(**f, ReservedConcurrentExecutions=0)
    assert until(lambda: refusal(aws.invoke, **f)) == "TooManyRequestsException"
    for name in ("life:1", "life:$LATEST"):
        assert refusal(aws.delete_function, FunctionName=name) == "InvalidParameterValueException"
    aws.delete_function(**f)
    assert refusal(aws.get_function, **f) == "ResourceNotFoundException"


def test_events_reach_their_destination(cluster):
    aws = cluster.aws()
    create(aws, "source"), create(aws, "sink")
    destination = {"OnFailure": {"Destination": "arn:aws:lambda:eu-west-1:0:function:sink"}}
    aws.put_function_event_invoke_config(FunctionName="source", MaximumRetryAttempts=0, DestinationConfig=destination)
    assert aws.invoke(FunctionName="source", InvocationType="Event", Payload='{"eval": "1/0"}')["StatusCode"] == 202
    until(lambda: "'requestPayload': {'eval': '1/0'}" in cluster.cli("logs", "sink"))


def test_signatures_and_permissions(cluster):
    key, f = cluster.account("signer", signing=True), {"FunctionName": "arn:aws:lambda:eu-west-1:0:function:hello"}
    aws = cluster.aws(2, signing=key)
    assert refusal(aws.invoke, **f, InvocationType="DryRun") == "AccessDeniedException"
    assert refusal(create, aws=aws, name="mine") == "AccessDeniedException"
    cluster.cli("grant", "signer", "hello")
    answer = aws.invoke(**f, Qualifier="$LATEST", Payload="1", LogType="Tail")
    assert answer["Payload"].read() == b"Hello, 1!\n" and "LogResult" not in answer
    assert refusal(cluster.aws(signing={**key, "key": "wrong"}).invoke, **f) == "InvalidSignatureException"
    with mock.patch("botocore.auth.get_current_datetime", lambda: datetime.datetime(2020, 1, 1)):
        assert refusal(aws.invoke, **f) == "InvalidSignatureException"
    tampered = cluster.aws(signing=key)
    tampered.meta.events.register("before-send", lambda request, **_: setattr(request, "body", b"2"))
    assert refusal(tampered.invoke, **f, Payload="1") == "InvalidSignatureException"
    stored = [file for file in (cluster.folder / "state/node1").rglob("db") if file.is_file()]
    assert stored and not any(key["key"].encode() in file.read_bytes() for file in stored)
    successor = cluster.api("POST", f"/v1/accounts/signer/keys/{key['id']}/rotate")
    cluster.cli("keys", "revoke", "signer", key["id"])
    assert refusal(aws.invoke, **f) == refusal(cluster.aws(token="mk_x").invoke, **f) == "UnrecognizedClientException"
    cluster.aws(signing=successor).invoke(**f)


def test_function_urls(cluster):
    create(cluster.aws(), "web")
    url = cluster.aws().create_function_url_config(FunctionName="web", AuthType="NONE")["FunctionUrl"]
    forged = {"X-Amz-Invocation-Type": "RequestResponse", "Muster-Account": "root", "Cookie": "a=1; b=2"}
    event = requests.post(url + "a%20b?x=1&x=2", b"\xff", headers=forged).json()
    expected = {"rawPath": "/a%20b", "cookies": ["a=1", "b=2"], "queryStringParameters": {"x": "1,2"}, "body": "/w=="}
    assert event.items() >= expected.items() and event["requestContext"]["accountId"] == "anonymous"
    assert cluster.key not in requests.get(url, headers={"X-Amz-Security-Token": cluster.key}).text
    stranger = cluster.account("stranger")["key"]
    assert refusal(cluster.aws(token=stranger).invoke, FunctionName="web") == "AccessDeniedException"
    assert cluster.http("GET", "/function/web", key=stranger).ok
    result = {"statusCode": 201, "headers": {"Content-Length": 99}, "cookies": ["a=1", "b=2"], "body": "aGk=", "isBase64Encoded": True}
    answer = requests.get(url, headers={"eval": repr(result)})
    assert (answer.status_code, answer.text, len(answer.cookies)) == (201, "hi", 2)
    assert requests.get(url, headers={"eval": "1/0"}).status_code == 502
    listed = lambda: [one["FunctionUrl"] for one in cluster.aws().list_function_url_configs(FunctionName="web")["FunctionUrlConfigs"]]
    assert listed() == [url]
    cluster.aws().delete_function_url_config(FunctionName="web")
    assert listed() == []
    assert requests.get(url).status_code == 401


def test_hostile_uploads(cluster):
    assert "128 KiB" in cluster.http("POST", "/2015-03-31/functions", {"Publish": "x" * 200_000}).text
    overlapping = io.BytesIO()
    with zipfile.ZipFile(overlapping, "w") as archive:
        archive.writestr("a", "x" * 9000)
        archive.filelist.append(copy.copy(archive.filelist[0]))
        archive.filelist[1].filename = "b"
    with pytest.raises(ClientError, match="overlap"):
        create(cluster.aws(), "bomb", Code={"ZipFile": overlapping.getvalue()})


def test_an_upload_cannot_write_below_a_link(cluster):
    if cluster.engine != "sandbox":
        lacks("sandbox", "this host allows none")
    linked = io.BytesIO()
    with zipfile.ZipFile(linked, "w") as archive:
        archive.writestr("a", "b")
        archive.filelist[0].external_attr = 0o120777 << 16
        archive.writestr("a/app.py", "")
    with contextlib.suppress(WaiterError):
        create(cluster.aws(), "linked", Code={"ZipFile": linked.getvalue()})
    assert "below a link" in cluster.http("GET", "/function/linked").text


def test_code_that_cannot_run(cluster):
    aws = cluster.aws()
    for code in ({"ZipFile": b"no zip"}, {"ZipFile": zip_of({"../app.py": ""})}, {"S3Bucket": "bucket"}):
        assert refusal(create, aws=aws, name="broken", Code=code) == "InvalidParameterValueException"
    create(aws, "broken", {"app.py": "import missing"})
    assert call(aws, "broken", "1") == "Runtime.ImportModuleError"
    aws.delete_function(FunctionName="broken")


def test_the_aws_cli_and_node(cluster, tmp_path):
    tool("node")
    cluster.account("cli", "developer")
    (tmp_path / "credentials").write_text("[default]\n" + cluster.cli("keys", "create", "cli", "--signing"))
    env = {"AWS_ENDPOINT_URL": cluster.url(), "AWS_DEFAULT_REGION": "us-east-1", "AWS_SHARED_CREDENTIALS_FILE": "credentials"}
    aws = lambda words: run(tool("aws"), "lambda", *words.split(), "--function-name", "js", env=env, cwd=tmp_path)
    for command, files, expected in [
        ("create-function --runtime nodejs22.x --handler i.h --role r", {"i.mjs": "export const h = async (e) => e + 1"}, "42"),
        ("update-function-code", {"i.js": "exports.h = (e, _, done) => setTimeout(done, 1, null, e + 2)"}, "43"),
    ]:
        (tmp_path / "f.zip").write_bytes(zip_of(files))
        aws(f"{command} --zip-file fileb://f.zip"), aws("wait function-updated-v2"), aws("invoke --payload 41 out")
        assert (tmp_path / "out").read_text() == expected


@pytest.fixture(scope="module")
def bootstrap():
    target = TARGET / "interop"
    run("cargo", "rustc", "--locked", "--target-dir", target, "--", "-Ctarget-feature=+crt-static", cwd=ROOT / "chaos-tests/interop/rust")
    return (target / "debug/bootstrap").read_bytes()


def test_the_runtime_for_rust_streams(cluster, bootstrap):
    aws = cluster.aws()
    create(aws, "rust", {"bootstrap": bootstrap}, Runtime="provided.al2023")
    assert call(aws, "rust", "") == {"arguments": []}
    answer = cluster.http("GET", "/function/rust/stream")
    assert (answer.status_code, answer.text) == (200, "one two")
    for path, is_broken in [("/stream", False), ("/break", True)]:
        answer = aws.invoke_with_response_stream(FunctionName="rust", Payload=json.dumps({"rawPath": path}))
        assert ("ErrorCode" in list(answer["EventStream"])[-1]["InvokeComplete"]) == is_broken


def test_an_image_on_docker(tmp_path, bootstrap):
    need_docker()
    (tmp_path / "bootstrap").write_bytes(bootstrap)
    image = f"muster-interop/lambda:{tmp_path.stat().st_ino}"
    run("sh", "-c", f"""tar c --mode 755 bootstrap | docker import -c 'ENTRYPOINT ["/bootstrap"]' -c 'CMD ["a"]' - {image}""", cwd=tmp_path)
    try:
        with Cluster(tmp_path, nodes=1, engine="docker") as cluster:
            aws = cluster.aws()
            for name, config in [("a", {}), ("b", {"Command": ["b"]})]:
                aws.create_function(FunctionName=name, Role="r", PackageType="Image", Code={"ImageUri": image}, ImageConfig=config)
                assert call(aws, name, "") == {"arguments": [name]}
    finally:
        run("docker", "rmi", image)
