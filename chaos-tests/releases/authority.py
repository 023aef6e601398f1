"""An ACME authority on loopback whose certificates have fixed dates. It validates nothing, and rate-limits `limited.*`."""

import base64
import http.server
import json
import ssl
import threading
from pathlib import Path
from typing import Any

from nodes import run

RENEWAL_WINDOW = {"start": "2026-08-01T00:00:00Z", "end": "2026-08-01T12:00:00Z"}
OPENSSL_CONFIG = """
[ca]
default_ca = ca
database = issued
new_certs_dir = .
rand_serial = yes
unique_subject = no
private_key = key.pem
default_md = sha256
default_startdate = 20260101000000Z
default_enddate = 21260101000000Z
copy_extensions = copy
policy = policy
x509_extensions = extensions
[policy]
commonName = optional
[extensions]
basicConstraints = CA:FALSE
"""


class Authority(http.server.HTTPServer):
    """Serves until the process ends. It writes its own certificate for 127.0.0.1 to `own.pem` and `key.pem` in `directory`."""

    def __init__(self, directory: Path) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.directory, self.url = directory, f"https://127.0.0.1:{self.server_port}"
        (directory / "ca.conf").write_text(OPENSSL_CONFIG)
        (directory / "issued").touch()
        self.openssl("req -newkey rsa:2048 -nodes -keyout key.pem -out csr -subj /CN=test -addext subjectAltName=IP:127.0.0.1")
        self.openssl("ca -batch -notext -config ca.conf -selfsign -in csr -out own.pem")
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(directory / "own.pem", directory / "key.pem")
        self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.chains: dict[str, str] = {}
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def openssl(self, command: str) -> str:
        return run("openssl", *command.split(), cwd=self.directory)

    def respond(self, step: str, host: str, payload: Any) -> tuple[int, object]:
        match step:
            case "directory":
                return 200, {name: f"{self.url}/{name}" for name in ["newNonce", "newAccount", "newOrder", "renewalInfo"]}
            case "newOrder" if host.startswith("limited."):
                return 429, {"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many orders"}
            case "newOrder" | "order":
                urls = {name: f"{self.url}/{name}/{host}" for name in ["finalize", "certificate"]}
                return 200, {"status": "valid" if host in self.chains else "ready", "authorizations": [], **urls}
            case "finalize":
                (self.directory / "csr").write_bytes(decode(payload["csr"]))
                self.chains[host] = self.openssl("ca -batch -notext -config ca.conf -cert own.pem -inform DER -in csr -subj /CN=leaf")
                return self.respond("order", host, payload)
            case "certificate":
                return 200, self.chains[host]
            case "renewalInfo":
                return 200, {"suggestedWindow": RENEWAL_WINDOW}
        return 200, ""


class Handler(http.server.BaseHTTPRequestHandler):
    server: Authority

    def serve(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        step, _, host = self.path[1:].partition("/")
        payload: Any = json.loads(decode(json.loads(body)["payload"])) if step in ("newOrder", "finalize") else None
        host = payload["identifiers"][0]["value"] if step == "newOrder" else host
        status, response = self.server.respond(step, host, payload)
        content = (response if isinstance(response, str) else json.dumps(response)).encode()
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(content)))
        self.send_header("Replay-Nonce", "any")
        self.send_header("Location", f"{self.server.url}/order/{host}")
        if status == 429:
            self.send_header("Retry-After", "36000")
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_HEAD = do_POST = serve


def decode(text: str) -> bytes:
    return base64.urlsafe_b64decode(text + "==")
