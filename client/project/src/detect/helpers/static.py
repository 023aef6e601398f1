"""Serves the files of a directory. It runs behind Muster's gateway, which validates requests and limits connections."""

from __future__ import annotations

import argparse
import mimetypes
import os
import re
import signal
import sys
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import ThreadingTCPServer
from urllib.parse import quote, unquote

# Hidden files, and what describes a deployment or is meant to run on a server.
PRIVATE = re.compile(r"\.(?!well-known$).*|function\.toml|Procfile|Dockerfile|.*\.php", re.DOTALL)
# Hosts without /etc/mime.types lack these.
TYPES = {
    ".avif": "image/avif",
    ".js": "text/javascript",
    ".mjs": "text/javascript",
    ".wasm": "application/wasm",
    ".webp": "image/webp",
    ".woff2": "font/woff2",
}


class Server(ThreadingTCPServer):
    allow_reuse_address = True
    daemon_threads = True
    request_queue_size = 1024


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    root: Path
    is_spa: bool

    def do_GET(self) -> None:
        raw, mark, query = self.path.partition("?")
        path = unquote(raw)
        index = self.find(f"{path}/index.html")
        accepted = {kind.partition(";")[0].strip() for kind in self.headers.get("Accept", "").lower().split(",")}
        takes_any = accepted <= {"", "*/*", "text/*"}
        is_page = self.is_spa and ("text/html" in accepted or (takes_any and "." not in path))
        if index and not path.endswith("/"):
            # Relative, so that it holds below a prefix, and cannot name another host.
            self.begin(301, 0, {"Location": f"./{quote(path.rpartition('/')[2])}/{mark}{query}"})
        elif file := index or self.find(path) or self.find(f"{path}.html") or (is_page and self.find("index.html")):
            self.send_file(200, file)
        elif page := self.find("404.html"):
            self.send_file(404, page)
        else:
            self.send_error(404)

    def refuse(self) -> None:
        self.begin(405, 0, {"Allow": "GET, HEAD"})

    do_HEAD = do_GET
    do_OPTIONS = do_POST = do_PUT = do_PATCH = do_DELETE = refuse

    def find(self, path: str) -> Path | None:
        try:
            file = (self.root / path.lstrip("/")).resolve()
            parts = [*path.split("/"), *file.relative_to(self.root).parts]
            return file if file.is_file() and not any(map(PRIVATE.fullmatch, parts)) else None
        except (OSError, ValueError):
            return None

    def begin(self, status: int, length: int, headers: dict[str, str]) -> None:
        self.send_response_only(status)
        # Bodies are never read, so one must not be taken for the next request.
        if "Transfer-Encoding" in self.headers or self.headers.get("Content-Length", "0") != "0":
            self.send_header("Connection", "close")
        elif token := os.environ.get("MUSTER_CONNECTION_TOKEN"):
            self.send_header("Muster-Keep-Alive", token)
        for name, value in {**headers, "Content-Length": str(length)}.items():
            self.send_header(name, value)
        self.end_headers()

    def send_file(self, status: int, file: Path) -> None:
        found = file.stat()
        size, tag = found.st_size, f'"{os.environ.get("MUSTER_VERSION", "")}-{found.st_mtime_ns:x}-{found.st_size:x}"'
        headers = {"Content-Type": media_type(file), "ETag": tag, "Cache-Control": "no-cache", "Accept-Ranges": "bytes"}
        wanted = re.fullmatch(r"bytes=(?:(\d{1,18})-(\d{0,18})|-(\d{1,18}))", self.headers.get("Range", ""))
        start, end = 0, size
        if status == 200 and tag in self.headers.get("If-None-Match", ""):
            return self.begin(304, size, headers)
        if status == 200 and wanted and self.headers.get("If-Range", tag) == tag:
            first, last, suffix = wanted.groups()
            start = max(size - int(suffix), 0) if suffix else int(first)
            end = min(int(last) + 1, size) if last else size
            if start >= end:
                return self.begin(416, 0, {"Content-Range": f"bytes */{size}"})
            status, headers["Content-Range"] = 206, f"bytes {start}-{end - 1}/{size}"
        self.begin(status, end - start, headers)
        if self.command == "GET" and end > start:
            with file.open("rb") as content:
                self.connection.sendfile(content, start, end - start)


def media_type(file: Path) -> str:
    guessed, compression = mimetypes.guess_type(file.name)
    kind = TYPES.get(file.suffix) or (not compression and guessed) or "application/octet-stream"
    if not kind.startswith("text/"):
        return kind
    with file.open("rb") as content:
        # The header would override the encoding that a page declares.
        return kind if b"charset" in content.read(1024).lower() else f"{kind}; charset=utf-8"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path)
    parser.add_argument("--spa", action="store_true", help="respond with index.html to unknown pages")
    parser.add_argument("--unchecked", action="store_true", help="`muster up` looks for neither pages nor server code")
    options = parser.parse_args()
    Handler.root, Handler.is_spa = options.directory.resolve(), options.spa
    if not Handler.root.is_dir():
        sys.exit(f"the package has no directory {options.directory}: name the site's directory in `command`")
    mimetypes.init()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    Server((os.environ.get("MUSTER_BIND_ADDRESS", ""), int(os.environ["PORT"])), Handler).serve_forever()


if __name__ == "__main__":
    main()
