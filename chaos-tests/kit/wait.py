"""Waits for conditions, with one deadline."""

import http.client
import time
from collections.abc import Callable
from typing import TypeVar

# Only a failing test reaches it, even while debug builds and the servers of other projects share a busy machine.
DEADLINE_S = 120.0
# What a probe raises while a server is not ready: a failed connection or a failed check.
NOT_YET = (OSError, http.client.HTTPException, AssertionError)

T = TypeVar("T")


class Failure(AssertionError):
    """The system under test did not do what was expected."""


def check(condition: object, problem: str) -> None:
    if not condition:
        raise Failure(problem)


def until(
    probe: Callable[[], T | None],
    what: str = "the condition holds",
    *,
    seconds: float = DEADLINE_S,
    tolerate: tuple[type[Exception], ...] = NOT_YET,
    pause_s: Callable[[float], float] = lambda _: 0.05,
) -> T:
    """Repeats `probe`, and returns its first true result. The exceptions in `tolerate` count as false.

    Set `seconds` only for a bound that is under test, or for work that takes minutes. `pause_s` gets the seconds waited so far.
    """
    began = time.monotonic()
    while True:
        cause = None
        try:
            if found := probe():
                return found
        except tolerate as error:
            cause = error
        waited_s = time.monotonic() - began
        if waited_s >= seconds:
            raise Failure(f"waited {seconds:.0f} s until {what}" + (f": {cause}" if cause else "")) from cause
        time.sleep(pause_s(waited_s))
