"""Converts between Python values and the bodies of requests and responses."""

import json
import re
from collections.abc import Iterable, Iterator
from typing import Any

from ._http import Response

_to_json = json.JSONEncoder(allow_nan=False).encode
_CHARSET = re.compile(r'charset="?([-\w]+)')


def encode(payload: object) -> tuple[bytes, str | None]:
    """The body and its content type."""
    if payload is None:
        return b"", None
    if isinstance(payload, bytes):
        return payload, "application/octet-stream"
    return _to_json(payload).encode(), "application/json"


def decode(response: Response) -> Any:
    kind = _content_type(response)
    if is_from_generator(response):
        return list(_Values().parts(response.body))
    if not response.body:
        return "" if kind.startswith("text/") and response.status != 204 else None
    if not kind or "x-untyped-text" in response.headers:
        return _guess(_text(response.body, kind))
    if "json" in kind:
        return _parse(_text(response.body, kind))
    return _text(response.body, kind) if kind.startswith("text/") else response.body


def is_from_generator(response: Response) -> bool:
    return "generator=1" in _content_type(response)


class Splitter:
    """Turns the pieces of a body into what `stream` yields."""

    def parts(self, piece: bytes) -> Iterator[Any]:
        yield piece


def splitter(response: Response) -> Splitter:
    if is_from_generator(response):
        return _Values()
    return _Events() if _content_type(response).startswith("text/event-stream") else Splitter()


def events(chunks: Iterable[bytes]) -> Iterator[str]:
    """The data of each server-sent event."""
    parser = _Events()
    for chunk in chunks:
        yield from parser.data(chunk)


class _Values(Splitter):
    """A line of JSON for each value of a generator."""

    def __init__(self) -> None:
        self._rest = bytearray()

    def parts(self, piece: bytes) -> Iterator[Any]:
        self._rest += piece
        if b"\n" in piece:
            *lines, self._rest = self._rest.split(b"\n")
            yield from map(json.loads, lines)


class _Events(Splitter):
    def __init__(self) -> None:
        self._rest = b""
        self._follows_return = False
        self._data: list[bytes] = []

    def parts(self, piece: bytes) -> Iterator[Any]:
        return (_guess(data) for data in self.data(piece) if data != "[DONE]")

    def data(self, piece: bytes) -> Iterator[str]:
        """Lines do not end at characters such as U+2028, which JSON may contain."""
        *lines, self._rest = re.split(rb"\r\n|\r|\n", self._rest + (piece.removeprefix(b"\n") if self._follows_return else piece))
        self._follows_return = piece.endswith(b"\r")
        for line in lines:
            name, _, value = line.partition(b":")
            if name == b"data":
                self._data.append(value.removeprefix(b" "))
            elif not line and self._data:
                yield b"\n".join(self._data).decode(errors="replace")
                self._data = []


def _content_type(response: Response) -> str:
    return response.headers.get("content-type", "").lower()


def _text(body: bytes, kind: str) -> str:
    charset = _CHARSET.search(kind)
    try:
        return body.decode(charset[1] if charset else "utf-8", "replace")
    except LookupError:
        return body.decode(errors="replace")


def _guess(text: str) -> Any:
    """For text without a content type. A token such as `3.10` or `null` is valid JSON only by chance."""
    return _parse(text) if text.lstrip().startswith(("{", "[", '"')) else text


def _parse(text: str) -> Any:
    try:
        return json.loads(text)
    except ValueError:
        return text
