"""Connections to a node, with blocking sockets or with asyncio.

The logic of both clients is written once, as coroutines. Those that use only blocking connections never suspend, so `complete` runs them
without an event loop. Failures are httpx's exceptions, with and without a proxy.

Only connections through a proxy use httpx, because it takes about six times the CPU for each call.
"""

import asyncio
import contextlib
import os
import select
import socket
import ssl
import time
from abc import ABC, abstractmethod
from collections.abc import Coroutine
from typing import Any, TypeVar

import httpx

from ._http import Parser, Request, Response, serialize
from ._settings import Address

T = TypeVar("T")

CONNECT_S = 3.0
# Nodes and proxies close idle connections, and a request that meets the closing may have run for all we know.
IDLE_S = 5.0
PIECE_BYTES = 1 << 16
# What a forked child must not even finalize, because that would remove the parent's socket from the epoll instance that they share.
inherited: list[object] = []


def complete(coroutine: Coroutine[Any, Any, T]) -> T:
    try:
        coroutine.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise AssertionError("a blocking connection has suspended its coroutine")


class Connection(ABC):
    """Serves one request at a time, in the process that opened it. It connects at its first request."""

    def __init__(self, address: Address) -> None:
        self.address = address
        self._pid = os.getpid()
        self._used_at = 0.0

    @property
    def is_inherited(self) -> bool:
        return self._pid != os.getpid()

    @abstractmethod
    async def exchange(self, request: Request) -> Response:
        """Returns the response without its body."""

    @abstractmethod
    async def read(self) -> bytes:
        """The next piece of the body, which is empty only at the end."""

    @abstractmethod
    def can_send(self) -> bool:
        """Whether an idle connection is still good for a request."""

    @abstractmethod
    async def close(self) -> None:
        """Also ends a request that is under way."""


class _Direct(Connection):
    _socket: socket.socket | None = None

    async def exchange(self, request: Request) -> Response:
        self._parser = Parser()
        if not self._socket:
            try:
                await self._connect()
            except OSError as cause:
                raise (httpx.ConnectTimeout if isinstance(cause, TimeoutError) else httpx.ConnectError)(str(cause)) from cause
        self._limit_silence(request.timeout)
        try:
            await self._send(serialize(request))
        except TimeoutError as cause:
            raise httpx.WriteTimeout("timed out") from cause
        except OSError:
            # A node may refuse a request and close the connection before it has read the body.
            pass
        while (response := self._parser.head()) is None:
            await self._fill()
        return response

    async def read(self) -> bytes:
        while (piece := self._parser.body()) is None:
            await self._fill()
        return piece

    def can_send(self) -> bool:
        if not self._socket or self.is_inherited or not self._parser.is_reusable or time.monotonic() - self._used_at > IDLE_S:
            return False
        return not _is_readable(self._socket)

    async def _fill(self) -> None:
        try:
            self._parser.feed(await self._receive())
        except TimeoutError as cause:
            raise httpx.ReadTimeout("timed out") from cause
        except OSError as cause:
            raise httpx.ReadError(str(cause)) from cause
        self._used_at = time.monotonic()

    def _shut_down(self) -> None:
        """The node would not notice a mere `close` while a forked child has the socket too."""
        if self._socket and not self.is_inherited:
            with contextlib.suppress(OSError):
                self._socket.shutdown(socket.SHUT_RDWR)

    @abstractmethod
    async def _connect(self) -> None: ...

    @abstractmethod
    def _limit_silence(self, timeout: float | None) -> None: ...

    @abstractmethod
    async def _send(self, data: bytes) -> None: ...

    @abstractmethod
    async def _receive(self) -> bytes: ...


class Blocking(_Direct):
    _socket: socket.socket

    async def close(self) -> None:
        self._shut_down()
        if self._socket:
            self._socket.close()

    async def _connect(self) -> None:
        self._socket = socket.create_connection((self.address.host, self.address.port), CONNECT_S)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self.address.is_tls:
            self._socket = self.address.trust.context().wrap_socket(self._socket, server_hostname=self.address.host)

    def _limit_silence(self, timeout: float | None) -> None:
        if self._socket.gettimeout() != timeout:
            self._socket.settimeout(timeout)

    async def _send(self, data: bytes) -> None:
        # The timeout of `sendall` is for all of its data.
        for start in range(0, len(data), PIECE_BYTES):
            self._socket.sendall(data[start : start + PIECE_BYTES])

    async def _receive(self) -> bytes:
        return self._socket.recv(PIECE_BYTES)


class Asyncio(_Direct):
    async def close(self) -> None:
        if self.is_inherited:
            inherited.append(self)
        elif self._socket:
            self._shut_down()
            if self._loop is asyncio.get_running_loop():
                self._writer.transport.abort()

    def can_send(self) -> bool:
        is_open = self._loop is asyncio.get_running_loop() and not self._reader.at_eof() and not self._writer.is_closing()
        return is_open and super().can_send()

    async def _connect(self) -> None:
        context: ssl.SSLContext | None = self.address.trust.context() if self.address.is_tls else None
        async with asyncio.timeout(CONNECT_S):
            self._reader, self._writer = await asyncio.open_connection(self.address.host, self.address.port, ssl=context)
        self._loop = asyncio.get_running_loop()
        self._socket = self._writer.get_extra_info("socket")

    def _limit_silence(self, timeout: float | None) -> None:
        self._timeout = timeout

    async def _send(self, data: bytes) -> None:
        for start in range(0, len(data), PIECE_BYTES):
            if start:
                async with asyncio.timeout(self._timeout):
                    await self._writer.drain()
            self._writer.write(data[start : start + PIECE_BYTES])

    async def _receive(self) -> bytes:
        async with asyncio.timeout(self._timeout):
            return await self._reader.read(PIECE_BYTES)


def _is_readable(idle: socket.socket) -> bool:
    """Then the peer has closed it. `select` fails for descriptors above 1,023, but Windows has nothing else."""
    if not hasattr(select, "poll"):
        return bool(select.select([idle], [], [], 0)[0])
    poller = select.poll()
    poller.register(idle, select.POLLIN)
    return bool(poller.poll(0))
