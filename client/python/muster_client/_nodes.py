"""Sends a request to one node after the other, but never again once it may have run."""

from __future__ import annotations

import asyncio
import contextlib
import random
import time
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Any

import httpx

from ._connections import Asyncio, Blocking, Connection
from ._errors import INVOCATION_ID, ClusterError, MusterError, TransportError, error_of
from ._http import Request, Response
from ._proxied import AsyncioProxied, BlockingProxied
from ._settings import Address

PAUSE_S = 0.25


@dataclass(slots=True)
class Exchange:
    """A response whose body is being read. It must be closed."""

    response: Response
    connection: Connection | None
    idle: deque[Connection]

    async def read(self) -> bytes:
        """The next piece of the body, which is empty only at the end."""
        if not self.connection:
            return b""
        if self.connection.is_inherited:
            raise RuntimeError("a forked process cannot read a response that its parent has begun to read")
        try:
            piece = await self.connection.read()
        except httpx.RequestError as cause:
            error = TransportError(self.response.url, cause)
            error.invocation_id = self.response.headers.get(INVOCATION_ID)
            raise error from cause
        if not piece:
            self.idle.append(self.connection)
            self.connection = None
        return piece

    async def read_all(self) -> None:
        pieces = []
        while piece := await self.read():
            pieces.append(piece)
        self.response.body = b"".join(pieces)

    async def close(self) -> None:
        if self.connection:
            await self.connection.close()


class Nodes:
    """Threads share it without a lock, which a fork could leave locked. A connection is in `_idle` or has one user."""

    def __init__(self, addresses: Sequence[Address], timeout: float | None, patience: float, is_blocking: bool) -> None:
        self._addresses = addresses
        self.timeout = timeout
        self.patience = patience
        self._is_blocking = is_blocking
        self._idle: list[deque[Connection]] = [deque() for _ in addresses]
        self._cookies: httpx.Cookies | None = None
        # The node that last responded.
        self._first = 0
        # Stops each `map` that is under way.
        self.on_close: set[Callable[[], Awaitable[None]]] = set()

    def __reduce__(self) -> tuple[Any, ...]:
        return Nodes, (self._addresses, self.timeout, self.patience, self._is_blocking)

    def for_asyncio(self) -> Nodes:
        """The same nodes, with connections of its own."""
        twin = Nodes(self._addresses, self.timeout, self.patience, is_blocking=False)
        twin._first = self._first
        twin._cookies = self._cookies
        return twin

    async def close(self) -> None:
        for stop in list(self.on_close):
            await stop()
        for idle in self._idle:
            while connection := _pop(idle):
                await connection.close()

    async def sleep(self, seconds: float) -> None:
        if self._is_blocking:
            time.sleep(seconds)  # noqa: ASYNC251
        else:
            await asyncio.sleep(seconds)

    async def send(self, request: Request, *, is_repeatable: bool = False, is_for_result: bool = False) -> Response:
        """Returns a response with a 2xx status. With `is_for_result`, an invocation's error is a job's, which every node would return."""
        return (await self.begin(request, is_repeatable=is_repeatable, is_for_result=is_for_result, reads_body=True)).response

    async def begin(
        self, request: Request, *, is_repeatable: bool = False, is_for_result: bool = False, reads_body: bool = False
    ) -> Exchange:
        until: float | None = None
        may_have_run = False
        while True:
            first = self._first
            pause = PAUSE_S
            for index in [*range(first, len(self._addresses)), *range(first)]:
                error: MusterError
                try:
                    exchange = await self._exchange(index, request, reads_body)
                    if exchange.response.is_success:
                        self._first = index
                        return exchange
                    error = error_of(exchange.response)
                    goes_on = is_temporary(error) and not (is_for_result and INVOCATION_ID in exchange.response.headers)
                except TransportError as broken:
                    error = broken
                    goes_on = True
                    self._first = (index + 1) % len(self._addresses)
                may_have_run = error.may_have_run = may_have_run or error.may_have_run
                if not goes_on or (may_have_run and not is_repeatable):
                    raise error
                if isinstance(error, ClusterError) and error.status == 429:
                    # Limits apply to the whole cluster.
                    pause = max(pause, float(error.response.headers.get("retry-after", 1)))
                    break
            until = until or time.monotonic() + self.patience
            if time.monotonic() + pause > until:
                raise error
            await self.sleep(pause * random.uniform(1, 1.5))

    async def _exchange(self, index: int, request: Request, reads_body: bool) -> Exchange:
        address = self._addresses[index]
        url = address.origin + address.prefix + request.target
        headers = {**address.headers, **request.headers}
        if self._cookies and "cookie" not in headers:
            headers.update(httpx.Request("GET", url, headers={"host": headers["host"]}, cookies=self._cookies).headers)
        connection = await self._connection(index)
        try:
            response = await connection.exchange(
                Request(request.method, address.prefix + request.target, headers, request.body, request.timeout)
            )
            response.method = request.method
            response.url = url
            if "set-cookie" in response.headers:
                self._cookies = self._cookies or httpx.Cookies()
                self._cookies.extract_cookies(response.to_httpx())
            exchange = Exchange(response, connection, self._idle[index])
            if reads_body or not response.is_success:
                await exchange.read_all()
            return exchange
        except BaseException as cause:
            await connection.close()
            if isinstance(cause, httpx.RequestError):
                raise TransportError(address.origin + address.prefix, cause) from cause
            raise

    async def _connection(self, index: int) -> Connection:
        while connection := _pop(self._idle[index]):
            if connection.can_send():
                return connection
            await connection.close()
        address = self._addresses[index]
        if address.is_proxied:
            return BlockingProxied(address) if self._is_blocking else AsyncioProxied(address)
        return Blocking(address) if self._is_blocking else Asyncio(address)


def is_temporary(error: MusterError) -> bool:
    return isinstance(error, ClusterError) and error.status in (429, 503) and error.code != "crash_loop"


def _pop(idle: deque[Connection]) -> Connection | None:
    """The one that has waited longest, so that none stays open unused."""
    with contextlib.suppress(IndexError):
        return idle.popleft()
    return None
