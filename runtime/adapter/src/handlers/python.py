# Calls `handle(event, context)` of a file for each request. See docs/guides/functions.md.
import binascii, io, os, select, sys
from time import monotonic_ns

SimpleNamespace = type(sys.implementation)
try:
    # The public modules around these take as long to import as Python takes to start.
    import _signal as signal
    from _frozen_importlib import module_from_spec
    from _frozen_importlib_external import spec_from_file_location
    from _json import encode_basestring, make_encoder, make_scanner
    from _queue import SimpleQueue
    from _struct import Struct
    from _thread import _local as local, allocate_lock as Lock

    parsers = dict(parse_float=float, parse_int=int, parse_constant=float)
    scan = make_scanner(SimpleNamespace(strict=True, object_hook=None, object_pairs_hook=None, **parsers))
except Exception:
    import json, signal
    from importlib.util import module_from_spec, spec_from_file_location
    from queue import SimpleQueue
    from struct import Struct
    from threading import Lock, local

    scan, make_encoder = json.JSONDecoder().raw_decode, None

# What the function prints goes to the adapter's stdout, or to stderr if a wrapper has closed that. Ours belongs to the protocol.
answers = os.dup(1)
requests = os.dup(0)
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

# There is no ticket if the adapter has stopped the node's connection. See runtime/lines/src/direct.rs.
TICKET = (1).to_bytes(8, sys.byteorder)
has_tickets = False
try:
    tickets, inode = map(int, os.environ.pop("MUSTER_TICKETS", "").split())
    if os.fstat(tickets).st_ino == inode:
        os.write(tickets, TICKET)
except BlockingIOError:
    # All eventfds have one inode, but only the adapter's is full.
    has_tickets = True
    os.set_inheritable(tickets, False)
except (ValueError, OSError):
    pass
READY = {"ready": True, "tickets": has_tickets}

# The adapter closes stdin when all requests are done.
postpone = lambda *_: None
signal.signal(signal.SIGTERM, postpone)
shutdown_hook = signal.SIG_DFL
forking = local()
# What to call when a descriptor can be read.
readers = {}
poller = select.poll()
# The adapter's requests and offers that have not started.
lines = []
# For each running generator, what to call with the adapter's `next`.
streams = {}
# Each request in a thread, or its task, with the request.
running = {}
node = loop = None
is_child = is_closed = is_retiring = is_retired = False


def before_fork():
    # Python drops the signals that a child gets before it has restored its handlers.
    forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])


def after_fork():
    signal.pthread_sigmask(signal.SIG_SETMASK, forking.mask)


def in_child():
    global is_child
    if not is_child:
        is_child = True
        for descriptor in [requests, answers] + [tickets] * has_tickets:
            os.close(descriptor)
        if node:
            node.socket.close()
        if loop and loop.is_running():
            # The callbacks are the parent's work, and the selector is shared with it.
            for callback in getattr(loop, "_ready", ()):
                callback.cancel()
            loop.stop()
    if signal.getsignal(signal.SIGTERM) is postpone:
        signal.signal(signal.SIGTERM, shutdown_hook)
    after_fork()


def end_child(error: "BaseException | None" = None) -> None:
    """Ends a forked child that has left the function's code. As in `multiprocessing`, the parent's exit hooks do not run."""
    code = 1
    try:
        import traceback

        reason = error.code if isinstance(error, SystemExit) else error and traceback_of(error)
        if reason is None or isinstance(reason, int):
            code = (reason or 0) & 255
        else:
            print(reason, file=sys.stderr)
        # This flushes the files that the function has left open.
        traceback.clear_frames(error and error.__traceback__)
        sys.stdout.flush()
        sys.stderr.flush()
    finally:
        os._exit(code)


def traceback_of(error: BaseException) -> str:
    import traceback

    trace = error.__traceback__
    while trace and trace.tb_next and trace.tb_frame.f_code.co_filename == "<string>":
        trace = trace.tb_next
    return "".join(traceback.format_exception(type(error), error, trace)).rstrip()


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
if is_child:
    end_child()
handle = module.handle
lock = Lock()
# The function's own handler runs after the last request.
if signal.getsignal(signal.SIGTERM) is not postpone:
    shutdown_hook = signal.signal(signal.SIGTERM, postpone) or signal.SIG_DFL
CO_COROUTINE, CO_ASYNC_GENERATOR = 0x80, 0x200
is_async = bool(getattr(getattr(handle, "__code__", None), "co_flags", 0) & (CO_COROUTINE | CO_ASYNC_GENERATOR))

