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
postpone = lambda *_: None
signal.signal(signal.SIGTERM, postpone)
shutdown_hook = signal.SIG_DFL
forking = threading.local()


def before_fork():
    # Python drops the signals that a child gets before it has restored its handlers.
    forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])


def after_fork():
    signal.pthread_sigmask(signal.SIG_SETMASK, forking.mask)


def in_child():
    if signal.getsignal(signal.SIGTERM) is postpone:
        signal.signal(signal.SIGTERM, shutdown_hook)
    after_fork()


os.register_at_fork(before=before_fork, after_in_parent=after_fork, after_in_child=in_child)

file = sys.argv[1]
sys.argv = sys.argv[1:]
sys.path[0] = os.path.dirname(os.path.abspath(file))
name = os.path.splitext(os.path.basename(file))[0]
spec = importlib.util.spec_from_file_location(name, file)
module = sys.modules[name] = importlib.util.module_from_spec(spec)
spec.loader.exec_module(module)
handle = module.handle
lock = threading.Lock()
# The function's own handler runs after the last request.
if signal.getsignal(signal.SIGTERM) is not postpone:
    shutdown_hook = signal.signal(signal.SIGTERM, postpone) or signal.SIG_DFL
parallel = int(os.environ.get("MUSTER_CONCURRENCY", "1")) > 1
CO_COROUTINE = 0x80
is_async = bool(getattr(getattr(handle, "__code__", None), "co_flags", 0) & CO_COROUTINE)
loop = None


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
        result = complete(result)
    message = {}
    if isinstance(result, dict) and "statusCode" in result:
        message = {"status": result["statusCode"], "headers": result.get("headers") or {}}
        result = result.get("body")
    if isinstance(result, (bytes, bytearray)):
        message["body_base64"] = base64.b64encode(result).decode()
    else:
        message["body"] = result
    return message


def event_loop():
    """The one loop of this instance. asyncio is imported only for functions that need it."""
    global loop
    import asyncio, warnings

    with lock:
        if loop is None:
            try:
                # The function may have bound its clients to this loop while it was loaded.
                with warnings.catch_warnings():
                    warnings.simplefilter("ignore")
                    loop = asyncio.get_event_loop()
            except RuntimeError:
                pass
            if loop is None or loop.is_closed():
                loop = asyncio.new_event_loop()
            if parallel and not is_async:
                threading.Thread(target=loop.run_forever, daemon=True).start()
    return loop


def complete(awaitable):
    import asyncio

    async def wait():
        try:
            return await awaitable, None
        except BaseException as error:  # SystemExit would stop the loop
            return None, error

    if is_async or parallel:
        result, error = asyncio.run_coroutine_threadsafe(wait(), event_loop()).result()
    else:
        result, error = event_loop().run_until_complete(wait())
    if error is not None:
        raise error
    return result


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


def serve_all():
    send({"ready": True})
    for line in requests:
        if parallel:
            threading.Thread(target=serve, args=(line,), daemon=True).start()
        else:
            serve(line)


def feed_loop():
    try:
        serve_all()
    finally:
        loop.call_soon_threadsafe(loop.stop)


if is_async:
    # In the thread that loaded the function, and also between requests.
    event_loop().call_soon(threading.Thread(target=feed_loop, daemon=True).start)
    loop.run_forever()
else:
    serve_all()
if callable(shutdown_hook):
    shutdown_hook(signal.SIGTERM, None)
