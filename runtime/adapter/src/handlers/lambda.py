"""Runs a handler for AWS Lambda, such as `app.handler`: with AWS' runtime client if it is installed, else by itself."""
import decimal, http.client, importlib.util, json, logging, os, runpy, sys, time, traceback, types

sys.path[0] = os.getcwd()
if importlib.util.find_spec("awslambdaric"):
    runpy.run_module("awslambdaric", run_name="__main__")
    sys.exit()


def ask(method, path, body=None):
    api.request(method, "/2018-06-01/runtime/" + path, body)
    answer = api.getresponse()
    return answer.headers, answer.read()


def report(path, error, kind=None):
    traceback.print_exc(file=sys.stdout)
    stack = traceback.format_tb(error.__traceback__)[1:]
    failure = {"errorMessage": str(error), "errorType": kind or type(error).__name__, "stackTrace": stack}
    ask("POST", path + "/error", json.dumps(failure))


def load(name):
    module, _, function = name.rpartition(".")
    kinds = {ImportError: "Runtime.ImportModuleError", SyntaxError: "Runtime.UserCodeSyntaxError"}
    try:
        loaded = importlib.import_module(module.replace("/", "."))
        kinds = {AttributeError: "Runtime.HandlerNotFound"}
        return getattr(loaded, function)
    except Exception as error:
        report("init", error, next((kind for base, kind in kinds.items() if isinstance(error, base)), None))
        sys.exit(1)


def context(headers):
    deadline = int(headers["Lambda-Runtime-Deadline-Ms"])
    client = json.loads(headers.get("Lambda-Runtime-Client-Context", "null"))
    if isinstance(client, dict) and isinstance(client.get("client"), dict):
        client["client"] = types.SimpleNamespace(**client["client"])
    return types.SimpleNamespace(
        aws_request_id=headers["Lambda-Runtime-Aws-Request-Id"],
        invoked_function_arn=headers["Lambda-Runtime-Invoked-Function-Arn"],
        function_name=os.environ["AWS_LAMBDA_FUNCTION_NAME"],
        function_version=os.environ["AWS_LAMBDA_FUNCTION_VERSION"],
        memory_limit_in_mb=os.environ["AWS_LAMBDA_FUNCTION_MEMORY_SIZE"],
        log_group_name=os.environ["AWS_LAMBDA_LOG_GROUP_NAME"],
        log_stream_name=os.environ["AWS_LAMBDA_LOG_STREAM_NAME"],
        client_context=client and types.SimpleNamespace(**{part: client.get(part) for part in ("client", "custom", "env")}),
        identity=types.SimpleNamespace(cognito_identity_id=None, cognito_identity_pool_id=None),
        tenant_id=headers["Lambda-Runtime-Aws-Tenant-Id"],
        get_remaining_time_in_millis=lambda: max(0, deadline - int(time.time() * 1000)),
    )


def number(value):
    if isinstance(value, decimal.Decimal):
        return int(value) if value.is_finite() and value == int(value) else float(value)
    raise TypeError(f"the answer contains a {type(value).__name__}, which is not JSON serializable")


sys.stdout.reconfigure(line_buffering=True)
logging.basicConfig(stream=sys.stdout, format="[%(levelname)s]\t%(message)s")
for _ in range(int(os.environ.get("AWS_LAMBDA_MAX_CONCURRENCY", "1")) - 1):
    if os.fork() == 0:
        break
api = http.client.HTTPConnection(os.environ["AWS_LAMBDA_RUNTIME_API"])
handler = load(sys.argv[1])
while True:
    headers, event = ask("GET", "invocation/next")
    path, kind = "invocation/" + headers["Lambda-Runtime-Aws-Request-Id"], None
    os.environ["_X_AMZN_TRACE_ID"] = headers.get("Lambda-Runtime-Trace-Id", "")
    try:
        result = handler(json.loads(event), context(headers))
        kind = "Runtime.MarshalError"
        answer = result if isinstance(result, bytes) else json.dumps(result, default=number, ensure_ascii=False).encode()
    except Exception as error:
        report(path, error, kind)
    else:
        ask("POST", path + "/response", answer)
