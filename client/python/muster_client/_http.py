"""HTTP/1.1 messages, without IO. A request through httpx takes more CPU than the cluster needs to serve it."""

import re
import zlib
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import httpx

# Far above what a node lets a function send.
HEAD_MAX_BYTES = 1 << 20
_NAME = re.compile(r"[-!#$%&'*+.^_`|~0-9A-Za-z]+")
_VALUE = re.compile(r"[\t -~]*")
_STATUS = re.compile(r"HTTP/1\.[01] ([1-9][0-9][0-9])(?: |$)")
_CHUNK_SIZE = re.compile(rb"(?:\r\n)?([0-9A-Fa-f]+)[^\r\n]*\r\n")


@dataclass(slots=True)
class Request:
    method: str
    # Percent-encoded.
    target: str
    # As `checked_headers` returns them.
    headers: Mapping[str, str]
    body: bytes = b""
    # Limits each silence, in seconds.
    timeout: float | None = None


@dataclass(slots=True)
class Response:
    status: int
    fields: list[tuple[str, str]]
    # The last value of each field, by its name in lower case.
    headers: dict[str, str]
    body: bytes = b""
    method: str = "GET"
    url: str = ""

    @property
    def is_success(self) -> bool:
        return 200 <= self.status < 300

    def to_httpx(self) -> httpx.Response:
        """Its request has no headers, so that a pickled error does not contain the key."""
        response = httpx.Response(self.status, content=self.body, request=httpx.Request(self.method, self.url))
        # Set afterwards, because httpx would decompress the body again.
        response.headers = httpx.Headers(self.fields, encoding="latin-1")
        return response


def response_of(status: int, fields: list[tuple[str, str]]) -> Response:
    return Response(status, fields, {name.lower(): value for name, value in fields})


def checked_headers(given: Mapping[str, str] | None) -> dict[str, str]:
    """With names in lower case, and without the headers that frame the body."""
    headers = {}
    for name, value in httpx.Headers(given).items() if given else ():
        if not _NAME.fullmatch(name) or not _VALUE.fullmatch(value):
            raise ValueError(f"the header {name!r} has a character that HTTP does not allow")
        if name not in ("content-length", "transfer-encoding"):
            headers[name] = value
    return headers


def serialize(request: Request) -> bytes:
    fields = "".join([f"{name}: {value}\r\n" for name, value in request.headers.items()])
    length = f"content-length: {len(request.body)}\r\n" if request.method == "POST" else ""
    return f"{request.method} {request.target} HTTP/1.1\r\n{fields}{length}\r\n".encode() + request.body


class Parser:
    """Parses one response. `head` and `body` return `None` when they need more from `feed`."""

    def __init__(self) -> None:
        self._unread = b""
        self._is_closed = False
        self._is_chunked = False
        self._keeps_alive = False
        # Of the body or its current chunk. Without it, the body ends with the connection.
        self._bytes_left: int | None = None
        self._inflater: Any = None
        self.is_complete = False

    @property
    def is_reusable(self) -> bool:
        return self.is_complete and self._keeps_alive and not self._unread and not self._is_closed

    def feed(self, data: bytes) -> None:
        """No data means that the peer has closed the connection."""
        self._is_closed = not data
        self._unread += data

    def head(self) -> Response | None:
        while True:
            head, found, rest = self._unread.partition(b"\r\n\r\n")
            if not found:
                self._expect_more()
                return None
            self._unread = rest
            first, *lines = head.decode("latin-1").split("\r\n")
            status = _STATUS.match(first)
            if not status:
                raise httpx.RemoteProtocolError("the response is not HTTP/1.1")
            if int(status[1]) >= 200:
                fields = [(name, value.strip(" \t")) for name, _, value in [line.partition(":") for line in lines]]
                response = response_of(int(status[1]), fields)
                self._keeps_alive = first.startswith("HTTP/1.1") and "close" not in response.headers.get("connection", "").lower()
                self._frame(response)
                return response

    def body(self) -> bytes | None:
        """The next piece, which is empty only at the end."""
        while not self.is_complete:
            piece = self._raw_piece()
            if piece and self._inflater:
                piece = self._inflate(piece)
            if piece != b"":
                return piece
        return b""

    def _frame(self, response: Response) -> None:
        length = response.headers.get("content-length")
        if response.status in (204, 304):
            self.is_complete = True
        elif "transfer-encoding" in response.headers:
            self._is_chunked = True
        elif length is not None:
            if not length.isdecimal():
                raise httpx.RemoteProtocolError("the response has an invalid Content-Length")
            self._bytes_left = int(length)
            self.is_complete = self._bytes_left == 0
        if response.headers.get("content-encoding", "").lower() in ("gzip", "deflate"):
            self._inflater = zlib.decompressobj(zlib.MAX_WBITS | 32)

    def _raw_piece(self) -> bytes | None:
        if self._is_chunked and not self._bytes_left:
            return b"" if self._begin_chunk() else None
        if not self._unread:
            if self._bytes_left is None and self._is_closed:
                self.is_complete = True
                return b""
            self._expect_more()
            return None
        piece = self._unread[: self._bytes_left]
        self._unread = self._unread[len(piece) :]
        if self._bytes_left is not None:
            self._bytes_left -= len(piece)
            self.is_complete = self._bytes_left == 0 and not self._is_chunked
        return piece

    def _begin_chunk(self) -> bool:
        line = _CHUNK_SIZE.match(self._unread)
        if not line and b"\n" in self._unread[2:]:
            raise httpx.RemoteProtocolError("the response has an invalid chunk")
        if line and (size := int(line[1], 16)):
            self._bytes_left = size
            self._unread = self._unread[line.end() :]
            return True
        # An empty line ends the trailers that follow the last chunk.
        if line and (end := self._unread.find(b"\r\n\r\n", line.end() - 2)) >= 0:
            self._unread = self._unread[end + 4 :]
            self.is_complete = True
            return True
        self._expect_more()
        return False

    def _inflate(self, piece: bytes) -> bytes:
        try:
            return bytes(self._inflater.decompress(piece))
        except zlib.error as cause:
            raise httpx.DecodingError(str(cause)) from cause

    def _expect_more(self) -> None:
        if self._is_closed:
            raise httpx.RemoteProtocolError("the connection was closed before the response was complete")
        if len(self._unread) > HEAD_MAX_BYTES:
            raise httpx.RemoteProtocolError("the headers of the response are too large")
