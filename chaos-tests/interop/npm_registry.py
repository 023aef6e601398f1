"""An npm registry on loopback, with the packages that `gallery-downloads.sh` has taken from Debian."""

import contextlib
import functools
import hashlib
import http.server
import io
import json
import sys
import tarfile
import threading
from pathlib import Path
from urllib.parse import unquote

PACKAGES = Path(sys.prefix, "npm")


def manifest(name):
    return json.loads((PACKAGES / name / "package.json").read_text())


def described(name):
    """Debian combines other versions than the packages name, and leaves out what they do not need."""
    own = manifest(name)
    needs = {other: "*" for other in own.get("dependencies", {}) if (PACKAGES / other / "package.json").exists()}
    return {**own, "name": name, "dependencies": needs, "peerDependencies": {}, "scripts": {}}


@functools.cache
def tarball(name):
    packed, text = io.BytesIO(), json.dumps(described(name)).encode()
    with tarfile.open(fileobj=packed, mode="w:gz", dereference=True, compresslevel=1) as tar:
        entry = tarfile.TarInfo("package/package.json")
        entry.size = len(text)
        tar.addfile(entry, io.BytesIO(text))
        folder = (PACKAGES / name).resolve()
        for file in folder.rglob("*"):
            if file.is_file() and file != folder / "package.json":
                tar.add(file, f"package/{file.relative_to(folder)}")
    return packed.getvalue()


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        name = unquote(self.path[1:]).removesuffix(".tgz")
        if not (PACKAGES / name / "package.json").exists():
            return self.send_error(404)
        if self.path.endswith(".tgz"):
            body = tarball(name)
        else:
            dist = {"tarball": f"http://{self.headers['Host']}/{name}.tgz", "shasum": hashlib.sha1(tarball(name)).hexdigest()}
            own = {**described(name), "dist": dist}
            body = json.dumps({"name": name, "dist-tags": {"latest": own["version"]}, "versions": {own["version"]: own}}).encode()
        self.send_response(200)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def npm_registry():
    """Yields its URL."""
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()
