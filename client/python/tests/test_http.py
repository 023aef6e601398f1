import gzip

import httpx
import pytest
from muster_client._http import Parser

OK = b"HTTP/1.1 200 OK\r\n"
CHUNKED = OK + b"Transfer-Encoding: chunked\r\n\r\n"
ZIPPED = gzip.compress(b"hello")


def parse(data: bytes, size: int) -> tuple[bytes, bool]:
    parser = Parser()
    pieces = (data[at : at + size] for at in range(0, len(data), size))
    while not parser.head():
        parser.feed(next(pieces, b""))
    body = b""
    while (piece := parser.body()) != b"":
        if piece is None:
            parser.feed(next(pieces, b""))
        else:
            body += piece
    return body, parser.is_reusable


@pytest.mark.parametrize(
    ("data", "body", "is_reusable"),
    [
        (OK + b"Content-Length: 5\r\n\r\nhello", b"hello", True),
        (OK + b"Content-Length: 0\r\nConnection: Close\r\n\r\n", b"", False),
        (b"HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 204 No Content\r\n\r\n", b"", True),
        (b"HTTP/1.0 200 OK\r\n\r\nhello", b"hello", False),
        (CHUNKED + b"2\r\nhe\r\nA;x=y\r\n\r\n0\r\n\r\nllo\r\n0\r\n\r\n", b"he\r\n0\r\n\r\nllo", True),
        (CHUNKED + b"0\r\nTrailer: 1\r\n\r\n", b"", True),
        (OK + b"Content-Encoding: gzip\r\nContent-Length: %d\r\n\r\n%s" % (len(ZIPPED), ZIPPED), b"hello", True),
    ],
)
def test_a_response_is_parsed_wherever_it_is_split_and_fails_wherever_it_is_cut(data: bytes, body: bytes, is_reusable: bool) -> None:
    for size in (1, 2, 3, 999):
        assert parse(data, size) == (body, is_reusable)
    for length in range(len(data)) if is_reusable else ():
        with pytest.raises(httpx.RemoteProtocolError):
            parse(data[:length], 999)


@pytest.mark.parametrize(
    "data",
    [b"SSH-2.0\r\n\r\n", OK + b"Content-Length: -1\r\n\r\n", CHUNKED + b"zz\r\n", OK + b"Content-Encoding: gzip\r\n\r\nplain"],
)
def test_a_malformed_response_fails(data: bytes) -> None:
    with pytest.raises(httpx.RequestError):
        parse(data, 999)
