"""Runs the tasks of a `map` on an event loop."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from ._errors import ClusterError, MusterError, TransportError
from ._http import Response
from ._invocations import invoke
from ._nodes import PAUSE_S, Nodes
from ._window import Task, Window

# Gets each task that has ended, or an exception that ends the whole `map`.
Listener = Callable[[Task | BaseException], object]


class Runner:
    """Runs each task as a synchronous invocation. It owns `nodes`."""

    def __init__(self, nodes: Nodes, window: Window, listener: Listener) -> None:
        self._nodes = nodes
        self._listener = listener
        self._window = window
        self._running: set[asyncio.Task[None]] = set()

    def start(self, task: Task) -> None:
        self._spawn(self._invoke(task))

    async def stop(self) -> None:
        """Closes the connections, which ends their requests."""
        await self._cancel_running()
        await self._nodes.close()

    async def _cancel_running(self) -> None:
        for running in self._running:
            running.cancel()
        await asyncio.gather(*self._running, return_exceptions=True)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        running = asyncio.create_task(work)
        self._running.add(running)
        running.add_done_callback(self._reap)
        return running

    def _reap(self, ended: asyncio.Task[None]) -> None:
        self._running.discard(ended)
        if not ended.cancelled() and (error := ended.exception()):
            self._listener(error)

    def _end(self, task: Task, outcome: Response | MusterError) -> None:
        task.outcome = outcome
        self._window.count_result(task)
        self._listener(task)

    async def _invoke(self, task: Task) -> None:
        may_have_run = False
        for retries_left in range(self._window.options.retries, -1, -1):
            try:
                return self._end(task, await invoke(self._nodes, task.invocation))
            except MusterError as error:
                may_have_run = error.may_have_run = may_have_run or error.may_have_run
                if not retries_left or not _is_lost(error):
                    return self._end(task, error)
            await asyncio.sleep(PAUSE_S)


def _is_lost(error: MusterError) -> bool:
    return isinstance(error, TransportError) or (isinstance(error, ClusterError) and error.status in (502, 503))
