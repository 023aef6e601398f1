"""nginx and HAProxy as plain reverse proxies, installed from Debian's packages if they are missing."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from .scope import Scope, wait_for
from .web import answers

PACKAGES = {"nginx": "nginx-light", "haproxy": "haproxy", "wrk": "wrk", "curl": "curl", "openssl": "openssl", "h2load": "nghttp2-client"}
# While this program forbids it, Debian's packages start no service.
POLICY = Path("/usr/sbin/policy-rc.d")

# Idle connections to the function are kept, nothing is logged, and large bodies are passed on instead of stored.
NGINX = """
user root;
daemon off;
worker_processes {workers};
pid {dir}/nginx.pid;
error_log stderr warn;
events {{ worker_connections 4096; multi_accept on; }}
http {{
    access_log off;
    tcp_nodelay on;
    keepalive_requests 1000000000;
    client_max_body_size 0;
    client_body_buffer_size 1m;
    client_body_temp_path {dir}/body;
    proxy_temp_path {dir}/proxy;
    fastcgi_temp_path {dir}/fastcgi;
    uwsgi_temp_path {dir}/uwsgi;
    scgi_temp_path {dir}/scgi;
    upstream function {{
        server {upstream};
        keepalive 512;
        keepalive_requests 1000000000;
    }}
    server {{
        listen 127.0.0.1:{port} reuseport;
        location / {{
            proxy_pass http://function;
            proxy_http_version 1.1;
            proxy_set_header Connection "";
            {headers}
            proxy_request_buffering off;
            proxy_buffers 16 64k;
            proxy_busy_buffers_size 128k;
            proxy_max_temp_file_size 0;
        }}
    }}
}}
"""

# Headers like those that Muster adds. The function and the client need time to read them, too.
NGINX_HEADERS = """
proxy_set_header forwarded 'for=$remote_addr;host="$http_host";proto=$scheme';
proxy_set_header x-forwarded-for $proxy_add_x_forwarded_for;
proxy_set_header x-forwarded-host $http_host;
proxy_set_header x-forwarded-prefix /function/warm;
proxy_set_header x-forwarded-proto $scheme;
proxy_set_header traceparent 00-$request_id-0123456789abcdef-01;
proxy_set_header x-call-id $request_id;
proxy_set_header x-start-time $msec;
proxy_set_header host $http_host;
proxy_set_header authorization "";
proxy_set_header muster-invocation-id $request_id;
add_header muster-node 1;
add_header muster-instance i-0123456789abcdef;
add_header muster-version 1;
add_header muster-cold-start false;
add_header muster-invocation-id $request_id;
add_header x-call-id $request_id;
add_header x-start-time $msec;
"""

# Between two proxies. Each shows the same certificate, and trusts only that.
NGINX_TLS_SERVER = """ssl reuseport;
ssl_protocols TLSv1.3;
ssl_certificate {pem};
ssl_certificate_key {key};
ssl_client_certificate {pem};
ssl_verify_client on;
"""

NGINX_TLS_CLIENT = """https://function;
proxy_ssl_protocols TLSv1.3;
proxy_ssl_certificate {pem};
proxy_ssl_certificate_key {key};
proxy_ssl_trusted_certificate {pem};
proxy_ssl_verify on;
"""

HAPROXY = """
global
    nbthread {workers}
    maxconn 4096
defaults
    mode http
    timeout connect 5s
    timeout client 60s
    timeout server 60s
    option http-keep-alive
    http-reuse always
frontend clients
    bind 127.0.0.1:{port}
    {headers}
    default_backend function
backend function
    server function {upstream}
