# Calls `handle(event, context)` of a file for each request. See docs/guides/functions.md.
import binascii, os, sys
from time import monotonic_ns

SimpleNamespace = type(sys.implementation)
try:
    # The public modules around these take as long to import as Python takes to start.
    import _signal as signal
    from _frozen_importlib import module_from_spec
    from _frozen_importlib_external import spec_from_file_location
    from _json import encode_basestring, make_encoder, make_scanner
    from _thread import _local as local, allocate_lock as Lock

    parsers = dict(parse_float=float, parse_int=int, parse_constant=float)
    scan = make_scanner(SimpleNamespace(strict=True, object_hook=None, object_pairs_hook=None, **parsers))
except Exception:
    import json, signal
    from importlib.util import module_from_spec, spec_from_file_location
    from threading import Lock, local

    scan, make_encoder = json.JSONDecoder().raw_decode, None

# What the function prints goes to the adapter's stdout, or to stderr if a wrapper has closed that. Ours belongs to the protocol.
answers = os.fdopen(os.dup(1), "wb")
requests = os.fdopen(os.dup(0), "rb")
os.dup2(2, 1)
os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
try:
    log, inode = map(int, os.environ.pop("MUSTER_STDOUT", "").split())
    if os.fstat(log).st_ino == inode:
        os.dup2(log, 1)
        os.close(log)
except (ValueError, OSError):
    pass
sys.stdout.reconfigure(line_buffering=True, errors="backslashreplace")

parallel = int(os.environ.get("MUSTER_CONCURRENCY", "1")) > 1


def take_ticket() -> bool:
    """There is none if the adapter has stopped the node's connection. See runtime/lines/src/direct.rs."""
    try:
        return bool(os.write(tickets, TICKET))
    except BlockingIOError:
        return False


TICKET = (1).to_bytes(8, sys.byteorder)
FIRST_DIRECT_ID = 1 << 48
try:
    tickets, inode = map(int, os.environ.pop("MUSTER_TICKETS", "").split())
    # All eventfds have one inode, but only the adapter's is full.
    has_tickets = os.fstat(tickets).st_ino == inode and not parallel and not take_ticket()
except (ValueError, OSError):
    has_tickets = False
if has_tickets:
    os.set_inheritable(tickets, False)
READY = {"ready": True, "tickets": has_tickets}

# The adapter closes stdin when all requests are done.
postpone = lambda *_: None
signal.signal(signal.SIGTERM, postpone)
shutdown_hook = signal.SIG_DFL
forking = local()
# What to call when a descriptor can be read.
readers = {}
# The lines of the adapter, where an empty one stands for their end, and those of the node.
lines, ahead = [], []
# The socket that listens for the node, and then its connection.
node = offer = None


def before_fork():
    # Python drops the signals that a child gets before it has restored its handlers.
    forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])


def after_fork():
    signal.pthread_sigmask(signal.SIG_SETMASK, forking.mask)


def in_child():
    global node
    if node:
        ahead.clear()
        readers.pop(node.fileno(), None)
        node = node.close()
    if signal.getsignal(signal.SIGTERM) is postpone:
        signal.signal(signal.SIGTERM, shutdown_hook)
    after_fork()


os.register_at_fork(before=before_fork, after_in_parent=after_fork, after_in_child=in_child)


def import_on_use(package, parts):
    """Functions often import only the package, and rely on their runtime for these submodules."""

    def attribute(part):
        if part not in parts:
            raise AttributeError(f"module {package!r} has no attribute {part!r}")
        return __import__(f"{package}.{part}", fromlist=["_"])

    vars(__import__(package)).setdefault("__getattr__", attribute)


import_on_use("urllib", ["parse"])
import_on_use("importlib", ["util"])

if parallel:
    import _thread, threading

    class WatchedLocal(local):
        """Handlers may keep a caller's data in a `threading.local`. Once there is one, no thread serves a second request."""

        __slots__ = ()

        def __new__(*arguments: type, **keywords: object) -> "WatchedLocal":
            global has_locals
            has_locals = True
            return local.__new__(*arguments, **keywords)

    has_locals = False
    threading.local = _thread._local = WatchedLocal

