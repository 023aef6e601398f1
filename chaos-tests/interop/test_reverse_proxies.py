"""A cluster behind nginx, HAProxy and Caddy: with their default settings, and with the recipes of the manual."""

import base64
import contextlib
import json
import os
import random
import re
import socket
import ssl
import subprocess
import textwrap
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import pytest
import requests
from support import BIN, ROOT, Cluster, background, free_port, run, tool, until

SERVERS = ["nginx", "HAProxy", "Caddy"]
MANUAL = (ROOT / "docs/operations/proxy-and-tls.md").read_text()
# The least that makes each server a proxy.
DEFAULTS = {
    "nginx": "server { listen *:443; location / { proxy_pass http://10.0.0.1:8081; } }",
    "HAProxy": "listen muster\n bind *:443\n server node1 10.0.0.1:8081\n",
    "Caddy": ":443 {\n reverse_proxy 10.0.0.1:8081\n}\n",
}
# What Debian's haproxy.cfg sets.
HAPROXY_DEFAULTS = "defaults\n mode http\n timeout connect 5000\n timeout client 50000\n timeout server 50000\n"
# Sends one event, and then nothing until the client leaves. It also accepts any upgrade.
STREAMER = """
import base64, hashlib, http.server, os
class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def do_GET(self):
        if "Upgrade" in self.headers:
            proof = hashlib.sha1(self.headers["Sec-WebSocket-Key"].encode() + b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11").digest()
            self.wfile.write(b"HTTP/1.1 101 OK\\r\\nConnection: upgrade\\r\\nUpgrade: websocket\\r\\n"
                             b"Sec-WebSocket-Accept: " + base64.b64encode(proof) + b"\\r\\n\\r\\n")
            self.wfile.write(self.rfile.readline())
        else:
            self.wfile.write(b"HTTP/1.1 200 OK\\r\\nContent-Type: text/event-stream\\r\\n\\r\\ndata: first\\n\\n")
            if self.path == "/events":
                self.rfile.read()
        self.close_connection = True
http.server.ThreadingHTTPServer(("", int(os.environ["PORT"])), Handler).serve_forever()
"""


def recipe(server):
    return textwrap.dedent(re.search(rf"^### {server}\n.*?\n\n((?:    [^\n]*\n)+)", MANUAL, re.MULTILINE | re.DOTALL)[1])


@dataclass
class Front:
    """A running proxy."""

    cluster: Cluster
    server: str
    is_default: bool
    port: int

    @property
    def url(self):
        return f"{'http' if self.is_default else 'https'}://127.0.0.1:{self.port}"

    @property
    def ca_file(self):
        return str(self.cluster.folder / "fullchain.pem")

    @property
    def env(self):
        return {**os.environ, "MUSTER_URL": self.url, "MUSTER_KEY": self.cluster.key, "MUSTER_CA_FILE": self.ca_file}

    def cli(self, *words):
        return subprocess.run([BIN / "muster", *words], env=self.env, capture_output=True, text=True, timeout=120, check=False)

    def get(self, path, headers=None, key=True, **options):
        headers = ({"Authorization": f"Bearer {self.cluster.key}"} if key else {}) | (headers or {})
        return requests.get(self.url + path, headers=headers, verify=self.ca_file, timeout=20, allow_redirects=False, **options)

    @contextlib.contextmanager
    def follow(self, function, file):
        with open(file, "w") as out, subprocess.Popen([BIN / "muster", "logs", "-f", function], env=self.env, stdout=out) as process:
            try:
                yield process
            finally:
                process.kill()


