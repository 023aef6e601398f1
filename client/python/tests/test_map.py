import asyncio
import itertools
import signal
import subprocess
import sys
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from muster_client import AsyncClient, FunctionError, Progress, TransportError, _window

from node import DEADLINE_S, Node, until

both_kinds = pytest.mark.parametrize("jobs", [False, True])


@both_kinds
def test_a_slow_item_holds_up_no_other(node: Node, function: Any, jobs: bool) -> None:
    def release_last(progress: Progress) -> None:
        if progress.done == 100:
            node.release.set()

    items = ["hold", *range(100)]
    assert list(function.map(items, jobs=jobs, concurrency=4, progress=release_last)) == items
    node.release.clear()
    results = list(function.map(items, jobs=jobs, ordered=False, progress=release_last))
    assert (sorted(results[:-1]), results[-1]) == (items[1:], "hold")
    assert list(function.map([], jobs=jobs)) == []


@both_kinds
def test_inputs_are_read_only_as_results_are(function: Any, jobs: bool) -> None:
    inputs = itertools.count()
    results = function.map(inputs, jobs=jobs, concurrency=4)
    assert next(results) == 0
    results.close()
    assert next(inputs) < 1000


@both_kinds
@pytest.mark.parametrize("limit", [("AHEAD_MAX", 20), ("HELD_MAX_BYTES", 100)])
def test_little_waits_behind_a_slow_item(
    node: Node, function: Any, monkeypatch: pytest.MonkeyPatch, jobs: bool, limit: tuple[str, int]
) -> None:
    monkeypatch.setattr(_window, *limit)
    taken = []

    def inputs() -> Iterator[object]:
        yield "hold"
        for number in range(100):
            taken.append(node.release.is_set())
            yield number

    # Nothing can show that the client will take no more.
    threading.Timer(0.3, node.release.set).start()
    assert list(function.map(inputs(), jobs=jobs, concurrency=4)) == ["hold", *range(100)]
    assert taken.count(False) < 40


@both_kinds
def test_failures_are_raised_in_their_turn_or_returned(function: Any, jobs: bool) -> None:
    results = function.map([0, 1, "raise", 3], jobs=jobs)
    assert [next(results), next(results)] == [0, 1]
    pytest.raises(FunctionError, next, results)
    reports: list[Progress] = []
    first, failed, unsendable, last = function.map([0, "raise", {1}, 3], jobs=jobs, return_exceptions=True, progress=reports.append)
    assert (first, failed.index, failed.item, type(unsendable), last) == (0, 1, "raise", TypeError, 3)
    assert (len(reports), reports[-1]) == (4, Progress(done=4, failed=2, total=4))


def test_an_exception_of_the_inputs_is_raised(function: Any) -> None:
    with pytest.raises(ZeroDivisionError):
        list(function.map(1 / number for number in [1, 0]))


@pytest.mark.parametrize(
    "options", [{"concurrency": 0}, {"retries": -1}, {"retries": 1, "jobs": True}, {"headers": {"Idempotency-Key": "k"}}]
)
def test_wrong_options_are_refused(function: Any, options: dict[str, Any]) -> None:
    with pytest.raises(ValueError):
        function.map([1], **options)


def test_progress_is_printed_on_request(function: Any, capsys: pytest.CaptureFixture[str]) -> None:
    list(function.map([1]))
    assert capsys.readouterr().err == ""
    list(function.map([1, "raise"], return_exceptions=True, progress=True))
    assert "f: 2/2 done, 1 failed, " in capsys.readouterr().err


def test_jobs_travel_in_batches(node: Node, function: Any) -> None:
    items = [*range(3000), "busy"]
    assert list(function.map(items, jobs=True, concurrency=2000)) == items
    assert len(node.jobs) == len(items)
    assert len(node.requests) < 500
    assert node.requests.count("POST /async-function/f") == 1


def test_jobs_run_on_a_node_without_batches(node: Node, function: Any) -> None:
    node.has_batches = False
    assert list(function.map(range(100), jobs=True)) == list(range(100))


def test_the_loss_of_a_node_repeats_only_what_may_be_repeated(node: Node, other: Node, connect: Callable[..., Any]) -> None:
    other.is_lossy = True
    other.jobs = node.jobs
    function = connect([other.url, node.url]).function("f")
    lost, *rest = function.map(range(5), concurrency=1, return_exceptions=True)
    assert (type(lost), lost.may_have_run, rest) == (TransportError, True, [1, 2, 3, 4])
    assert list(function.map(range(20), retries=1)) == list(range(20))
    assert list(function.map(range(20), jobs=True)) == list(range(20))
    assert len(node.jobs) == 20


def test_each_job_of_a_failed_batch_has_its_own_error(node: Node, connect: Callable[..., Any]) -> None:
    node.is_lossy = True
    errors = list(connect(node.url, patience=0).function("f").map("ab", jobs=True, return_exceptions=True))
    assert [(type(error), error.item) for error in errors] == [(TransportError, "a"), (TransportError, "b")]


def has_stopped(node: Node) -> bool:
    return len(node.left) == len(node.held) and node.cancelled == {id for id, item in node.jobs.items() if item == "hold"}


@both_kinds
@pytest.mark.parametrize("closes", ["generator", "client"])
def test_closing_stops_the_work(node: Node, connect: Callable[..., Any], jobs: bool, closes: str) -> None:
    client = connect(node.url)
    results = client.function("f").map([1, *["hold"] * 300], jobs=jobs)
    next(results)
    until(lambda: node.held or node.jobs)
    (results if closes == "generator" else client).close()
    until(lambda: has_stopped(node))
    pytest.raises(StopIteration if closes == "generator" else RuntimeError, next, results)


SCRIPTS = {
    "waiting": "list(Client(url).function('f').map(items, jobs=jobs))",
    "busy": "results = Client(url).function('f').map(items, jobs=jobs)\nfor _ in results: time.sleep(60)",
    "async": "async def main():\n async for _ in AsyncClient(url).function('f').map(items, jobs=jobs): pass\nasyncio.run(main())",
}


@both_kinds
@pytest.mark.parametrize("script", SCRIPTS)
def test_ctrl_c_stops_the_work(node: Node, jobs: bool, script: str) -> None:
    url = node.url.replace("127.0.0.1", "localhost")
    program = f"""import asyncio, signal, time
from muster_client import *
signal.signal(signal.SIGINT, signal.default_int_handler)
url, jobs, items = {url!r}, {jobs}, [1] + ["hold"] * 300
{SCRIPTS[script]}"""
    with subprocess.Popen([sys.executable, "-B", "-c", program], cwd=Path(__file__).parents[1], stderr=subprocess.PIPE) as process:
        try:
            until(lambda: len(node.held) >= 7 or "POST /v1/invocations/results" in node.requests)
            process.send_signal(signal.SIGINT)
            assert process.communicate(timeout=DEADLINE_S)[1].endswith(b"KeyboardInterrupt\n")
        finally:
            process.kill()
    until(lambda: has_stopped(node))


def test_an_async_input_may_wait_for_a_result(node: Node) -> None:
    async def count() -> list[int]:
        seen: asyncio.Queue[int] = asyncio.Queue()

        async def inputs() -> AsyncIterator[int]:
            yield 0
            while (number := await seen.get()) < 3:
                yield number + 1

        async with AsyncClient(node.url) as client, asyncio.timeout(DEADLINE_S):
            return [await seen.put(number) or number async for number in client.function("f").map(inputs())]

    assert asyncio.run(count()) == [0, 1, 2, 3]
