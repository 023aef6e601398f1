"""The loop of a connector: fetch, commit, acknowledge.

Muster accepts only what the target can soon run, and nothing is fetched while messages are held. So the rest stays with
the broker. After any failure, a source begins again with the oldest message that is not acknowledged, and Muster drops the
ids that it knows.
"""

from __future__ import annotations

import contextlib
import random
import time
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import replace

from .message import Message
from .sender import Refused, Sender
from .settings import Settings
from .sources import Resubscribe, Source, Unsupported
from .status import Status, log

BACKOFF_MIN_SECONDS = 0.1
BACKOFF_MAX_SECONDS = 10.0
#: Asking the own node is cheap, and a target that is back should not wait.
REFUSED_PAUSE_MAX_SECONDS = 1.0
#: After this long without Muster, the instance may have been replaced. It then leaves the broker to its successor.
HOLD_SECONDS = 30
LAG_EVERY_SECONDS = 1
#: The response to `Sender.check` while an earlier instance still reads.
HAS_PREDECESSOR = 409


class Bridge:
    def __init__(self, consumer: Callable[[Settings], Source], settings: Settings, sender: Sender, status: Status) -> None:
        self._consumer, self._sender, self._status = consumer, sender, status
        self._hosts = deque(settings.for_each_host())
        self._is_stopping = False
        self._lag_due = 0.0

    def stop(self) -> None:
        """What Muster has accepted is still acknowledged, so that a deployment causes no duplicates."""
        self._is_stopping = True

    def run(self) -> None:
        pauses = backoff(BACKOFF_MAX_SECONDS)
        while not self._is_stopping:
            try:
                problem = self._sender.check()
                with self._connected() as source:
                    self._status.lag = source.lag()
                    self._report(problem)
                    while not self._is_stopping:
                        self._forward(source, source.fetch())
                        pauses = backoff(BACKOFF_MAX_SECONDS)
            except Resubscribe as reason:
                log(str(reason))
                continue
            except Refused as refused:
                self._status.enter("starting" if refused.status == HAS_PREDECESSOR else "blocked", str(refused))
                if refused.status == HAS_PREDECESSOR:
                    pauses = backoff(BACKOFF_MAX_SECONDS)
            except Unsupported as error:
                self._status.enter("unsupported", str(error))
            except Exception as error:  # noqa: BLE001 - each library has its own errors, and the remedy is the same
                self._status.reconnects += 1
                self._status.enter("reconnecting", str(error) or repr(error))
                self._hosts.rotate(-1)
            self._status.lag = None
            self._pause(next(pauses), None)

    def _connected(self) -> contextlib.AbstractContextManager[Source]:
        """Tries each host once."""
        for _ in range(len(self._hosts) - 1):
            with contextlib.suppress(Exception):
                return self._open()
            self._hosts.rotate(-1)
        return self._open()

    def _open(self) -> contextlib.AbstractContextManager[Source]:
        source = self._consumer(replace(self._hosts[0], earlier_urls=self._sender.earlier_urls))
        try:
            source.open()
        except Exception:
            with closing(source):
                raise
        return closing(source)

    def _forward(self, source: Source, messages: list[Message]) -> None:
        events, pauses = self._sender.events(messages), backoff(REFUSED_PAUSE_MAX_SECONDS)
        if self._status.lag is not None:
            self._status.lag = max(self._status.lag, len(events))
        if not events and self._status.state != "connected":
            self._report(self._sender.check())
        heard_at, has_waited = time.monotonic(), False
        while events:
            try:
                done, is_full = self._sender.send(events)
            except Refused as refused:
                if refused.is_about_target:
                    heard_at = time.monotonic()
                if self._is_stopping or time.monotonic() > heard_at + HOLD_SECONDS:
                    raise
                self._report(str(refused))
                self._pause(next(pauses), source)
                continue
            heard_at, has_waited = time.monotonic(), has_waited or is_full
            if done:
                source.acknowledge(done)
            # Without a lag, only the state can show that messages wait.
            self._report("the target has all that it can soon run" if has_waited and self._status.lag is None else None)
            if is_full and self._is_stopping:
                return
            if events:
                source.keep_alive()
                self._measure_lag(source)
        self._measure_lag(source)

    def _report(self, problem: str | None) -> None:
        self._status.enter("blocked" if problem else "connected", problem)

    def _pause(self, seconds: float, source: Source | None) -> None:
        end = time.monotonic() + seconds
        while not self._is_stopping and time.monotonic() < end:
            if source:
                source.keep_alive()
                self._measure_lag(source)
            time.sleep(0.05)

    def _measure_lag(self, source: Source) -> None:
        if time.monotonic() >= self._lag_due:
            self._status.lag = source.lag()
            self._lag_due = time.monotonic() + LAG_EVERY_SECONDS


@contextlib.contextmanager
def closing(source: Source) -> Iterator[Source]:
    try:
        yield source
    finally:
        # A broken connection cannot be closed properly, and that error would hide the first.
        with contextlib.suppress(Exception):
            source.close()


def backoff(longest: float) -> Iterator[float]:
    """Doubling pauses. The jitter keeps the connectors of one broker from returning all at once."""
    seconds = BACKOFF_MIN_SECONDS
    while True:
        yield seconds * random.uniform(0.75, 1)
        seconds = min(2 * seconds, longest)