file = sys.argv[1]
sys.argv = sys.argv[1:]
sys.path[0] = os.path.dirname(os.path.abspath(file))
name = os.path.splitext(os.path.basename(file))[0]
spec = spec_from_file_location(name, file)
module = sys.modules[name] = module_from_spec(spec)
spec.loader.exec_module(module)
handle = module.handle
lock = Lock()
# The function's own handler runs after the last request.
if signal.getsignal(signal.SIGTERM) is not postpone:
    shutdown_hook = signal.signal(signal.SIGTERM, postpone) or signal.SIG_DFL
CO_COROUTINE = 0x80
is_async = bool(getattr(getattr(handle, "__code__", None), "co_flags", 0) & CO_COROUTINE)
loop = None


def send(message, began=None):
    is_direct = node and message.get("id", 0) >= FIRST_DIRECT_ID
    ran_us = began and max(0, monotonic_ns() - began) // 1000
    if began and not is_direct:
        message["ran_us"] = ran_us
    try:
        text = "".join(make_encoder({}, None, encode_basestring, None, ": ", ", ", False, False, False)(message, 0))
    except Exception:
        text = None
    if text is None:
        import json

        text = json.dumps(message, ensure_ascii=False, allow_nan=False)
    line = text.encode() + b"\n"
    if not is_direct or len(line) > offer["answer_max_bytes"]:
        with lock:
            answers.write(line)
            answers.flush()
        line = b"\n"
    if is_direct:
        try:
            node.sendall(b"%d %d %s" % (message["id"], ran_us, line))
        except OSError:
            hang_up()


def event_of(body, text):
    """JSON as a value, other text as `str`, anything else as `bytes`. No body is an empty dict."""
    if not body:
        return {}
    # Byte order marks, UTF-16 and syntax errors are left to `json`.
    if text and text[0] != "\ufeff" and "\0" not in text[:2]:
        trimmed = text.strip(" \t\n\r")
        try:
            value, end = scan(trimmed, 0)
            return value if end == len(trimmed) else text
        except StopIteration:
            return text
        except Exception:
            pass
    import json

    try:
        return json.loads(body)
    except ValueError:
        return text or body


def query_of(text):
    if "%" in text or "+" in text or ";" in text:
        from urllib.parse import parse_qsl

        return dict(parse_qsl(text, keep_blank_values=True))
    return dict(pair.partition("=")[::2] for pair in text.split("&") if pair) if text else {}


def call(request):
    text = request.get("body")
    body = binascii.a2b_base64(request["body_base64"]) if text is None else text.encode()
    headers = request["headers"]
    context = SimpleNamespace(
        method=request["method"],
        path=request["path"],
        query=query_of(request["query"]),
        headers=headers,
        body=body,
        account=headers.get("muster-account"),
        invocation_id=headers.get("muster-invocation-id"),
    )
    return handle(event_of(body, text), context)


def answer(request, result):
    message = {"id": request["id"]}
    if isinstance(result, dict) and "statusCode" in result:
        message.update(status=result["statusCode"], headers=result.get("headers") or {})
        result = result.get("body")
    if isinstance(result, (bytes, bytearray)):
        message["body_base64"] = binascii.b2a_base64(result, newline=False).decode()
    else:
        message["body"] = result
    send(message, request.get("began"))


def fail(request, error):
    import traceback

    trace = error.__traceback__
    while trace.tb_next and trace.tb_frame.f_code.co_filename == "<string>":
        trace = trace.tb_next
    text = "".join(traceback.format_exception(type(error), error, trace))
    send({"id": request["id"], "error": text.rstrip()}, request.get("began"))


def event_loop():
    """The one loop of this instance. asyncio is imported only for functions that need it."""
    global loop
    import asyncio, threading, warnings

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

    if parallel:
        result, error = asyncio.run_coroutine_threadsafe(wait(), event_loop()).result()
    else:
        result, error = event_loop().run_until_complete(wait())
    if error is not None:
        raise error
    return result


def parse(line: bytes) -> dict:
    began = monotonic_ns()
    request = scan(line.decode(), 0)[0]
    request["began"] = began
    return request


def watch(descriptor: int, reader: "Callable[[], None]") -> None:
    readers[descriptor] = reader
    if is_async:
        event_loop().add_reader(descriptor, lambda: (reader(), advance()))


