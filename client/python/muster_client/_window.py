"""Decides when a `map` takes its next input and what it yields next, without IO."""

from collections import deque
from collections.abc import Callable, Mapping, Sized
from dataclasses import dataclass
from typing import Any

from ._bodies import decode
from ._errors import MusterError
from ._http import Response, checked_headers
from ._invocations import Invocation, prepare
from ._progress import Progress, Reporter

INVOCATIONS = 8
# Enough for full batches, and few enough to cancel quickly.
JOBS = 1000
# How many results may wait behind a slow item.
AHEAD_MAX = 4000
# The bodies of all inputs and results that are held.
HELD_MAX_BYTES = 256 << 20


@dataclass(frozen=True)
class Options:
    function: str
    path: str
    headers: Mapping[str, str] | None
    concurrency: int | None
    ordered: bool
    return_exceptions: bool
    jobs: bool
    retries: int
    progress: bool | Callable[[Progress], object] | None

    def __post_init__(self) -> None:
        if self.concurrency is not None and self.concurrency < 1:
            raise ValueError("`concurrency` must be at least 1")
        if self.retries < 0:
            raise ValueError("`retries` must not be negative")
        if self.retries and self.jobs:
            raise ValueError("jobs have the function's own `retry` setting instead of `retries`")
        if checked_headers(self.headers).keys() & {"idempotency-key", "ordering-key"}:
            raise ValueError("the items of `map` cannot share an Idempotency-Key or an Ordering-Key: use `submit` for each")


@dataclass(slots=True, eq=False)
class Task:
    """One input of a `map`."""

    index: int
    invocation: Invocation
    job_id: str | None = None
    outcome: Response | Exception | None = None

    @property
    def outcome_bytes(self) -> int:
        return len(self.outcome.body) if isinstance(self.outcome, Response) else 0


class Window:
    def __init__(self, options: Options, inputs: object) -> None:
        self.options = options
        self._concurrency = options.concurrency or (JOBS if options.jobs else INVOCATIONS)
        self._reporter = Reporter(options.function, options.progress)
        self._total = len(inputs) if isinstance(inputs, Sized) else None
        self._takes_inputs = True
        self._taken = 0
        self._done = 0
        self._failed = 0
        self._yielded = 0
        self._input_bytes = 0
        # The runner's thread writes only this one.
        self._result_bytes = 0
        self._yielded_result_bytes = 0
        # Ended tasks that wait for an earlier one, by their index.
        self._ahead: dict[int, Task] = {}
        self.ready: deque[Task] = deque()

    @property
    def has_room(self) -> bool:
        running = self._taken - self._done
        # Jobs wait in the cluster, so fewer of them leave no worker idle.
        needed = min(self._concurrency, INVOCATIONS) if self.options.jobs else self._concurrency
        held_bytes = self._input_bytes + self._result_bytes - self._yielded_result_bytes
        if held_bytes >= HELD_MAX_BYTES and self._taken - self._yielded >= needed:
            return False
        is_consumer_behind = len(self.ready) > self._concurrency
        return self._takes_inputs and running < self._concurrency and len(self._ahead) < AHEAD_MAX and not is_consumer_behind

    @property
    def is_over(self) -> bool:
        return not self._takes_inputs and self._yielded == self._taken

    def wants_result(self, task: Task) -> bool:
        """Large results stay in the cluster until there is room for them."""
        return self._result_bytes - self._yielded_result_bytes < HELD_MAX_BYTES or task.index == self._yielded

    def count_result(self, task: Task) -> None:
        self._result_bytes += task.outcome_bytes

    def take(self, item: object) -> Task | None:
        """Returns the task to start. An item that cannot be encoded fails like any other."""
        options = self.options
        index = self._taken
        self._taken += 1
        try:
            task = Task(index, prepare(options.function, item, options.path, options.headers))
        except (TypeError, ValueError) as error:
            error.add_note(f"For item {index} of `map`.")
            self.end(Task(index, Invocation(options.function, "", {}, b"", item), outcome=error))
            return None
        self._input_bytes += len(task.invocation.body)
        return task

    def end_inputs(self) -> None:
        self._takes_inputs = False
        self._total = self._taken

    def end(self, task: Task) -> None:
        self._done += 1
        if isinstance(task.outcome, Exception):
            self._failed += 1
            self._takes_inputs &= self.options.return_exceptions
        if self.options.ordered:
            self._ahead[task.index] = task
            while following := self._ahead.pop(self._yielded + len(self.ready), None):
                self.ready.append(following)
        else:
            self.ready.append(task)
        self._reporter.report(self._progress())

    def pop(self) -> Any:
        """Returns or raises the outcome of the first task that is ready."""
        task = self.ready.popleft()
        self._yielded += 1
        self._input_bytes -= len(task.invocation.body)
        self._yielded_result_bytes += task.outcome_bytes
        outcome = task.outcome
        if isinstance(outcome, Response):
            return decode(outcome)
        assert outcome
        if isinstance(outcome, MusterError):
            outcome.item = task.invocation.item
            outcome.index = task.index
            outcome.invocation_id = task.job_id or outcome.invocation_id
        if self.options.return_exceptions:
            return outcome
        raise outcome

    def close(self) -> None:
        self._reporter.end(self._progress())

    def _progress(self) -> Progress:
        return Progress(self._done, self._failed, self._total)