@contextlib.contextmanager
def start(cluster, server, config, is_default, node_ports=None):
    port = free_port()
    folder = cluster.folder / f"{server}-{port}"
    folder.mkdir()
    node_ports = node_ports or [cluster.base + node for node in (1, 2, 3)]
    config = re.sub(r"10\.0\.0\.(\d):8081", lambda node: f"127.0.0.1:{node_ports[int(node[1]) - 1]}", config)
    config = config.replace("*:443", f"127.0.0.1:{port}").replace(":443 {", f":{port} {{\n bind 127.0.0.1")
    config = re.sub(r"\b8079\b", str(free_port()), config)
    config = config.replace("/etc/ssl/muster", str(cluster.folder))
    file = folder / "config"
    if server == "nginx":
        paths = "".join(f"{kind}_temp_path {folder}/{kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
        file.write_text(f"daemon off; master_process off; pid {folder}/pid; events {{}} http {{ access_log off; {paths}\n{config}}}")
        command = [tool("nginx"), "-e", "stderr", "-c", file]
    elif server == "HAProxy":
        file.write_text("global\n maxconn 400\n" + HAPROXY_DEFAULTS + config)
        command = [tool("haproxy"), "-db", "-f", file]
    else:
        file.write_text("{\n admin off\n auto_https off\n}\n" + config)
        command = [tool("caddy"), "run", "--adapter", "caddyfile", "--config", file]
    with background(*command, env={"XDG_DATA_HOME": str(folder), "XDG_CONFIG_HOME": str(folder)}):
        until(lambda: socket.create_connection(("127.0.0.1", port)).close() is None)
        yield Front(cluster, server, is_default, port)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    folder = tmp_path_factory.mktemp("proxied")
    run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-keyout", "key.pem", "-out", "fullchain.pem", "-subj", "/CN=test",
        "-addext", "basicConstraints=CA:FALSE", "-addext", "subjectAltName=IP:127.0.0.1", cwd=folder)
    (folder / "both.pem").write_text((folder / "fullchain.pem").read_text() + (folder / "key.pem").read_text())
    with Cluster(folder, 'gateway.trusted_proxies = ["127.0.0.1"]', engine="process") as started:
        started.api("PUT", "/v1/functions/headers", {"command": [str(BIN / "faulty")], "env": {"MODE": "echo"}, "cpu_millis": 100})
        started.api("PUT", "/v1/functions/streamer", {"command": [tool("python3"), "-c", STREAMER], "cpu_millis": 100,
                                                      "concurrency": 20})
        started.script("slow", "sleep 3", cpu_millis=100).raise_for_status()
        yield started


@pytest.fixture(scope="module", params=[f"{server}-{kind}" for server in SERVERS for kind in ("defaults", "recipe")])
def front(request, cluster):
    server, kind = request.param.split("-")
    with start(cluster, server, DEFAULTS[server] if kind == "defaults" else recipe(server), kind == "defaults") as started:
        until(lambda: started.get("/readyz").ok)
        yield started


def has_line(response, text):
    """Raises an error if nothing arrives in time."""
    return any(text in line for line in response.iter_lines(chunk_size=1))


def test_log_streams_arrive_at_once_and_end_with_the_function(front, tmp_path):
    front.cluster.script("talker", "cat >&2", cpu_millis=100).raise_for_status()
    with front.follow("talker", tmp_path / "out") as following:
        for line in ("first line", "second line"):
            front.cluster.http("POST", "/function/talker", data=line + "\n").raise_for_status()
            until(lambda line=line: line in (tmp_path / "out").read_text(), seconds=20)
        for path in ("/ui/live/logs?function=talker", "/system/logs?name=talker&follow=true"):
            with front.get(path, stream=True) as response:
                assert has_line(response, b"second line"), path
        front.cluster.api("DELETE", "/v1/functions/talker?force=true")
        assert following.wait(30) == 0
    assert (tmp_path / "out").read_text().count("second line") == 1


def test_events_of_the_dashboard_and_of_a_function_arrive_at_once(front):
    for path, text in [("/ui/live?path=/ui/", b"</html>"), ("/function/streamer/events", b"data: first")]:
        with front.get(path, stream=True) as response:
            assert has_line(response, text), path


def test_top_shows_all_nodes(front):
    def is_complete():
        top = front.cli("top", "-o", "json")
        assert top.returncode == 0, top.stderr
        return [node["calls_per_second"] is not None for node in json.loads(top.stdout)["nodes"]] == [True] * 3

    until(is_complete)
    count = lambda node: re.findall(r'total\{function="headers",code="200"\} (\d+)', front.get(f"/v1/nodes/{node}/traffic").text)
    before = int((count(2) or [0])[0])
    front.cluster.api("GET", "/function/headers", node=2)
    until(lambda: count(2) == [str(before + 1)] and count(3) == [])


