"""Connections through the proxy of HTTPS_PROXY or a similar variable. httpx knows all kinds of proxies."""

import asyncio
from typing import Any

import httpx

from ._connections import CONNECT_S, Connection, inherited
from ._http import Request, Response, response_of
from ._settings import Address


class BlockingProxied(Connection):
    def __init__(self, address: Address) -> None:
        super().__init__(address)
        self._http = httpx.Client(verify=address.trust.context())

    async def exchange(self, request: Request) -> Response:
        response = self._http.send(_to_httpx(self.address, request), stream=True)
        self._pieces = response.iter_bytes()
        return _head(response)

    async def read(self) -> bytes:
        return next(self._pieces, b"")

    def can_send(self) -> bool:
        return not self.is_inherited

    async def close(self) -> None:
        self._http.close()


class AsyncioProxied(Connection):
    def __init__(self, address: Address) -> None:
        super().__init__(address)
        self._http = httpx.AsyncClient(verify=address.trust.context())
        self._loop = asyncio.get_running_loop()

    async def exchange(self, request: Request) -> Response:
        response = await self._http.send(_to_httpx(self.address, request), stream=True)
        self._pieces = response.aiter_bytes()
        return _head(response)

    async def read(self) -> bytes:
        return await anext(self._pieces, b"")

    def can_send(self) -> bool:
        return not self.is_inherited and self._loop is asyncio.get_running_loop()

    async def close(self) -> None:
        if self.is_inherited:
            inherited.append(self)
        elif self.can_send():
            await self._http.aclose()


def _to_httpx(address: Address, request: Request) -> httpx.Request:
    extensions: dict[str, Any] = {"timeout": httpx.Timeout(request.timeout, connect=CONNECT_S).as_dict()}
    return httpx.Request(
        request.method, address.origin + request.target, headers=request.headers, content=request.body, extensions=extensions
    )


def _head(response: httpx.Response) -> Response:
    return response_of(response.status_code, [(name.decode("latin-1"), value.decode("latin-1")) for name, value in response.headers.raw])
