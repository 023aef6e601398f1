"""Each test that takes `connect` or `function` runs with both clients."""

import asyncio
import contextlib
import inspect
import os
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from muster_client import AsyncClient, AsyncFunction, AsyncJob, Client

from node import Node


class Blocked:
    """Gives an object of the async client the methods of its twin."""

    def __init__(self, inner: object, runner: asyncio.Runner) -> None:
        self._inner = inner
        self._runner = runner

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._inner, name)
        return (lambda *arguments, **options: self._wrap(found(*arguments, **options))) if callable(found) else found

    def _wrap(self, value: Any) -> Any:
        if inspect.iscoroutine(value):
            value = self._runner.run(value)
        if inspect.isasyncgen(value):
            return self._iterate(value)
        return Blocked(value, self._runner) if isinstance(value, (AsyncFunction, AsyncJob)) else value

    def _iterate(self, values: Any) -> Iterator[Any]:
        run = self._runner.get_loop().run_until_complete
        try:
            while (value := run(anext(values, self))) is not self:
                yield value
        finally:
            run(values.aclose())


@contextlib.contextmanager
def running() -> Iterator[Node]:
    with Node() as node:
        threading.Thread(target=node.serve_forever, args=[0.01], daemon=True).start()
        yield node
        node.release.set()
        node.shutdown()


@pytest.fixture(autouse=True)
def plain_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in list(os.environ):
        if name.lower().endswith("_proxy") or name.startswith("MUSTER_"):
            monkeypatch.delenv(name)


@pytest.fixture
def node() -> Iterator[Node]:
    with running() as node:
        yield node


@pytest.fixture
def other() -> Iterator[Node]:
    with running() as node:
        yield node


@pytest.fixture(params=["blocking", "async"])
def connect(request: pytest.FixtureRequest) -> Iterator[Callable[..., Any]]:
    with asyncio.Runner() as runner, contextlib.ExitStack() as clients:

        def connect(*arguments: Any, **options: Any) -> Any:
            client = Client(*arguments, **options) if request.param == "blocking" else Blocked(AsyncClient(*arguments, **options), runner)
            clients.callback(client.close)
            return client

        yield connect


@pytest.fixture
def function(node: Node, connect: Callable[..., Any]) -> Any:
    return connect(node.url, "secret").function("f")
