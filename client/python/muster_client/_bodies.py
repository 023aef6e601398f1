"""Converts between Python values and the bodies of requests and responses."""

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import httpx


def encode(payload: object, given: Mapping[str, str] | None) -> tuple[bytes, httpx.Headers]:
    headers = httpx.Headers(given)
    if payload is None:
        return b"", headers
    is_raw = isinstance(payload, bytes)
    headers.setdefault("content-type", "application/octet-stream" if is_raw else "application/json")
    return payload if isinstance(payload, bytes) else json.dumps(payload, allow_nan=False).encode(), headers


def decode(response: httpx.Response) -> Any:
    kind = response.headers.get("content-type", "text/plain")
    if not response.content:
        return None
    if "json" not in kind and not kind.startswith("text/"):
        return response.content
    return parse(response.text)


def parse(text: str) -> Any:
    try:
        return json.loads(text)
    except ValueError:
        return text


def events(chunks: Iterable[bytes]) -> Iterator[str]:
    """The data of each server-sent event. httpx's own lines also end at characters such as U+2028, which JSON may contain."""
    rest, follows_return = b"", False
    data: list[bytes] = []
    for chunk in chunks:
        *lines, rest = re.split(rb"\r\n|\r|\n", rest + (chunk.removeprefix(b"\n") if follows_return else chunk))
        follows_return = chunk.endswith(b"\r")
        for line in lines:
            name, _, value = line.partition(b":")
            if name == b"data":
                data.append(value.removeprefix(b" "))
            elif not line and data:
                yield b"\n".join(data).decode(errors="replace")
                data = []
