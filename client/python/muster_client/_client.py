"""A cluster, its functions and their jobs."""

from __future__ import annotations

import ssl
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from typing import Any, Self

from . import _invocations
from ._bodies import decode
from ._connections import complete
from ._invocations import prepare, with_tenant
from ._map import map_blocking
from ._nodes import Nodes
from ._progress import Progress
from ._settings import addresses
from ._window import Options


class Client:
    """A connection to a cluster. Threads and forked processes may share it, and it can be pickled with its key.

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
        self._nodes = Nodes(addresses(url, key, acting_as, verify), timeout, patience, is_blocking=True)

    def function(self, name: str) -> Function:
        """`name` may have a version or an alias, as in `alpha:live`."""
        return Function(self._nodes, name)

    def job(self, id: str) -> Job:
        """A job that was submitted earlier."""
        return Job(self._nodes, id)

    def close(self) -> None:
        """Also stops each `map` that has not ended."""
        complete(self._nodes.close())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Function:
    """Bytes are sent unchanged, `None` as an empty body, and any other payload as JSON. `path` follows the function's name.

    `tenant` chooses the instance and the files of a function that has tenants.
    """

    def __init__(self, nodes: Nodes, name: str) -> None:
        self._nodes = nodes
        self.name = name

    def invoke(self, payload: object = None, *, path: str = "", headers: Mapping[str, str] | None = None, tenant: str | None = None) -> Any:
        """By the response's content type, the parsed JSON, a `str` or `bytes`. For a generator, the list of its values."""
        return decode(complete(_invocations.invoke(self._nodes, prepare(self.name, payload, path, with_tenant(headers, tenant)))))

    def stream(
        self, payload: object = None, *, path: str = "", headers: Mapping[str, str] | None = None, tenant: str | None = None
    ) -> Generator[Any, None, None]:
        """The values of a generator, or the data of server-sent events without OpenAI's `[DONE]`, or else bytes as they arrive."""
        stream = complete(_invocations.begin(self._nodes, prepare(self.name, payload, path, with_tenant(headers, tenant))))
        try:
            while parts := complete(stream.read()):
                yield from parts
        finally:
            complete(stream.close())

    def submit(self, payload: object = None, *, path: str = "", headers: Mapping[str, str] | None = None, tenant: str | None = None) -> Job:
        """Starts an async invocation. When this returns, a majority of the nodes has stored it."""
        invocation = prepare(self.name, payload, path, with_tenant(headers, tenant))
        return Job(self._nodes, complete(_invocations.submit(self._nodes, invocation)), invocation.remembered_item())

    def map(
        self,
        payloads: Iterable[object],
        *,
        path: str = "",
        headers: Mapping[str, str] | None = None,
        tenant: str | None = None,
        concurrency: int | None = None,
        ordered: bool = True,
        return_exceptions: bool = False,
        jobs: bool = False,
        retries: int = 0,
        progress: bool | Callable[[Progress], object] | None = None,
    ) -> Generator[Any, None, None]:
        """The result for each payload, in their order if `ordered`. A failure is raised in its turn, or yielded with `return_exceptions`.

        `concurrency` items are under way: 8 by default, or 1,000 as `jobs`. An invocation whose response was lost is sent again up to
        `retries` times. `progress` prints to stderr, by default if that is a terminal, or is called after each item.
        Leaving the generator closes its requests and cancels its jobs.
        """
        options = Options(self.name, path, with_tenant(headers, tenant), concurrency, ordered, return_exceptions, jobs, retries, progress)
        return map_blocking(self._nodes, payloads, options)


class Job:
    """An async invocation."""

    def __init__(self, nodes: Nodes, id: str, item: object = None) -> None:
        self._nodes = nodes
        self._item = item
        self.id = id

    def state(self) -> str:
        """`queued`, `running`, `retrying`, `succeeded`, `dead`, `failed` or `cancelled`."""
        return complete(_invocations.state(self._nodes, self.id))

    def result(self, timeout: float | None = None) -> Any:
        """Waits for the end, and returns or raises as `Function.invoke` does. After `timeout` seconds, raises `TimeoutError`."""
        return complete(_invocations.result(self._nodes, self.id, self._item, timeout))

    def cancel(self) -> bool:
        """Returns false if the job had already succeeded or failed. A running attempt is stopped."""
        return complete(_invocations.cancel(self._nodes, self.id))
