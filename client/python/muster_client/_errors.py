"""Why a request failed."""

import contextlib
from dataclasses import dataclass
from typing import Any

import httpx

from ._http import Response

INVOCATION_ID = "muster-invocation-id"


@dataclass(frozen=True)
class HandlerException:
    """What a handler has raised."""

    type: str
    message: str
    traceback: str


class MusterError(Exception):
    """The base of this package's errors. If `may_have_run` is false, the request can be sent again safely."""

    may_have_run = True
    # For `muster logs`. A request that was refused early has none.
    invocation_id: str | None = None
    # The payload, and its position among the inputs of `map`.
    item: Any = None
    index: int | None = None
    # Only callers who manage the function learn it.
    exception: HandlerException | None = None

    def __str__(self) -> str:
        facts = [f"{name} {value}" for name, value in [("item", self.index), ("invocation", self.invocation_id)] if value is not None]
        return super().__str__() + (f" ({', '.join(facts)})" if facts else "")

    def __reduce__(self) -> tuple[Any, ...]:
        # The default would pass the message to `__init__`.
        return _restore, (type(self), self.args), vars(self)


class FunctionError(MusterError):
    """The function responded with a status other than 2xx."""

    def __init__(self, response: httpx.Response) -> None:
        self.exception = _exception_of(response)
        reason = f"{self.exception.type}: {self.exception.message}" if self.exception else response.text
        super().__init__(f"the function returned {response.status_code}: {reason[:500]}")
        self.status = response.status_code
        self.response = response
        self.invocation_id = response.headers.get(INVOCATION_ID)
        if self.exception:
            self.add_note(f"In the function:\n{self.exception.traceback}")


class ClusterError(MusterError):
    """Muster refused the request, or got no response from the function. `code` is stable, and the message is not."""

    def __init__(self, response: httpx.Response) -> None:
        problem: dict[str, Any] = response.json()
        super().__init__(f"{problem['title']}: {problem['detail']}")
        self.status = response.status_code
        self.code: str = response.headers["muster-error-code"]
        self.response = response
        self.invocation_id = response.headers.get(INVOCATION_ID)
        state = problem.get("invocation_state")
        self.may_have_run = state != "not_started" if state else self.status >= 500 or self.code == "no_result"


class TransportError(MusterError):
    """No node could be reached, or the connection broke."""

    def __init__(self, url: str, cause: httpx.RequestError) -> None:
        super().__init__(f"{url}: {str(cause) or type(cause).__name__}")
        self.may_have_run = not isinstance(cause, (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout))
        self.__cause__ = cause


def error_of(response: Response) -> MusterError:
    """Only Muster can set the header with a code."""
    return (ClusterError if "muster-error-code" in response.headers else FunctionError)(response.to_httpx())


def _exception_of(response: httpx.Response) -> HandlerException | None:
    if response.headers.get("muster-exception") == "true":
        with contextlib.suppress(ValueError, KeyError, TypeError):
            body = response.json()
            return HandlerException(body["type"], body["message"], body["traceback"])
    return None


def _restore(kind: type[MusterError], args: tuple[object, ...]) -> MusterError:
    return kind.__new__(kind, *args)