def test_an_upload_works_or_the_error_names_the_setting(front, tmp_path):
    (tmp_path / "function.toml").write_text('name = "large"\ncommand = ["wc", "-c"]\nprotocol = "stdio"\ncpu_millis = 100\n')
    # The content decides where a package is cut. With these seeds, each is new and nginx gets a piece above its limit of 1 MiB.
    (tmp_path / "data").write_bytes(random.Random(f"{front.server} {front.is_default}").randbytes(3 << 20))
    results = [front.cli("up", tmp_path), front.cli("invoke", "large", "-d", f"@{tmp_path}/data")]
    if front.server == "nginx" and front.is_default:
        results.append(front.cli("invoke", "large", "--async", "-d", f"@{tmp_path}/data"))
        for done in results:
            assert done.returncode == 1 and "`client_max_body_size` in nginx" in done.stderr, done.stderr
    else:
        assert [done.returncode for done in results] == [0, 0] and int(results[1].stdout) == 3 << 20, results
        front.cluster.api("DELETE", "/v1/functions/large?force=true")


def test_the_dashboard_opens_or_names_the_setting(front):
    page = front.get("/ui/sign-in", {"Host": f"dashboard.localhost:{front.port}", "User-Agent": "Mozilla/5.0"}, key=False)
    if front.server == "nginx" and front.is_default:
        assert page.status_code == 421 and "proxy_set_header Host" in page.text
    else:
        assert page.status_code == 200


@pytest.mark.parametrize("server", SERVERS)
def test_a_recipe_passes_websockets_drops_claims_and_skips_a_node_that_is_down(cluster, server):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        with start(cluster, server, recipe(server), False, [closed.getsockname()[1], cluster.base + 1, cluster.base + 2]) as front:
            claims = {name: "/forged" for name in ("X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Prefix", "X-Forwarded-Proto",
                                                   "X-Real-IP", "Forwarded")}
            for _ in range(4):
                seen = front.get("/function/headers", claims).json()["headers"]
                assert "forged" not in str(seen)
                assert (seen["x-forwarded-proto"], seen["x-forwarded-host"]) == (["https"], [f"127.0.0.1:{front.port}"])
            context = ssl.create_default_context(cafile=front.ca_file)
            with context.wrap_socket(socket.create_connection(("127.0.0.1", front.port), 20), server_hostname="127.0.0.1") as tls:
                tls.sendall(f"GET /function/streamer HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {cluster.key}\r\n"
                            "Connection: upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
                            f"Sec-WebSocket-Key: {base64.b64encode(bytes(16)).decode()}\r\n\r\n".encode())
                lines = tls.makefile("rb")
                assert b" 101 " in lines.readline() and b"\r\n" in lines
                tls.sendall(b"ping\n")
                assert lines.readline() == b"ping\n"


def test_a_silent_log_sends_heartbeats(cluster):
    cluster.script("silent", "true").raise_for_status()
    with contextlib.ExitStack() as stack:
        fronts = [stack.enter_context(start(cluster, server, DEFAULTS[server], True)) for server in SERVERS]
        logs = [stack.enter_context(front.get("/v1/functions/silent/logs?follow=true", stream=True)) for front in fronts]
        assert [next(log.iter_content(1)) for log in logs] == [b" "] * 3


@pytest.mark.parametrize("server, address, line, timeout, setting", [
    ("nginx", "`proxy_pass`", "proxy_pass", "proxy_read_timeout 1s; proxy_pass", "`proxy_read_timeout`"),
    ("HAProxy", "`server`", " server", " timeout server 1s\n server", "`timeout server`"),
    ("Caddy", "`reverse_proxy`", ":8081", ":8081 {\n transport http {\n response_header_timeout 1s\n}\n}", "`response_header_timeout`"),
], ids=SERVERS)
def test_an_error_page_names_the_setting(cluster, server, address, line, timeout, setting):
    with start(cluster, server, DEFAULTS[server].replace(line, timeout), True) as front:
        assert f"{setting} in {server}" in front.cli("invoke", "slow").stderr
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        with start(cluster, server, DEFAULTS[server], True, [closed.getsockname()[1]]) as front:
            assert f"{address} in {server}" in front.cli("functions").stderr