REQUEST_FRAME = Struct("<QII")
ANSWER_FRAME = Struct("<QQIII")
# The kinds of an answer's frame.
EMPTY, TEXT, JSON, BYTES, WITH_ADAPTER = range(5)
MSG_NOSIGNAL = 0x4000
# Results of these types are neither awaitables nor generators.
PLAIN = {str, bytes, list, int, float, bool, type(None)}


def dumps(value: object) -> str:
    try:
        return "".join(make_encoder({}, None, encode_basestring, None, ": ", ", ", False, False, False)(value, 0))
    except Exception:
        pass
    import json

    return json.dumps(value, ensure_ascii=False, allow_nan=False)


def send(message: dict) -> None:
    line = memoryview((dumps(message) + "\n").encode())
    with lock:
        while line:
            line = line[os.write(answers, line) :]


def event_of(body):
    """JSON as a value, other text as `str`, anything else as `bytes`. No body is an empty dict."""
    if not body:
        return {}
    try:
        text = body.decode()
    except ValueError:
        text = None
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


def headers_of(text: str) -> dict:
    headers = {}
    for line in text.split("\n")[:-1]:
        name, _, value = line.partition(": ")
        headers[name] = headers[name] + ("; " if name == "cookie" else ", ") + value if name in headers else value
    return headers


class Context(SimpleNamespace):
    """The context of a request from the node. A field is parsed when it is first read."""

    __slots__ = ("_head",)
    # In the order of the head's lines.
    _FIELDS = ("method", "path", "query", "account", "invocation_id", "headers")

    def __getattr__(self, name: str) -> object:
        if name not in self._FIELDS:
            raise AttributeError(f"the context has no attribute {name!r}")
        text = self._head.decode("utf-8", "replace").split("\n", 5)[self._FIELDS.index(name)]
        value = headers_of(text) if name == "headers" else query_of(text) if name == "query" else text or None
        setattr(self, name, value)
        return value

    @property
    def __dict__(self) -> dict:
        for name in self._FIELDS:
            getattr(self, name)
        return super().__dict__

    def __reduce__(self) -> tuple:
        return SimpleNamespace, (), vars(self)

    def __repr__(self) -> str:
        return repr(SimpleNamespace(**vars(self)))


def context_of(line: dict) -> SimpleNamespace:
    text = line.get("body")
    headers = line["headers"]
    return SimpleNamespace(
        method=line["method"],
        path=line["path"],
        query=query_of(line["query"]),
        headers=headers,
        body=binascii.a2b_base64(line["body_base64"]) if text is None else text.encode(),
        account=headers.get("muster-account"),
        invocation_id=headers.get("muster-invocation-id"),
    )


class Request:
    # `node` is the connection that waits for the request's frame, if any.
    # `thread` is set while the function runs in a thread of its own.
    __slots__ = ("id", "context", "began", "node", "thread")


def split(result: object) -> tuple:
    """The status and headers, if the result has them, and the body."""
    if isinstance(result, dict) and "statusCode" in result:
        return {"status": result["statusCode"], "headers": result.get("headers") or {}}, result.get("body")
    return {}, result


def body_field(body: object) -> dict:
    if isinstance(body, (bytes, bytearray)):
        return {"body_base64": binascii.b2a_base64(body, newline=False).decode()}
    return {"body": body}


def send_line(request: Request, fields: dict) -> None:
    send({"id": request.id, **fields})
    if request.node:
        request.node.answer(request, WITH_ADAPTER, b"", b"")


def ran_us(request: Request) -> int:
    return max(0, monotonic_ns() - request.began) // 1000


def answer(request: Request, head: "dict | None", body: object) -> None:
    if is_child:
        end_child()
    if request.node:
        if isinstance(body, str):
            kind, content = TEXT, body.encode()
        elif body is None:
            kind, content = EMPTY, b""
        elif isinstance(body, (bytes, bytearray)):
            kind, content = BYTES, body
        else:
            kind, content = JSON, dumps(body).encode()
        encoded_head = dumps(head).encode() if head else b""
        if len(encoded_head) + len(content) <= request.node.answer_max_bytes:
            return request.node.answer(request, kind, encoded_head, content)
    send_line(request, {**(head or {}), **body_field(body), "ran_us": ran_us(request)})