"""

HAPROXY_HEADERS = """
unique-id-format %[uuid]
http-request set-var(txn.start) date(0,us)
http-request del-header authorization
http-request set-header forwarded 'for=%ci;host="%[req.hdr(host)]";proto=http'
option forwardfor
http-request set-header x-forwarded-host %[req.hdr(host)]
http-request set-header x-forwarded-prefix /function/warm
http-request set-header x-forwarded-proto http
http-request set-header traceparent 00-%[unique-id]-0123456789abcdef-01
http-request set-header x-call-id %[unique-id]
http-request set-header x-start-time %[var(txn.start)]
http-request set-header muster-invocation-id %[unique-id]
http-response add-header muster-node 1
http-response add-header muster-instance i-0123456789abcdef
http-response add-header muster-version 1
http-response add-header muster-cold-start false
http-response add-header muster-invocation-id %[unique-id]
http-response add-header x-call-id %[unique-id]
http-response add-header x-start-time %[var(txn.start)]
"""

# nginx as a function: one process that knows nothing of Muster but its address.
NGINX_FUNCTION = """
cd "$HOME"
cat > nginx.conf <<END
daemon off;
master_process off;
pid nginx.pid;
events { worker_connections 4096; }
http {
    access_log off;
    client_body_temp_path body;
    proxy_temp_path proxy;
    fastcgi_temp_path fastcgi;
    uwsgi_temp_path uwsgi;
    scgi_temp_path scgi;
    server {
        listen ${MUSTER_BIND_ADDRESS:-0.0.0.0}:$PORT;
        return 200 "Hello, world!";
    }
}
END
exec "$0" -e stderr -p "$PWD" -c nginx.conf
"""


def install(*programs):
    """Installs the programs that are missing, which needs root."""
    missing = [program for program in programs if not find(program)]
    if not missing:
        return
    packages = [PACKAGES[program] for program in missing]
    if os.geteuid() != 0 or not shutil.which("apt-get"):
        raise SystemExit(f"{', '.join(missing)} not found; install the packages {' '.join(packages)} first")
    print(f"installing {' '.join(packages)}", file=sys.stderr, flush=True)
    environment = {**os.environ, "DEBIAN_FRONTEND": "noninteractive"}
    forbids = not POLICY.exists()
    if forbids:
        POLICY.write_text("#!/bin/sh\nexit 101\n")
        POLICY.chmod(0o755)
    try:
        for words in (["update"], ["install", "-y", "--no-install-recommends", *packages]):
            subprocess.run(["apt-get", "-q", *words], check=True, env=environment, stdout=sys.stderr)
    finally:
        if forbids:
            POLICY.unlink()


def find(program):
    return shutil.which(program, path=f"{os.environ.get('PATH', '')}:/usr/sbin:/usr/local/sbin")


def nginx_function():
    """The spec of a function that is a stock nginx."""
    return {"command": ["sh", "-ec", NGINX_FUNCTION, find("nginx")]}


def start_nginx(scope, upstream, workers, adds_headers=True, host="127.0.0.1", account="caller"):
    """Returns the address, and the ids of its processes. `upstream` is a port of `host`, and `account` may be None."""
    headers = NGINX_HEADERS + (f"proxy_set_header muster-account {account};" if account else "")
    template = NGINX.replace("{headers}", headers if adds_headers else "")
    return start(scope, "nginx", template, f"{host}:{upstream}", workers, lambda config: ["-c", config, "-p", config.parent])


def start_nginx_pair(scope: Scope, upstream: str, workers: int, account: str) -> tuple[str, list[int]]:
    """One nginx that adds the headers and forwards over mutual TLS to a second, which forwards to the address `upstream`."""
    port = scope.port()
    pem, key = scope.dir / f"{port}.pem", scope.dir / f"{port}.key"
    request = ["openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=function"]
    subprocess.run([*request, "-out", pem, "-keyout", key], check=True, capture_output=True)

    def run(template: str, headers: str, to: str) -> tuple[str, list[int]]:
        template = template.replace("{headers}", headers)
        return start(scope, "nginx", template, to, workers, lambda config: ["-c", config, "-p", config.parent])

    # Its plain port only shows that it is ready.
    second = NGINX.replace("reuseport;", f"; listen 127.0.0.1:{port} {NGINX_TLS_SERVER.format(pem=pem, key=key)}")
    _, behind = run(second, "proxy_set_header host $http_host;", upstream)
    first = NGINX.replace("http://function;", NGINX_TLS_CLIENT.format(pem=pem, key=key))
    address, pids = run(first, f"{NGINX_HEADERS}proxy_set_header muster-account {account};", f"127.0.0.1:{port}")
    return address, pids + behind


def start_haproxy(scope, upstream, workers, host="127.0.0.1", account="caller"):
    """As `start_nginx`."""
    headers = HAPROXY_HEADERS + (f"http-request set-header muster-account {account}" if account else "")
    template = HAPROXY.replace("{headers}", headers)
    return start(scope, "haproxy", template, f"{host}:{upstream}", workers, lambda config: ["-db", "-f", config])


def start(scope, name, template, upstream, workers, arguments):
    port = scope.port()
    directory = scope.dir / f"{name}-{port}"
    directory.mkdir()
    config = directory / f"{name}.conf"
    config.write_text(template.format(dir=directory, upstream=upstream, port=port, workers=workers))
    process = scope.start(name, [find(name), *arguments(config)])
    address = f"127.0.0.1:{port}"

    def ready():
        if process.poll() is not None:
            raise RuntimeError(f"{name} ended:\n{scope.log_tail(name)}")
        return answers(address, "/")

    wait_for(f"{name} answers", ready)
    children = Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split()
    return address, [process.pid, *map(int, children)]