def unwatch(descriptor: int) -> None:
    if readers.pop(descriptor, None) and is_async:
        loop.remove_reader(descriptor)


def read_lines(descriptor: int, take: "Callable[[list], None]") -> None:
    unread = bytearray()

    def read() -> None:
        try:
            piece = os.read(descriptor, 65536)
        except OSError:
            piece = b""
        unread.extend(piece)
        if not piece:
            unwatch(descriptor)
            take([b""])
        elif b"\n" in piece:
            *whole, unread[:] = unread.split(b"\n")
            take(whole)

    watch(descriptor, read)


def listen(request: dict) -> None:
    global node, offer, poll
    try:
        import _socket
        from select import poll

        if node:
            hang_up()
            node.close()
        node, offer = _socket.socket(_socket.AF_INET6 if ":" in request["listen"] else _socket.AF_INET), request
        node.setblocking(False)
        node.bind((offer["listen"], 0))
        node.listen(1)
        watch(node.fileno(), accept)
        send({"id": request["id"], "body": node.getsockname()[1]})
    except Exception as error:
        send({"id": request["id"], "error": repr(error)})


def accept() -> None:
    global node
    import _socket

    def take(whole: list) -> None:
        if not whole[0] or ("secret" in offer and whole.pop(0) != offer.pop("secret").encode()):
            return hang_up()
        ahead.extend(whole)

    unwatch(node.fileno())
    listener = node
    try:
        node = _socket.socket(fileno=listener._accept()[0])
        node.setblocking(True)
        node.setsockopt(_socket.IPPROTO_TCP, _socket.TCP_NODELAY, 1)
        read_lines(node.fileno(), take)
    except OSError:
        hang_up()
    listener.close()


def hang_up() -> None:
    """Closing a socket with unread requests would discard the last answer."""
    ahead.clear()
    unwatch(node.fileno())
    try:
        node.shutdown(1)
    except OSError:
        pass


def next_request() -> "dict | None":
    if ahead and take_ticket():
        return parse(ahead.pop(0))
    if ahead:
        hang_up()
    while lines and lines[0]:
        request = parse(lines.pop(0))
        if "listen" not in request:
            return request
        listen(request)
    return None


def serve(request):
    try:
        result = call(request)
        answer(request, complete(result) if hasattr(result, "__await__") else result)
    except BaseException as error:
        fail(request, error)


def serve_in_threads():
    from contextvars import Context

    try:
        # The function may have a module `queue` of its own.
        from _queue import SimpleQueue
    except ImportError:
        from queue import SimpleQueue

    queued, idle = SimpleQueue(), []

    def work() -> None:
        attributes = vars(threading.current_thread())
        own = len(attributes)
        while True:
            Context().run(serve, parse(queued.get()))
            if has_locals or threading.local is not WatchedLocal or len(attributes) != own:
                return
            idle.append(None)

    send(READY)
    for line in requests:
        queued.put(line)
        if idle:
            idle.pop()
        else:
            threading.Thread(target=work, daemon=True).start()


def serve_in_turn() -> None:
    read_lines(requests.fileno(), lines.extend)
    send(READY)
    while not lines:
        ready = list(readers)
        if len(ready) > 1:
            poller = poll()
            for descriptor in ready:
                poller.register(descriptor, 1)
            ready = [descriptor for descriptor, _ in poller.poll()]
        for descriptor in ready:
            readers[descriptor]()
        for request in iter(next_request, None):
            serve(request)


tasks = set()


async def serve_as_task(request: dict) -> None:
    try:
        answer(request, await call(request))
    except BaseException as error:
        fail(request, error)


def advance(done=None):
    tasks.discard(done)
    while parallel or not tasks:
        request = next_request()
        if request is None:
            return loop.stop() if lines else None
        task = loop.create_task(serve_as_task(request))
        tasks.add(task)
        task.add_done_callback(advance)


def serve_on_loop():
    """In the thread that loaded the function. The loop also runs between requests."""
    read_lines(requests.fileno(), lines.extend)
    loop.call_soon(send, READY)
    loop.run_forever()


if is_async:
    serve_on_loop()
elif parallel:
    serve_in_threads()
else:
    serve_in_turn()
if callable(shutdown_hook):
    from signal import SIGTERM

    shutdown_hook(SIGTERM, None)
