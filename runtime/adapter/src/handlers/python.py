# Calls `handle(event, context)` of a file for each request. See docs/guides/functions.md.
import base64, importlib.util, json, os, signal, sys, threading
from types import SimpleNamespace
from urllib.parse import parse_qsl

# What the function prints goes to the log: stdout belongs to the protocol.
answers = os.fdopen(os.dup(1), "wb")
requests = os.fdopen(os.dup(0), "rb")
os.dup2(2, 1)
os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
sys.stdout = sys.stderr

# The adapter closes stdin when all requests are done.
signal.signal(signal.SIGTERM, lambda *_: None)

file = sys.argv[1]
sys.argv = sys.argv[1:]
sys.path[0] = os.path.dirname(os.path.abspath(file))
name = os.path.splitext(os.path.basename(file))[0]
spec = importlib.util.spec_from_file_location(name, file)
module = sys.modules[name] = importlib.util.module_from_spec(spec)
spec.loader.exec_module(module)
handle = module.handle
lock = threading.Lock()


def send(message):
    line = json.dumps(message, ensure_ascii=False, allow_nan=False).encode() + b"\n"
    with lock:
        answers.write(line)
        answers.flush()


def event_of(body):
    """JSON as a value, other text as `str`, anything else as `bytes`. No body is an empty dict."""
    if not body:
        return {}
    try:
        return json.loads(body)
    except ValueError:
        pass
    try:
        return body.decode()
    except ValueError:
        return body


def answer(request):
    body = base64.b64decode(request["body_base64"]) if "body_base64" in request else request["body"].encode()
    headers = request["headers"]
    context = SimpleNamespace(
        method=request["method"],
        path=request["path"],
        query=dict(parse_qsl(request["query"], keep_blank_values=True)),
        headers=headers,
        body=body,
        account=headers.get("muster-account"),
        invocation_id=headers.get("muster-invocation-id"),
    )
    result = handle(event_of(body), context)
    if hasattr(result, "__await__"):
        import asyncio

        result = asyncio.run(wait(result))
    message = {}
    if isinstance(result, dict) and "statusCode" in result:
        message = {"status": result["statusCode"], "headers": result.get("headers") or {}}
        result = result.get("body")
    if isinstance(result, (bytes, bytearray)):
        message["body_base64"] = base64.b64encode(result).decode()
    else:
        message["body"] = result
    return message


async def wait(result):
    return await result


def serve(line):
    request = json.loads(line)
    try:
        send({"id": request["id"], **answer(request)})
    except BaseException as error:
        import traceback

        trace = error.__traceback__
        while trace.tb_next and trace.tb_frame.f_code.co_filename == "<string>":
            trace = trace.tb_next
        text = "".join(traceback.format_exception(type(error), error, trace))
        send({"id": request["id"], "error": text.rstrip()})


send({"ready": True})
parallel = int(os.environ.get("MUSTER_CONCURRENCY", "1")) > 1
for line in requests:
    if parallel:
        threading.Thread(target=serve, args=(line,), daemon=True).start()
    else:
        serve(line)
