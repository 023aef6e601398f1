"""Why a request failed."""

from typing import Any

import httpx


class MusterError(Exception):
    """The base of this package's errors. If `may_have_run` is false, the request can be sent again safely."""

    may_have_run = True


class FunctionError(MusterError):
    """The function responded with a status other than 2xx."""

    def __init__(self, response: httpx.Response) -> None:
        super().__init__(f"the function returned {response.status_code}: {response.text[:500]}")
        self.status = response.status_code
        self.response = response


class ClusterError(MusterError):
    """Muster refused the request, or got no response from the function. `code` is stable, and the message is not."""

    def __init__(self, response: httpx.Response) -> None:
        problem: dict[str, Any] = response.json()
        super().__init__(f"{problem['title']}: {problem['detail']}")
        self.status = response.status_code
        self.code: str = response.headers["muster-error-code"]
        self.response = response
        state = problem.get("invocation_state")
        self.may_have_run = state != "not_started" if state else self.status >= 500 or self.code == "no_result"


class TransportError(MusterError):
    """No node could be reached, or the connection broke."""

    def __init__(self, url: str, cause: httpx.RequestError) -> None:
        super().__init__(f"{url}: {cause or type(cause).__name__}")
        self.may_have_run = not isinstance(cause, (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout))
        self.__cause__ = cause


def error_of(response: httpx.Response) -> MusterError:
    """Only Muster can set the header with a code."""
    return ClusterError(response) if "muster-error-code" in response.headers else FunctionError(response)