def fail(request: Request, error: BaseException) -> None:
    if is_child:
        end_child(error)

    def valid(text: str) -> str:
        return text.encode(errors="backslashreplace").decode()

    try:
        message = valid(str(error))
    except Exception:
        message = ""
    exception = {"type": type(error).__name__, "message": message}
    send_line(request, {"error": valid(traceback_of(error)), "exception": exception, "ran_us": ran_us(request)})


def is_generator(body: object) -> bool:
    kind = type(body)
    return kind not in PLAIN and kind is not dict and (hasattr(kind, "__next__") or hasattr(kind, "__anext__"))


async def stream(request: Request, head: dict, values: object, is_wanted: "Callable[[], Awaitable[bool]]") -> None:
    """Sends each of a generator's values when the adapter asks for it."""
    is_awaited = hasattr(values, "__anext__")
    end = object()
    # A binary file's lines may be of any length. `read1` does not wait for a pipe to fill a piece.
    is_file = isinstance(values, (io.BufferedIOBase, io.RawIOBase))
    pieces = iter(lambda: getattr(values, "read1", values.read)(65536), b"") if is_file else values

    async def pull() -> object:
        try:
            value = await values.__anext__() if is_awaited else next(pieces, end)
        except StopAsyncIteration:
            value = end
        if is_child:
            end_child()
        return value

    try:
        value = await pull()
        headers = dict(head.get("headers", ()))
        is_raw = any(name.lower() == "content-type" for name in headers)
        if not is_raw:
            is_raw = isinstance(value, (bytes, bytearray))
            headers["content-type"] = "application/octet-stream" if is_raw else "application/x-ndjson; generator=1"
        fields = {**head, "headers": headers}
        while value is not end:
            piece = value if is_raw and isinstance(value, (str, bytes, bytearray)) else dumps(value) + "\n"
            send_line(request, {**fields, **body_field(piece), "more": True})
            fields = {}
            if is_closed or not await is_wanted():
                break
            value = await pull()
    finally:
        if hasattr(values, "aclose"):
            await values.aclose()
        elif hasattr(values, "close") and not is_awaited:
            values.close()
    if value is end:
        send_line(request, fields)
    else:
        send_stopped(request)


def send_stopped(request: Request) -> None:
    # A generator that was stopped at shutdown must not seem complete.
    send_line(request, {"error": "the generator was stopped"} if is_closed else {})


def stream_blocking(request: Request, head: dict, values: object) -> None:
    wanted = SimpleQueue()

    async def is_wanted() -> bool:
        while not parallel and wanted.empty():
            readers[requests]()
        return wanted.get()

    streams[request.id] = wanted.put
    try:
        # Nothing in it suspends, so it needs no event loop.
        next(stream(request, head, values, is_wanted).__await__(), None)
    finally:
        streams.pop(request.id, None)


async def stream_on_loop(request: Request, head: dict, values: object) -> None:
    if is_child:
        end_child()
    import asyncio

    wanted = asyncio.Queue()
    task = asyncio.current_task()
    is_stopped = False

    def tell(is_wanted: bool) -> None:
        nonlocal is_stopped
        wanted.put_nowait(is_wanted)
        if not is_wanted and not is_stopped:
            is_stopped = task.cancel()

    # Otherwise the loop or the main thread reads already.
    must_read = not (is_async or parallel or is_closed)
    if must_read:
        loop.add_reader(requests, readers[requests])
    streams[request.id] = lambda is_wanted: loop.call_soon_threadsafe(tell, is_wanted)
    try:
        await stream(request, head, values, wanted.get)
    except asyncio.CancelledError:
        if not is_stopped:
            raise
        send_stopped(request)
    finally:
        streams.pop(request.id, None)
        if must_read and not is_child:
            loop.remove_reader(requests)


def retire(error: BaseException) -> None:
    """For an exception outside of all requests, as from a signal handler. The adapter starts another process."""
    global is_retiring
    if is_child:
        end_child(error)
    os.write(2, (traceback_of(error) + "\n").encode(errors="backslashreplace"))
    if not is_retiring:
        is_retiring = True
        send({"retiring": True})


def event_loop():
    """The one loop of this instance. asyncio is imported only for functions that need it."""
    global loop
    import asyncio, threading, warnings

    with lock:
        if loop is None or loop.is_closed():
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
                threading.Thread(target=run_loop, args=[lambda: False], daemon=True).start()
    return loop


def run_loop(is_done: "Callable[[], bool]") -> None:
    """A task that a request has left behind may stop the loop, also with `sys.exit`."""
    while not is_done():
        try:
            loop.run_forever()
        except BaseException as error:
            retire(error)
        if is_child:
            end_child(SystemExit("a forked child cannot use the event loop of its parent"))


