"""Runs the tasks of a `map` as jobs.

Batches are the quick way. Whatever they cannot do takes the routes for single jobs, which have the same idempotency keys: large payloads,
items that were refused, and everything on a node without the routes for batches.
"""

import asyncio
import contextlib
import copy
import warnings
from collections import deque
from collections.abc import Iterator

from . import _batches, _invocations
from ._errors import ClusterError, FunctionError, MusterError
from ._http import Response
from ._nodes import Nodes, is_temporary
from ._runner import Listener, Runner
from ._window import Task, Window

BATCH_ITEMS = 250
# A batch holds less than twice this, and escaping may double it again. A node accepts 6 MiB.
BATCH_BYTES = 1 << 20
BATCHES_AT_ONCE = 2
# The most that a node accepts.
IDS_MAX = 1000
# For each kind of request that concerns a single job.
SINGLES_AT_ONCE = 32
# Lets a batch fill, and results gather.
LINGER_S = 0.005
# A request for results misses the jobs that are accepted meanwhile, so it waits long only while nothing happens.
WAIT_MIN_S = 0.1
WAIT_MAX_S = 2.0
# How long stopping waits for submissions under way, and for each cancellation.
STOP_S = 5.0


class JobRunner(Runner):
    def __init__(self, nodes: Nodes, window: Window, listener: Listener) -> None:
        super().__init__(nodes, window, listener)
        self._has_batches = True
        self._is_stopping = False
        self._unsent: deque[Task] = deque()
        self._senders = 0
        self._submitting: set[asyncio.Task[None]] = set()
        # The ids of the jobs that are not known to have ended, oldest first.
        self._unfinished: dict[str, None] = {}
        self._collecting: dict[str, Task] = {}
        self._has_collector = False
        self._single_submissions = asyncio.Semaphore(SINGLES_AT_ONCE)
        self._single_results = asyncio.Semaphore(SINGLES_AT_ONCE)

    def start(self, task: Task) -> None:
        if len(task.invocation.body) > BATCH_BYTES:
            self._spawn(self._submit_singly(task))
            return
        self._unsent.append(task)
        if self._senders < BATCHES_AT_ONCE:
            self._senders += 1
            self._spawn(self._send_batches())

    async def stop(self) -> None:
        """Cancels the unfinished jobs. Only the responses to the submissions under way tell their ids."""
        self._is_stopping = True
        self._unsent.clear()
        if self._submitting:
            await asyncio.wait(self._submitting, timeout=STOP_S)
        is_unsure = bool(self._submitting)
        await self._cancel_running()
        # Newest first, while the cluster works through the oldest.
        ids = list(self._unfinished)
        await asyncio.gather(*[self._cancel_jobs(ids) for _ in range(SINGLES_AT_ONCE)])
        await super().stop()
        if self._unfinished or is_unsure:
            warnings.warn("`map` could not cancel all of its jobs: `muster calls` lists them", RuntimeWarning, stacklevel=1)

    async def _cancel_jobs(self, ids: list[str]) -> None:
        with contextlib.suppress(MusterError, TimeoutError):
            while ids:
                id = ids.pop()
                async with asyncio.timeout(STOP_S):
                    await _invocations.cancel(self._nodes, id)
                del self._unfinished[id]

    async def _send_batches(self) -> None:
        while self._unsent:
            if len(self._unsent) < BATCH_ITEMS:
                await asyncio.sleep(LINGER_S)
            if batch := self._next_batch():
                with self._submission():
                    await self._submit(batch)
        self._senders -= 1

    def _next_batch(self) -> list[Task]:
        batch: list[Task] = []
        size = 0
        while self._unsent and len(batch) < BATCH_ITEMS and size < BATCH_BYTES:
            batch.append(self._unsent.popleft())
            size += len(batch[-1].invocation.body)
        return batch

    @contextlib.contextmanager
    def _submission(self) -> Iterator[None]:
        """Makes `stop` wait for the current asyncio task."""
        current = asyncio.current_task()
        assert current
        self._submitting.add(current)
        try:
            yield
        finally:
            self._submitting.discard(current)

    async def _submit(self, batch: list[Task]) -> None:
        ids: list[str | None] = [None] * len(batch)
        try:
            if self._has_batches:
                ids = await _batches.submit(self._nodes, [task.invocation for task in batch])
        except MusterError as error:
            if not self._falls_back(error):
                return self._fail(batch, error)
        for task, id in zip(batch, ids, strict=True):
            if id:
                self._follow(task, id)
            else:
                self._spawn(self._submit_singly(task))

    async def _submit_singly(self, task: Task) -> None:
        async with self._single_submissions:
            if self._is_stopping:
                return
            try:
                with self._submission():
                    self._follow(task, await _invocations.submit(self._nodes, task.invocation))
            except MusterError as error:
                self._end(task, error)

    def _follow(self, task: Task, id: str) -> None:
        task.job_id = id
        self._unfinished[id] = None
        self._collecting[id] = task
        if not self._has_collector:
            self._has_collector = True
            self._spawn(self._collect())

    async def _collect(self) -> None:
        wait_s = WAIT_MIN_S
        while self._collecting:
            ids = [id for id, task in self._collecting.items() if self._window.wants_result(task)]
            for start in range(0, len(ids), IDS_MAX):
                await self._collect_some(ids[start : start + IDS_MAX], 0 if start else wait_s)
            wait_s = min(2 * wait_s, WAIT_MAX_S) if ids == list(self._collecting) else WAIT_MIN_S
            await asyncio.sleep(LINGER_S if ids else WAIT_MIN_S)
        self._has_collector = False

    async def _collect_some(self, ids: list[str], wait_s: float) -> None:
        outcomes: dict[str, Response | MusterError | None] = dict.fromkeys(ids)
        try:
            if self._has_batches:
                outcomes = await _batches.results(self._nodes, ids, wait_s)
        except MusterError as error:
            if not self._falls_back(error):
                return self._fail([self._collecting.pop(id) for id in ids], error)
        for id, outcome in outcomes.items():
            task = self._collecting.pop(id)
            if outcome:
                self._end(task, outcome)
            else:
                self._spawn(self._collect_singly(task, id))

    async def _collect_singly(self, task: Task, id: str) -> None:
        async with self._single_results:
            try:
                self._end(task, await _invocations.response_of_job(self._nodes, id))
            except MusterError as error:
                self._end(task, error)

    def _falls_back(self, error: MusterError) -> bool:
        """For the 405 of an older node, or the 413 or 502 of a proxy. The routes for single jobs succeed then, or tell the exact reason."""
        if not isinstance(error, (ClusterError, FunctionError)) or is_temporary(error):
            return False
        self._has_batches &= error.status >= 500
        return True

    def _fail(self, tasks: list[Task], error: MusterError) -> None:
        for task in tasks:
            self._end(task, copy.copy(error))

    def _end(self, task: Task, outcome: Response | MusterError) -> None:
        if task.job_id:
            del self._unfinished[task.job_id]
            if isinstance(outcome, MusterError):
                # The job was accepted, even if its result cannot be read.
                outcome.may_have_run = True
        super()._end(task, outcome)
