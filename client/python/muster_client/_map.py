"""`map` for both clients. The caller's side reads the inputs and yields the results, and a `Runner` makes the requests."""

import asyncio
import atexit
import contextlib
import os
import queue
import socket
import threading
import time
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterable, Generator, Iterable
from typing import Any

from ._job_runner import JobRunner
from ._nodes import Nodes
from ._runner import Listener, Runner
from ._window import Options, Task, Window

# How long a result that is ready may wait while inputs are read.
READING_S = 0.05
_END = object()


def map_blocking(nodes: Nodes, inputs: Iterable[object], options: Options) -> Generator[Any, None, None]:
    """The inputs are read in the caller's thread, which some of them need."""
    window = Window(options, inputs)
    items = iter(inputs)
    background = _Background(nodes, window)

    async def stop() -> None:
        background.stop()

    nodes.on_close.add(stop)
    # At exit, the thread would be frozen before a generator that is still referenced is closed.
    atexit.register(background.stop)
    try:
        while not window.is_over:
            until = time.monotonic() + READING_S
            background.report(window)
            while window.has_room and not (window.ready and time.monotonic() > until):
                item = next(items, _END)
                if item is _END:
                    window.end_inputs()
                elif task := window.take(item):
                    background.start(task)
                background.report(window)
            if window.ready:
                yield window.pop()
            elif not window.is_over:
                _report(window, background.ended.get())
    finally:
        background.stop()
        atexit.unregister(background.stop)
        nodes.on_close.discard(stop)
        window.close()


async def map_async(nodes: Nodes, inputs: Iterable[object] | AsyncIterable[object], options: Options) -> AsyncGenerator[Any, None]:
    window = Window(options, inputs)
    # `None` only wakes the reader.
    ended: asyncio.Queue[Task | BaseException | None] = asyncio.Queue()
    runner = _runner(nodes, window, ended.put_nowait)
    changed = asyncio.Event()
    stopping: asyncio.Task[None] | None = None

    async def room() -> None:
        while not window.has_room:
            changed.clear()
            await changed.wait()

    async def feed() -> None:
        async for item in inputs if isinstance(inputs, AsyncIterable) else _each(inputs):
            # An item may have failed while this one was awaited.
            await room()
            if task := window.take(item):
                runner.start(task)
            else:
                ended.put_nowait(None)
            await room()
        window.end_inputs()

    async def stop() -> None:
        nonlocal stopping
        feeder.cancel()
        ended.put_nowait(_closed())
        stopping = stopping or asyncio.create_task(runner.stop())
        await asyncio.shield(stopping)

    feeder = asyncio.create_task(feed())
    feeder.add_done_callback(lambda _: ended.put_nowait(None if feeder.cancelled() else feeder.exception()))
    nodes.on_close.add(stop)
    try:
        while not window.is_over:
            if not window.ready:
                _report(window, await ended.get())
            while not ended.empty():
                _report(window, ended.get_nowait())
            if window.has_room:
                changed.set()
                # The next items begin before the caller is busy with a result.
                await asyncio.sleep(0)
            if window.ready:
                result = window.pop()
                if window.has_room:
                    changed.set()
                yield result
    finally:
        await stop()
        nodes.on_close.discard(stop)
        window.close()


class _Background:
    """A thread with an event loop, so that requests go on while the caller is busy, and all of them can be closed at once."""

    def __init__(self, nodes: Nodes, window: Window) -> None:
        self.ended: queue.SimpleQueue[Task | BaseException] = queue.SimpleQueue()
        self._runner = _runner(nodes, window, self.ended.put)
        self._unstarted: deque[Task] = deque()
        self._is_woken = False
        self._pid = os.getpid()
        self._loop = _Loop()
        self._stop_requested = asyncio.Event()
        self._thread = threading.Thread(target=self._run, name="muster-map", daemon=True)
        self._thread.start()

    def start(self, task: Task) -> None:
        self._unstarted.append(task)
        if not self._is_woken:
            self._is_woken = True
            self._loop.call_soon_threadsafe(self._start_all)

    def report(self, window: Window) -> None:
        if self._pid != os.getpid():
            raise RuntimeError("a forked process cannot continue a `map` that its parent has begun")
        while not self.ended.empty():
            _report(window, self.ended.get())

    def stop(self) -> None:
        if self._pid != os.getpid():
            return
        self.ended.put(_closed())
        # The loop is closed if it has stopped before.
        with contextlib.suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._stop_requested.set)
        # The garbage collector may close the generator in any thread.
        if self._thread is not threading.current_thread():
            self._thread.join()

    def _start_all(self) -> None:
        self._is_woken = False
        while self._unstarted and not self._stop_requested.is_set():
            self._runner.start(self._unstarted.popleft())

    def _run(self) -> None:
        with contextlib.closing(self._loop):
            self._loop.run_until_complete(self._stop_requested.wait())
            self._loop.run_until_complete(self._runner.stop())
            self._loop.run_until_complete(self._loop.shutdown_asyncgens())


class _Loop(asyncio.SelectorEventLoop):
    """Resolves names without asyncio's threads, which are gone when jobs are cancelled at exit."""

    def __init__(self) -> None:
        super().__init__()
        self._resolved: dict[tuple[object, object], tuple[float, Any]] = {}

    async def getaddrinfo(self, host: Any, port: Any, **options: Any) -> Any:
        # Many connections open together, and each lookup blocks the loop.
        until, addresses = self._resolved.get((host, port), (0.0, None))
        if time.monotonic() >= until:
            addresses = socket.getaddrinfo(host, port, **options)
            self._resolved[host, port] = (time.monotonic() + 1, addresses)
        return addresses


def _runner(nodes: Nodes, window: Window, listener: Listener) -> Runner:
    return (JobRunner if window.options.jobs else Runner)(nodes.for_asyncio(), window, listener)


def _report(window: Window, ended: Task | BaseException | None) -> None:
    if isinstance(ended, BaseException):
        raise ended
    if ended:
        window.end(ended)


def _closed() -> RuntimeError:
    return RuntimeError("the client was closed during `map`")


async def _each(items: Iterable[object]) -> AsyncGenerator[object, None]:
    for item in items:
        yield item
