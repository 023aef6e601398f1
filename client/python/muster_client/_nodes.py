"""Sends a request to one node after the other, but never again once it may have run."""

import random
import time
from collections.abc import Callable, Sequence

import httpx

from ._errors import ClusterError, MusterError, TransportError, error_of

PAUSE_S = 0.25


class Nodes:
    def __init__(self, urls: Sequence[str], http: httpx.Client, patience: float) -> None:
        self._urls = urls
        self._http = http
        self._patience = patience
        # The node that last responded.
        self._first = 0

    def close(self) -> None:
        self._http.close()

    def send(
        self,
        method: str,
        path: str,
        *,
        content: bytes = b"",
        headers: httpx.Headers | None = None,
        timeout: httpx.Timeout | None = None,
        is_repeatable: bool = False,
        is_final: Callable[[httpx.Response], bool] = lambda _: False,
        stream: bool = False,
    ) -> httpx.Response:
        """Returns a response with a 2xx status. `is_final` selects errors that every node would return."""
        until: float | None = None
        may_have_run = False
        while True:
            first, pause = self._first, PAUSE_S
            for index in [*range(first, len(self._urls)), *range(first)]:
                url = self._urls[index]
                request = self._http.build_request(
                    method, url + path, content=content, headers=headers, timeout=timeout or self._http.timeout
                )
                error: MusterError
                try:
                    response = self._http.send(request, stream=stream)
                    if response.is_success:
                        self._first = index
                        return response
                    response.read()
                    error = error_of(response)
                    goes_on = isinstance(error, ClusterError) and _is_temporary(error) and not is_final(response)
                except httpx.RequestError as cause:
                    error, goes_on = TransportError(url, cause), True
                    self._first = (index + 1) % len(self._urls)
                may_have_run = error.may_have_run = may_have_run or error.may_have_run
                if not goes_on or (may_have_run and not is_repeatable):
                    raise error
                if isinstance(error, ClusterError) and error.status == 429:
                    # Limits apply to the whole cluster.
                    pause = max(pause, float(error.response.headers.get("retry-after", 1)))
                    break
            until = until or time.monotonic() + self._patience
            if time.monotonic() + pause > until:
                raise error
            time.sleep(pause * random.uniform(1, 1.5))


def _is_temporary(error: ClusterError) -> bool:
    return error.status in (429, 503) and error.code != "crash_loop"