def complete(awaitable):
    if is_child:
        end_child()
    import asyncio

    async def wait():
        try:
            outcome = await awaitable, None
        except BaseException as error:  # SystemExit would stop the loop
            outcome = None, error
        if is_child:
            end_child(outcome[1])
        return outcome

    if parallel:
        task = asyncio.run_coroutine_threadsafe(wait(), event_loop())
    else:
        task = event_loop().create_task(wait())
        task.add_done_callback(lambda _: loop.stop())
        run_loop(task.done)
    result, error = task.result()
    if error is not None:
        raise error
    return result


def watch(descriptor: int, reader: "Callable[[], None]") -> None:
    readers[descriptor] = reader
    if is_async:
        event_loop().add_reader(descriptor, lambda: (reader(), advance()))
    else:
        poller.register(descriptor, 1)


def unwatch(descriptor: int) -> None:
    if readers.pop(descriptor, None):
        (loop.remove_reader if is_async else poller.unregister)(descriptor)


class JobCancelled(BaseException):
    pass


def cancel(invocation: str) -> None:
    """A thread gets the exception once it runs Python code again."""
    for key, request in list(running.items()):
        if request.context.invocation_id != invocation:
            continue
        if is_async:
            key.cancel()
            continue
        import ctypes

        thread = getattr(request, "thread", None)
        if thread:
            ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread), ctypes.py_object(JobCancelled))
            if not request.thread:
                # The function has just returned, and the thread's next request must not get the exception.
                ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread), None)


def read_lines(unread: bytearray = bytearray()) -> None:
    global is_closed, is_retired
    try:
        piece = os.read(requests, 65536)
    except OSError as error:
        # The function's signal handlers may raise `TimeoutError`.
        if not error.errno:
            raise
        piece = b""
    if not piece:
        is_closed = True
        unwatch(requests)
        for tell in list(streams.values()):
            tell(False)
    unread += piece
    if b"\n" not in piece:
        return
    *whole, unread[:] = unread.split(b"\n")
    for text in whole:
        line = scan(text.decode(), 0)[0]
        if "next" in line:
            tell = streams.get(line["id"])
            if tell:
                tell(line["next"])
        elif "cancel" in line:
            cancel(line["cancel"])
        elif "retired" in line:
            is_retired = True
        else:
            lines.append(line)


class Node:
    """The socket that listens for the node, and then its connection. See runtime/lines/src/direct.rs."""

    def __init__(self, offer: dict) -> None:
        self.secret = offer["secret"].encode() + b"\n"
        self.answer_max_bytes = offer["answer_max_bytes"]
        # The frames that have not started begin at `offset`.
        self.frames = b""
        self.offset = 0
        self.unanswered = set()
        self.is_stopped = False
        self.lock = Lock()
        self.socket = _socket.socket(_socket.AF_INET6 if ":" in offer["listen"] else _socket.AF_INET)
        self.socket.setblocking(False)
        self.socket.bind((offer["listen"], 0))
        self.socket.listen(1)
        watch(self.socket.fileno(), self.accept)

    def accept(self) -> None:
        listener = self.socket
        unwatch(listener.fileno())
        try:
            self.socket = _socket.socket(fileno=listener._accept()[0])
            self.socket.setblocking(True)
            self.socket.setsockopt(_socket.IPPROTO_TCP, _socket.TCP_NODELAY, 1)
            watch(self.socket.fileno(), self.read)
        except OSError:
            self.stop()
        listener.close()

    def read(self) -> None:
        try:
            piece = self.socket.recv(65536)
        except OSError:
            piece = b""
        if not piece:
            return self.stop()
        if self.secret:
            if not piece.startswith(self.secret[: len(piece)]):
                return self.stop()
            piece, self.secret = piece[len(self.secret) :], self.secret[len(piece) :]
        self.frames = self.frames[self.offset :] + piece
        self.offset = 0

    def take(self) -> "Request | None":
        frames = self.frames
        head_at = self.offset + 16
        if head_at > len(frames):
            return None
        request = Request()
        request.id, head_length, body_length = REQUEST_FRAME.unpack_from(frames, self.offset)
        body_at = head_at + head_length
        end = body_at + body_length
        if end > len(frames):
            return None
        try:
            os.write(tickets, TICKET)
        except BlockingIOError:
            return self.stop()
        self.offset = end
        self.unanswered.add(request.id)
        request.node = self
        request.began = monotonic_ns()
        request.context = context = Context()
        context._head = frames[head_at:body_at]
        context.body = frames[body_at:end]
        return request

    def answer(self, request: Request, kind: int, head: bytes, body: bytes) -> None:
        request.node = None
        frame = ANSWER_FRAME.pack(request.id, ran_us(request), kind, len(head), len(body)) + head + body
        with self.lock:
            try:
                self.socket.sendall(frame, MSG_NOSIGNAL)
            except ConnectionError:
                pass  # The next read ends the connection.
            self.unanswered.discard(request.id)
        if self.is_stopped:
            self.hang_up()

    def stop(self) -> None:
        """Starts no further request."""
        self.frames = b""
        self.is_stopped = True
        unwatch(self.socket.fileno())
        self.hang_up()

    def hang_up(self) -> None:
        """Closing a socket with unread requests would discard the last answer."""
        try:
            if not self.unanswered:
                self.socket.shutdown(1)
        except OSError:
            pass