def test_a_followed_log_continues_when_the_node_behind_nginx_dies(cluster, tmp_path):
    """Over HTTP/1.0, the end of the connection looks like the end of the log."""
    cluster.script("survivor", "cat >&2", cpu_millis=100).raise_for_status()
    config = "upstream nodes { server 10.0.0.3:8081; server 10.0.0.1:8081 backup; } " + DEFAULTS["nginx"].replace("10.0.0.1:8081", "nodes")

    def arrives(line):
        cluster.http("POST", "/function/survivor", data=line + "\n")
        return line in (tmp_path / "out").read_text()

    with start(cluster, "nginx", config, True) as front, front.follow("survivor", tmp_path / "out"):
        until(lambda: arrives("before"))
        cluster.dev("kill", 3)
        try:
            until(lambda: arrives("after"))
        finally:
            cluster.dev("restart", 3)


@pytest.fixture
def recipes(cluster):
    """All three proxies, once all nodes are ready."""
    until(lambda: all(cluster.http("GET", "/readyz/engine", node=node).ok for node in (1, 2, 3)))
    until(lambda: all(cluster.http("GET", "/readyz", node=node).ok for node in (1, 2, 3)))
    with contextlib.ExitStack() as stack:
        fronts = [stack.enter_context(start(cluster, server, recipe(server), False)) for server in SERVERS]
        until(lambda: all(front.get("/readyz").ok for front in fronts))
        yield fronts


def post(front, path, seconds):
    """The status, or what happened instead."""
    headers = {"Authorization": f"Bearer {front.cluster.key}"}
    try:
        return requests.post(front.url + path, data="x", headers=headers, verify=front.ca_file, timeout=seconds).status_code
    except requests.Timeout:
        return "hangs"
    except requests.ConnectionError:
        return "closed"


def follower(cluster):
    return until(lambda: cluster.api("GET", "/v1/cluster")["leader"]) % 3 + 1


def test_no_request_waits_for_a_hung_node(cluster, recipes):
    """The function does not exist, so that no response depends on where instances run."""
    node, sent = follower(cluster), {server: [] for server in SERVERS}
    cluster.dev("pause", node)
    try:
        with ThreadPoolExecutor(100) as pool:
            # Longer than the 10 s after which nginx tries a failed node again.
            for _ in range(65):
                for front in recipes:
                    sent[front.server].append(pool.submit(post, front, "/function/absent", 5))
                time.sleep(0.2)
    finally:
        cluster.dev("resume", node)
    outcomes = {server: [request.result() for request in each] for server, each in sent.items()}
    print({server: {kind: each.count(kind) for kind in set(each)} for server, each in outcomes.items()})
    assert set(outcomes["HAProxy"][:20]) <= {404, 502, "closed"}
    assert set(outcomes["nginx"] + outcomes["Caddy"] + outcomes["HAProxy"][20:]) == {404}


def test_a_node_that_stops_finishes_its_requests_behind_a_recipe(cluster, recipes, tmp_path):
    runs, node = tmp_path / "runs", follower(cluster)
    cluster.deploy("long", f"echo >> {runs}; sleep 7", cpu_millis=100, concurrency=9)
    with ThreadPoolExecutor(9) as pool:
        sent = [pool.submit(post, front, "/function/long", 60) for front in recipes * 3]
        until(lambda: len(runs.read_text()) == 9)
        cluster.dev("restart", node)
    assert ([request.result() for request in sent], len(runs.read_text())) == ([200] * 9, 9)


def test_nginx_and_haproxy_pass_local_reads_without_a_quorum(cluster, recipes):
    with contextlib.ExitStack() as stack:
        for node in (1, 2):
            cluster.dev("kill", node)
            stack.callback(cluster.dev, "restart", node)
        until(lambda: cluster.http("GET", "/readyz", node=3).status_code == 503)
        for front in recipes[:2]:
            until(lambda front=front: "quorum" in front.get("/readyz").text)
            assert all(front.get("/v1/cluster?consistency=local").ok for _ in range(4))
