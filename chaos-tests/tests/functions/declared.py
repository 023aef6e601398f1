"""Writes an image that declares a port and a volume as `image.tar`, serves it as a registry, and runs its argument in a shell.

There, REGISTRY is the registry's address, and `docker` is a stand-in without BuildKit that appends its arguments to the file `calls`.
With the second argument `busybox`, the image has only that program, and declares nothing.
"""

import hashlib
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

BLOBS = Path("layout/blobs/sha256")


def add(kind: str, content: object) -> dict[str, object]:
    data = content if isinstance(content, bytes) else json.dumps(content).encode()
    digest = hashlib.sha256(data).hexdigest()
    (BLOBS / digest).write_bytes(data)
    return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": f"sha256:{digest}", "size": len(data)}


def with_libraries(programs: list[str], *options: str) -> bytes:
    libraries = set(re.findall(r"(/\S+) \(", subprocess.run(["ldd", *programs], check=False, capture_output=True, text=True).stdout))
    return subprocess.check_output(["tar", "-ch", "--mtime=@1", *programs, *sorted(libraries), *options])


def echo_server() -> tuple[bytes, dict[str, object]]:
    files = with_libraries([shutil.copy(str(shutil.which("faulty")), "./app"), "/bin/sh"])
    return files, {"Cmd": ["/app"], "Env": ["MODE=echo"], "ExposedPorts": {"8080/tcp": {}}, "Volumes": {"/data": {}}}


def busybox() -> tuple[bytes, dict[str, object]]:
    Path("box/bin").mkdir(parents=True)
    program = shutil.copy(str(shutil.which("busybox")), Path("box").absolute())
    subprocess.check_call([program, "--install", "box/bin"])
    return with_libraries([program], "-C", "box", "bin"), {"Env": ["PATH=/bin"]}


def write_image() -> str:
    """Returns the digest of its manifest."""
    BLOBS.mkdir(parents=True, exist_ok=True)
    files, settings = busybox() if sys.argv[2:] == ["busybox"] else echo_server()
    layer = add("layer.v1.tar", files)
    architecture = {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]
    rootfs = {"type": "layers", "diff_ids": [layer["digest"]]}
    config = add("config.v1+json", {"architecture": architecture, "os": "linux", "config": settings, "rootfs": rootfs})
    manifest = add("manifest.v1+json", {"schemaVersion": 2, "config": config, "layers": [layer]})
    Path("layout/index.json").write_text(json.dumps({"schemaVersion": 2, "manifests": [manifest]}))
    Path("layout/oci-layout").write_text('{"imageLayoutVersion": "1.0.0"}')
    subprocess.check_call(["tar", "-cf", "image.tar", "-C", "layout", "."])
    return str(manifest["digest"])


class Registry(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        name = self.path.replace("/manifests/1", f"/manifests/{MANIFEST}").rpartition(":")[2]
        is_blob = "/" not in name and (BLOBS / name).is_file()
        body = (BLOBS / name).read_bytes() if is_blob else b""
        self.send_response(200 if is_blob or self.path == "/v2/" else 404)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(body)

    do_HEAD = do_GET

    def log_message(self, *_: object) -> None:
        pass


MANIFEST = write_image()
docker = Path("bin/docker").absolute()
docker.parent.mkdir(exist_ok=True)
docker.write_text(f'#!/bin/sh\ncd "{Path.cwd()}"\necho "$@" >>calls\n[ "$1" != save ] || cat image.tar\n[ "$DOCKER_BUILDKIT" != 1 ]\n')
docker.chmod(0o755)
server = ThreadingHTTPServer(("127.0.0.1", 0), Registry)
threading.Thread(target=server.serve_forever, daemon=True).start()
variables = dict(os.environ, REGISTRY=f"127.0.0.1:{server.server_port}", PATH=f"{docker.parent}:{os.environ['PATH']}")
variables.pop("DOCKER_BUILDKIT", None)
sys.exit(subprocess.call(["bash", "-ec", sys.argv[1]], env=variables))
