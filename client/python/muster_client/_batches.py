"""The requests that submit many jobs, and that read the results of many."""

import base64
import json
from collections.abc import Sequence
from typing import Any

from ._errors import MusterError, error_of
from ._http import Request, Response, response_of
from ._invocations import RESPONSE_S, Invocation
from ._nodes import Nodes

JSON = {"content-type": "application/json"}


async def submit(nodes: Nodes, invocations: Sequence[Invocation]) -> list[str | None]:
    """The id of each job that was accepted. They differ only in body, content type and idempotency key."""
    first = invocations[0]
    batch = {"function": first.function, "path": first.path, "items": [_item(invocation) for invocation in invocations]}
    headers = {name: value for name, value in first.headers.items() if name != "idempotency-key"} | JSON
    request = Request("POST", "/v1/invocations", headers, json.dumps(batch, ensure_ascii=False).encode(), RESPONSE_S)
    response = await nodes.send(request, is_repeatable=True)
    return [item.get("id") for item in json.loads(response.body)["items"]]


async def results(nodes: Nodes, ids: Sequence[str], wait_s: float) -> dict[str, Response | MusterError | None]:
    """The outcomes of the jobs that have ended, by their id. `None` is for a result that needs a request of its own."""
    body = json.dumps({"ids": ids, "wait": f"{round(wait_s * 1000)}ms"}).encode()
    response = await nodes.send(Request("POST", "/v1/invocations/results", JSON, body, wait_s + RESPONSE_S), is_repeatable=True)
    return {result["id"]: _outcome(result, response.url) for result in json.loads(response.body)["results"]}


def _item(invocation: Invocation) -> dict[str, str]:
    item = {"idempotency_key": invocation.idempotency_key()}
    content_type = invocation.headers.get("content-type")
    if content_type:
        item["content_type"] = content_type
    if isinstance(invocation.item, bytes):
        item["body_base64"] = base64.b64encode(invocation.body).decode()
    else:
        item["body"] = invocation.body.decode()
    return item


def _outcome(result: dict[str, Any], url: str) -> Response | MusterError | None:
    if stored := result.get("response"):
        response = response_of(stored["status"], [(name, value) for name, value in stored["headers"]])
        response.body = stored["body"].encode() if "body" in stored else base64.b64decode(stored["body_base64"])
        if "content-encoding" in response.headers:
            return None
    else:
        problem = result["error"]
        if problem["status"] == 503:
            return None
        response = response_of(problem["status"], [("content-type", "application/problem+json"), ("muster-error-code", problem["code"])])
        response.body = json.dumps(problem).encode()
    response.url = url
    return response if response.is_success else error_of(response)
