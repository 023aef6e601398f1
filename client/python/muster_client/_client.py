"""A cluster, its functions and their jobs."""

from __future__ import annotations

import contextlib
import os
import ssl
import time
import uuid
from collections import deque
from collections.abc import Generator, Iterable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Self
from urllib.parse import quote

import httpx

from ._bodies import decode, encode, events, parse
from ._errors import TransportError
from ._nodes import Nodes

CONNECT_S = 3.0
# For requests that the node answers itself.
RESPONSE_S = 15.0
# Proxies often close a connection that is silent for a minute.
WAIT_S = 30.0


class Client:
    """A connection to a cluster. Threads may share it.

    `url` has the URLs of nodes, as a list or separated by commas, and defaults to MUSTER_URL. `key` defaults to MUSTER_KEY.
    `acting_as` or MUSTER_AS names a team of the key's account, whose rights the requests use and which pays for them.
    `timeout` limits each silence of an invocation in seconds; without it, the function's own limit decides. A request that has not
    run is retried for up to `patience` seconds. `verify` or MUSTER_CA_FILE replaces the trusted certificate authorities.
    """

    def __init__(
        self,
        url: str | Sequence[str] | None = None,
        key: str | None = None,
        *,
        timeout: float | None = None,
        patience: float = 10.0,
        verify: ssl.SSLContext | None = None,
        acting_as: str | None = None,
    ) -> None:
        url = os.environ.get("MUSTER_URL", "") if url is None else url
        urls = [one.strip().rstrip("/") for one in (url.split(",") if isinstance(url, str) else url) if one.strip()]
        if not urls or not all(one.startswith(("http://", "https://")) for one in urls):
            raise ValueError("give the URLs of nodes, beginning with http:// or https://, in `url` or MUSTER_URL")
        key = (os.environ.get("MUSTER_KEY", "") if key is None else key).strip()
        acting_as = os.environ.get("MUSTER_AS", "") if acting_as is None else acting_as
        authority = os.environ.get("MUSTER_CA_FILE")
        http = httpx.Client(
            # The header `Authorization` stays free for the function.
            headers={name: value for name, value in [("x-muster-key", key), ("muster-as", acting_as)] if value},
            timeout=httpx.Timeout(timeout, connect=CONNECT_S),
            limits=httpx.Limits(max_connections=None),
            verify=verify or (ssl.create_default_context(cafile=authority) if authority else True),
        )
        self._nodes = Nodes(urls, http, patience)

    def function(self, name: str) -> Function:
        """`name` may have a version or an alias, as in `alpha:live`."""
        return Function(self._nodes, name)

    def job(self, id: str) -> Job:
        """A job that was submitted earlier."""
        return Job(self._nodes, id)

    def close(self) -> None:
        self._nodes.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Function:
    """Bytes are sent unchanged, `None` as an empty body, and any other payload as JSON. `path` follows the function's name."""

    def __init__(self, nodes: Nodes, name: str) -> None:
        self._nodes = nodes
        self.name = name

    def invoke(self, payload: object = None, *, path: str = "", headers: Mapping[str, str] | None = None) -> Any:
        """The parsed JSON of the response. Other text is returned as `str`, and other bodies as `bytes`."""
        content, sent = encode(payload, headers)
        return decode(self._nodes.send("POST", self._path("function", path), content=content, headers=sent))

    def stream(self, payload: object = None, *, path: str = "", headers: Mapping[str, str] | None = None) -> Generator[Any, None, None]:
        """The parsed data of each server-sent event, without OpenAI's `[DONE]`. For other responses, bytes as they arrive."""
        content, sent = encode(payload, headers)
        response = self._nodes.send("POST", self._path("function", path), content=content, headers=sent, stream=True)
        with contextlib.closing(response):
            try:
                if response.headers.get("content-type", "").startswith("text/event-stream"):
                    yield from (parse(data) for data in events(response.iter_bytes()) if data != "[DONE]")
                else:
                    yield from response.iter_bytes()
            except httpx.RequestError as cause:
                raise TransportError(str(response.url), cause) from cause

    def submit(self, payload: object = None, *, path: str = "", headers: Mapping[str, str] | None = None) -> Job:
        """Starts an async invocation. When this returns, a majority of the nodes has stored it."""
        content, sent = encode(payload, headers)
        # With it, the cluster accepts the job once, however many nodes get it.
        sent.setdefault("idempotency-key", uuid.uuid4().hex)
        target, timeout = self._path("async-function", path), httpx.Timeout(RESPONSE_S, connect=CONNECT_S)
        response = self._nodes.send("POST", target, content=content, headers=sent, timeout=timeout, is_repeatable=True)
        return Job(self._nodes, response.headers["muster-invocation-id"])

    def map(self, payloads: Iterable[object], *, path: str = "", concurrency: int = 8) -> Generator[Any, None, None]:
        """The result for each payload, in order. After a failure, the invocations under way end and no more begin."""
        with ThreadPoolExecutor(concurrency) as pool:
            running: deque[Future[Any]] = deque()
            for payload in payloads:
                running.append(pool.submit(self.invoke, payload, path=path))
                if len(running) == concurrency:
                    yield running.popleft().result()
            while running:
                yield running.popleft().result()

    def _path(self, kind: str, path: str) -> str:
        return f"/{kind}/{quote(self.name, safe=':')}{'' if path[:1] in ('', '/', '?') else '/'}{path}"


class Job:
    """An async invocation."""

    def __init__(self, nodes: Nodes, id: str) -> None:
        self._nodes = nodes
        self._path = f"/v1/invocations/{quote(id, safe='')}"
        self.id = id

    def state(self) -> str:
        """`queued`, `running`, `retrying`, `succeeded`, `dead`, `failed` or `cancelled`."""
        timeout = httpx.Timeout(RESPONSE_S, connect=CONNECT_S)
        return str(self._nodes.send("GET", self._path, timeout=timeout, is_repeatable=True).json()["state"])

    def result(self, timeout: float | None = None) -> Any:
        """Waits for the end, and returns or raises as `Function.invoke` does. After `timeout` seconds, raises `TimeoutError`."""
        until = None if timeout is None else time.monotonic() + timeout
        while True:
            wait = WAIT_S if until is None else min(WAIT_S, max(until - time.monotonic(), 0))
            response = self._nodes.send(
                "GET",
                f"{self._path}/result?wait={round(wait * 1000)}ms",
                timeout=httpx.Timeout(wait + RESPONSE_S, connect=CONNECT_S),
                is_repeatable=True,
                is_final=_is_result,
            )
            if _is_result(response):
                return decode(response)
            if until is not None and time.monotonic() >= until:
                raise TimeoutError(f"the job {self.id} is still {response.json()['state']}")
            # A node that is stopping does not wait.
            time.sleep(0.1)


def _is_result(response: httpx.Response) -> bool:
    """A function may return 202 too."""
    return "muster-invocation-id" in response.headers
