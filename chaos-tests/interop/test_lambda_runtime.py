"""What a Lambda function finds around it. Python's built-in runtime and AWS's own must pass the same tests."""

import concurrent.futures
import json
import re

import pytest
from lambda_functions import Function, offline_node
from support import run, tool
from test_lambda import runtime_client

TIME = r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z"
JSON_LOGS = {"LoggingConfig": {"LogFormat": "JSON", "ApplicationLogLevel": "WARN", "LogGroup": "shop"}}
PYTHON = """
import ctypes, logging, os, sys
print("loading")
log = logging.getLogger("shop")
def handler(event, context):
    return eval(event)
"""
NODE = """
let saved = 0;
exports.handler = (event, context, callback) => eval(event);
exports.async = async (event) => eval(event);
exports.streaming = awslambda.streamifyResponse(async (event, stream) => eval(event.headers?.eval ?? event));
"""
both_pythons = pytest.mark.parametrize("name", ["builtin", "awslambdaric"])


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with offline_node(tmp_path_factory.mktemp("runtime")) as started:
        yield started


def python(cluster, name, files=None, **fields):
    client = runtime_client() if name == "awslambdaric" else {}
    return Function(cluster, name, {"app.py": PYTHON, **client, **(files or {})}, **fields)


def node(cluster, **fields):
    tool("node")
    return Function(cluster, "node", {"app.js": NODE, "lib/seven.js": "module.exports = 7"}, **fields)


@both_pythons
def test_the_environment_and_text_records(cluster, name, tmp_path):
    run(tool("gcc"), "-shared", "-xc", "-o", tmp_path / "own.so", "-", input="int seven() { return 7; }")
    with python(cluster, name, {"lib/libown.so": (tmp_path / "own.so").read_bytes()}, env={"PORT": "3000"}) as function:
        first = function.invoke("dict(os.environ)")
        expected = {"AWS_REGION": "eu-west-1", "AWS_DEFAULT_REGION": "eu-west-1", "AWS_EXECUTION_ENV": "AWS_Lambda_python3.12", "PORT": "3000"}
        assert first.result.items() >= expected.items()
        assert re.fullmatch(r"\d{4}/\d\d/\d\d/\[\$LATEST\].+", first.result["AWS_LAMBDA_LOG_STREAM_NAME"])
        assert re.fullmatch(r"Root=1-[0-9a-f]{8}-[0-9a-f]{24};Parent=[0-9a-f]{16};Sampled=[01]", first.result["_X_AMZN_TRACE_ID"])
        assert "\tInit Duration: " in first.tail[-1]
        assert function.invoke("ctypes.CDLL('libown.so').seven()").result == 7

        identity = "[context.invoked_function_arn, context.function_version, context.aws_request_id]"
        latest = function.invoke(identity)
        assert latest.result == [function.arn, "$LATEST", latest.id]
        version = function.aws.publish_version(FunctionName=name)["Version"]
        function.aws.create_alias(FunctionName=name, Name="live", FunctionVersion=version)
        live = function.invoke(identity, Qualifier="live")
        assert (live.result[:2], live.tail[-3]) == ([f"{function.arn}:live", version], f"START RequestId: {live.id} Version: {version}")

        logged = function.invoke("[log.info('hidden'), log.warning('low on %s', 'tea'), context.log('plain')]")
        assert re.fullmatch(
            rf"START RequestId: {logged.id} Version: \$LATEST\n\[WARNING\]\t{TIME}\t{logged.id}\tlow on tea\nplain\nEND RequestId: {logged.id}\n"
            rf"REPORT RequestId: {logged.id}\tDuration: [\d.]+ ms\tBilled Duration: \d+ ms\tMemory Size: 128 MB\tMax Memory Used: [1-9]\d* MB\t",
            "\n".join(logged.tail),
        )
        failed = function.invoke("1 / 0")
        assert (failed.result["requestId"], failed.tail[1]) == (failed.id, "[ERROR] ZeroDivisionError: division by zero")


@both_pythons
def test_json_records_of_python(cluster, name):
    with python(cluster, name, **JSON_LOGS) as function:
        logged = function.invoke("[log.info('hidden'), log.error('no tea', extra={'cups': 2}), context.log_group_name]")
        start, record, report = logged.records
        assert re.fullmatch(r"[\d-]+T[\d:]+Z", record.pop("timestamp")) and logged.result[2] == "shop"
        assert record == {"level": "ERROR", "message": "no tea", "logger": "shop", "requestId": logged.id, "cups": 2}
        assert (start["type"], start["record"]["requestId"]) == ("platform.start", logged.id)
        assert (report["type"], report["record"]["status"], report["record"]["metrics"]["memorySizeMB"]) == ("platform.report", "success", 128)
        _, failure, report = function.invoke("1 / 0").records
        assert (failure["level"], failure["errorType"], report["record"]["status"]) == ("ERROR", "ZeroDivisionError", "error")


def test_a_tail_has_all_output_of_its_invocation_and_no_other(cluster):
    with python(cluster, "tails") as function:
        function.invoke("0")
        for number in range(30):
            tail = function.invoke(f"[print('out'), print({number}, file=sys.stderr), sys.stdout.write('open')]").tail
            assert tail[1:-2] == ["out", str(number), "open"]
        tail = function.invoke("[print(number) for number in range(5000)] and 0").tail
        assert tail[-3] == "4999" and 4000 < len("\n".join(tail)) < 4096
        tail = function.invoke("[os.write(2, b'last words'), os._exit(3)]").tail
        assert tail[1] == "last words" and tail[-1].endswith("Status: error\tError Type: Runtime.ExitError")
        assert re.search(r"Max Memory Used: [1-9]", tail[-1])


