"""Traefik, Caddy and nginx as their users set them up, each with a plain port and one for HTTPS."""

import json
import os
import subprocess
from dataclasses import dataclass
from pathlib import Path

from . import proxies
from .routes import NGINX, WORKERS
from .scope import Scope, wait_for
from .web import answers

TRAEFIK, CADDY = "Traefik", "Caddy"
# As many idle connections to the function as nginx keeps.
IDLE_CONNECTIONS = 512

CADDYFILE = """{{
    admin off
    auto_https off
    servers {{
        protocols h1 h2
    }}
}}
http://127.0.0.1:{plain} {{
    bind 127.0.0.1
    {handler}
}}
https://:{secure} {{
    bind 127.0.0.1
    tls {pem} {key}
    {handler}
}}
"""


@dataclass(frozen=True)
class Certificate:
    pem: Path
    key: Path

    @staticmethod
    def make(scope: Scope) -> "Certificate":
        made = Certificate(scope.dir / "public.pem", scope.dir / "public.key")
        request = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=localhost"]
        subprocess.run([*request, "-out", made.pem, "-keyout", made.key], check=True, capture_output=True)
        return made


@dataclass(frozen=True)
class Server:
    plain: int
    secure: int
    # The processes whose CPU time counts.
    pids: list[int]


def before(scope: Scope, upstream: str, certificate: Certificate) -> dict[str, Server]:
    """Reverse proxies before the address `upstream`."""
    transport = f"transport http {{\n keepalive_idle_conns_per_host {IDLE_CONNECTIONS}\n }}"
    caddy = start_caddy(scope, f"reverse_proxy {upstream} {{\n {transport}\n }}", certificate)
    return {NGINX: start_nginx(scope, upstream, certificate), TRAEFIK: start_traefik(scope, upstream, certificate), CADDY: caddy}


def start_nginx(scope: Scope, upstream: str, certificate: Certificate) -> Server:
    secure = scope.port()
    tls = f"ssl http2 reuseport; ssl_protocols TLSv1.3; ssl_certificate {certificate.pem}; ssl_certificate_key {certificate.key};"
    template = proxies.NGINX.replace("reuseport;", f"reuseport; listen 127.0.0.1:{secure} {tls}")
    template = template.replace("{headers}", proxies.NGINX_HEADERS)
    address, pids = proxies.start(scope, "nginx", template, upstream, WORKERS, lambda config: ["-c", config, "-p", config.parent])
    return Server(int(address.split(":")[1]), secure, pids)


def start_traefik(scope: Scope, upstream: str, certificate: Certificate) -> Server:
    plain, secure = scope.port(), scope.port()
    router = {"rule": "PathPrefix(`/`)", "service": "function"}
    routes = {
        "http": {
            "routers": {"plain": router | {"entryPoints": ["plain"]}, "secure": {**router, "entryPoints": ["secure"], "tls": {}}},
            "services": {"function": {"loadBalancer": {"servers": [{"url": f"http://{upstream}"}]}}},
        },
        "tls": {"stores": {"default": {"defaultCertificate": {"certFile": str(certificate.pem), "keyFile": str(certificate.key)}}}},
    }
    # JSON is YAML.
    file = scope.dir / f"traefik-{plain}.yml"
    file.write_text(json.dumps(routes))
    options = [
        f"--entryPoints.plain.address=127.0.0.1:{plain}",
        f"--entryPoints.secure.address=127.0.0.1:{secure}",
        f"--providers.file.filename={file}",
        f"--serversTransport.maxIdleConnsPerHost={IDLE_CONNECTIONS}",
        "--global.checkNewVersion=false",
    ]
    return run(scope, "traefik", options, plain, secure)


def start_caddy(scope: Scope, handler: str, certificate: Certificate) -> Server:
    plain, secure = scope.port(), scope.port()
    file = scope.dir / f"Caddyfile-{plain}"
    file.write_text(CADDYFILE.format(plain=plain, secure=secure, handler=handler, pem=certificate.pem, key=certificate.key))
    return run(scope, "caddy", ["run", "--adapter", "caddyfile", "--config", str(file)], plain, secure)


def run(scope: Scope, name: str, options: list[str], plain: int, secure: int) -> Server:
    program = proxies.find(name)
    if not program:
        raise SystemExit(f"{name} not found; install conda-forge's package, and add it to PATH")
    process = scope.start(name, [program, *options], env={"PATH": os.environ["PATH"], "HOME": str(scope.dir)})

    def ready() -> bool:
        if process.poll() is not None:
            raise RuntimeError(f"{name} ended:\n{scope.log_tail(name)}")
        return bool(answers(f"127.0.0.1:{plain}", "/"))

    wait_for(f"{name} answers", ready)
    return Server(plain, secure, [process.pid])