def listen(offer: dict) -> None:
    global node, _socket
    try:
        import _socket

        if node:
            node.stop()
        node = Node(offer)
        send({"id": offer["id"], "body": node.socket.getsockname()[1]})
    except Exception as error:
        send({"id": offer["id"], "error": repr(error)})


def next_request() -> "Request | None":
    request = node and node.take()
    while lines and not request:
        line = lines.pop(0)
        if "listen" in line:
            listen(line)
            continue
        request = Request()
        request.id = line["id"]
        request.node = None
        request.began = monotonic_ns()
        request.context = context_of(line)
    return request


def serve(request: Request) -> None:
    try:
        context = request.context
        try:
            result = handle(event_of(context.body), context)
        finally:
            request.thread = None
        if type(result) in PLAIN:
            return answer(request, None, result)
        head, body = split(complete(result) if hasattr(type(result), "__await__") else result)
        if not is_generator(body):
            answer(request, head, body)
        elif hasattr(body, "__anext__"):
            complete(stream_on_loop(request, head, body))
        else:
            stream_blocking(request, head, body)
    except BaseException as error:
        fail(request, error)


async def serve_as_task(request: Request) -> None:
    try:
        result = handle(event_of(request.context.body), request.context)
        head, body = split(result if hasattr(result, "__anext__") else await result)
        if is_generator(body):
            await stream_on_loop(request, head, body)
        else:
            answer(request, head, body)
    except BaseException as error:
        fail(request, error)


def is_finished() -> bool:
    if is_closed:
        # Nobody waits for the adapter's other requests.
        return not (streams or node and node.unanswered)
    return is_retired and not running and not lines


def serve_polling(start: "Callable[[Request], None]") -> None:
    watch(requests, read_lines)
    send(READY)
    while not ((is_closed or is_retired) and is_finished()):
        try:
            # Threads do not report that they have finished.
            for descriptor, _ in poller.poll(10 if is_closed or is_retired else None):
                readers[descriptor]()
            for request in iter(next_request, None):
                start(request)
        except BaseException as error:
            retire(error)


def serve_in_threads():
    import contextvars

    queued, idle = SimpleQueue(), []

    def work() -> None:
        attributes = vars(threading.current_thread())
        own = len(attributes)
        thread = threading.get_ident()
        while True:
            request = queued.get()
            request.thread = thread
            contextvars.Context().run(serve, request)
            del running[request]
            del request
            if has_locals or threading.local is not WatchedLocal or len(attributes) != own:
                return
            idle.append(None)

    def start(request: Request) -> None:
        running[request] = request
        queued.put(request)
        if idle:
            idle.pop()
        else:
            threading.Thread(target=work, daemon=True).start()

    serve_polling(start)


def advance(done=None):
    running.pop(done, None)
    while parallel or not running:
        request = next_request()
        if request is None:
            return loop.stop() if is_finished() else None
        task = loop.create_task(serve_as_task(request))
        running[task] = request
        task.add_done_callback(advance)


def serve_on_loop():
    """In the thread that loaded the function. The loop also runs between requests."""
    watch(requests, read_lines)
    loop.call_soon(send, READY)
    run_loop(is_finished)


if is_async:
    serve_on_loop()
elif parallel:
    serve_in_threads()
else:
    serve_polling(serve)
if is_retired:
    # Nothing else limits how long the hook and the function's threads may take.
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    signal.alarm(5)
if callable(shutdown_hook):
    from signal import SIGTERM

    shutdown_hook(SIGTERM, None)