@pytest.mark.parametrize("file, code, handler, error", [
    ("app.py", "import missing", "app.handler", "Runtime.ImportModuleError"),
    ("app.py", "def", "app.handler", "Runtime.UserCodeSyntaxError"),
    ("app.py", "", "app.handler", "Runtime.HandlerNotFound"),
    ("app.py", "", "app", "Runtime.MalformedHandlerName"),
    ("app.js", "require('missing')", "app.handler", "Runtime.ImportModuleError"),
    ("app.js", "", "other.handler", "Runtime.ImportModuleError"),
    ("app.js", "}", "app.handler", "Runtime.UserCodeSyntaxError"),
    ("app.mjs", "export const handler = 1", "app.handler", "Runtime.HandlerNotFound"),
])
@pytest.mark.slow
def test_errors_while_loading(cluster, file, code, handler, error):
    tool("node")
    with Function(cluster, "broken", {file: code}, Handler=handler) as function:
        assert function.invoke({}).error == error


def test_the_ways_in_which_a_node_handler_ends(cluster):
    with node(cluster) as function:
        for code, expected in [
            ("setTimeout(() => saved++, 200); callback(null, context.callbackWaitsForEmptyEventLoop)", True),
            ("callback(null, saved); callback(null, 'second')", 1),
            ("callback(null, require('lib/seven'))", 7),
            ("setTimeout(() => saved++, 200); undefined", None),
            ("Promise.resolve(saved)", 2),
            ("callback('refused')", "string"),
            ("throw new RangeError('no')", "RangeError"),
            ("setTimeout(() => { throw new TypeError('late') }); undefined", "TypeError"),
            ("Promise.reject(new Error('lost')); undefined", "Runtime.UnhandledPromiseRejection"),
            # The next invocation arrives while the crashed runtime still exits.
            ("process.on('exit', () => { for (;;); }); setTimeout(() => { throw new EvalError() }); undefined", "EvalError"),
            # The timers keep the event loop busy for longer than the timeout.
            ("setTimeout(() => {}, 1e6); context.callbackWaitsForEmptyEventLoop = false; callback(null, saved)", 0),
            ("context.succeed('now')", "now"),
            ("callback(new URIError('now'))", "URIError"),
        ]:
            ended = function.invoke(code)
            assert (ended.error or ended.result) == expected, code
    with node(cluster, Handler="app.async") as function:
        assert function.invoke("new Promise(() => {})").error == "Runtime.NodeJsExit"


def test_the_records_of_the_console(cluster):
    code = "console.log('%d cups', 2); console.warn({ tea: 0 }); console.error('failed', new TypeError('no')); callback()"
    with node(cluster) as function:
        logged = function.invoke(code)
        for line, record in zip(logged.tail[1:4], ["INFO\t2 cups", "WARN\t{ tea: 0 }", "ERROR\tfailed TypeError: no"], strict=True):
            assert re.fullmatch(rf"{TIME}\t{logged.id}\t{re.escape(record)}", line)
        assert function.invoke("console.log('x'.repeat(300000)); console.log('last'); context.succeed()").tail[-3].endswith("\tlast")
        assert function.invoke("callback('refused')").tail[1].endswith('{"errorType":"string","errorMessage":"refused","trace":[]}')
    with node(cluster, **JSON_LOGS) as function:
        logged = function.invoke(code)
        _, warning, error, _ = logged.records
        assert re.fullmatch(TIME, warning.pop("timestamp"))
        assert warning == {"level": "WARN", "requestId": logged.id, "message": {"tea": 0}}
        assert (error["errorType"], error["errorMessage"], error["stackTrace"][0]) == ("TypeError", "no", "TypeError: no")


def test_concurrent_node_invocations_keep_their_request_ids(cluster):
    # Each waits until both have begun.
    code = "saved++; const wait = setInterval(() => saved > 1 && (clearInterval(wait), console.log(context.awsRequestId), callback()), 5)"
    with node(cluster) as function:
        function.change_spec(concurrency=2, scaling={"max": 1})
        function.aws.get_waiter("function_updated_v2").wait(FunctionName="node", WaiterConfig={"Delay": 0.1})
        with concurrent.futures.ThreadPoolExecutor() as threads:
            for logged in list(threads.map(function.invoke, [code] * 2)):
                assert any(line.endswith(f"\t{logged.id}\tINFO\t{logged.id}") for line in logged.tail)
        assert function.invoke("undefined").result is None


def test_a_node_handler_streams(cluster):
    with node(cluster, Handler="app.streaming") as function:
        code = "awslambda.HttpResponseStream.from(stream, {statusCode: 201, headers: {a: 'b'}}); stream.write('one '); stream.end('two')"
        response = cluster.http("GET", "/function/node", headers={"eval": code})
        assert (response.status_code, response.headers["a"], response.text) == (201, "b", "one two")
        for code, data, is_broken in [
            ("stream.write({a: 1}); stream.end()", b'{"a":1}', False),
            ("throw new Error('early')", b"", True),
            ("stream.write('one'); new Promise((_, fail) => setTimeout(fail, 100, new Error('late')))", b"one", True),
            ("stream.write('never ended')", b"never ended", True),
            ("stream.end()", b"", False),
        ]:
            *chunks, end = function.aws.invoke_with_response_stream(FunctionName="node", Payload=json.dumps(code))["EventStream"]
            assert (b"".join(chunk["PayloadChunk"]["Payload"] for chunk in chunks), "ErrorCode" in end["InvokeComplete"]) == (data, is_broken)
