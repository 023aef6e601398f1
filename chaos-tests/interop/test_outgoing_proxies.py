"""The CLI and a node in a network of their own, in which only a proxy can resolve names below `test`."""

import contextlib
import http.server
import json
import os
import ssl
import subprocess
import threading

import pytest
import requests
from forward_proxy import CREDENTIALS, forward_proxy
from offline import offline
from support import BIN, background, free_port, run, tool, until

# What the node itself can resolve. Its network has neither address.
HOSTS = "127.0.0.1 localhost\n11.0.0.1 public.test\n10.0.0.1 private.test\n"
NAMES = ["api", "id", "acme", "traces", "hooks", "public"]


class Office:
    """A proxy, and a server behind it at two ports. The server is an identity provider, and accepts every POST."""

    def __init__(self, folder, stack):
        self.folder, self.stack, self.posts = folder, stack, []
        names = ",".join(f"DNS:{name}.test" for name in NAMES)
        run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-keyout", "key.pem", "-out", "own.pem", "-subj", "/CN=test",
            "-addext", "basicConstraints=CA:FALSE", "-addext", f"subjectAltName=IP:127.0.0.1,{names}", cwd=folder)
        self.ca_file = str(folder / "own.pem")
        self.proxy, self.asked = stack.enter_context(forward_proxy())
        self.plain, self.secure = self.serve(is_secure=False), self.serve(is_secure=True)

    def serve(self, is_secure):
        posts = self.posts

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                issuer = f"https://{self.headers['Host']}"
                self.reply({"issuer": issuer, "jwks_uri": f"{issuer}/keys", "authorization_endpoint": f"{issuer}/login", "keys": []})

            def do_POST(self):
                self.rfile.read(int(self.headers["Content-Length"]))
                assert "Proxy-Authorization" not in self.headers
                posts.append(self.headers["Host"].split(":")[0] + self.path)
                self.reply({})

            def reply(self, document):
                self.wfile.write(f"HTTP/1.0 200 OK\r\nContent-Length: {len(json.dumps(document))}\r\n\r\n{json.dumps(document)}".encode())

        server = self.stack.enter_context(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        if is_secure:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(self.ca_file, self.folder / "key.pem")
            server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.stack.callback(server.shutdown)
        return server.server_port

    def start_node(self, config, credentials=CREDENTIALS, is_secure=False):
        base = free_port([0, 1])
        self.port, self.scheme = base, "https" if is_secure else "http"
        made = run(BIN / "muster-node", "install", "--print", "--engine=process", "--address=127.0.0.1", "--http-port", base,
                   "--peer-port", base + 1, "--secret-file=secret", "--plain-http")
        (self.folder / "secret").write_text("s" * 32)
        tls = '[http.tls]\ncertificate_file = "own.pem"\nkey_file = "key.pem"\n' if is_secure else ""
        (self.folder / "node.toml").write_text(made.replace("/var/lib/muster/", "") + tls + config)
        (self.folder / "hosts").write_text(HOSTS)
        proxy = f"http://{credentials}@{self.proxy}"
        script = f"mount --bind {self.folder}/hosts /etc/hosts && exec {BIN}/muster-node --config {self.folder}/node.toml 2>{self.folder}/log"
        env = {"http_proxy": proxy, "HTTPS_PROXY": proxy, "SSL_CERT_FILE": self.ca_file}
        self.stack.enter_context(background("unshare", "--mount", "sh", "-c", script, env=env))
        self.key = until((self.folder / "root.key").read_text).strip()
        until(lambda: self.http("PUT", "/v1/functions/env", {"command": ["env"], "protocol": "stdio"}).ok)

    def http(self, method, path, body=None, **headers):
        return requests.request(method, f"{self.scheme}://127.0.0.1:{self.port}{path}", json=body, verify=self.ca_file, timeout=30,
                                auth=("", self.key), headers=headers)

    def call_back(self, url):
        """Returns a function that tells why the callback has failed."""
        invocation = self.http("POST", "/async-function/env", **{"X-Callback-Url": url}).headers["Muster-Invocation-Id"]
        delivery = until(lambda: self.http("GET", f"/v1/invocations/{invocation}").json()["deliveries"])[0]
        return lambda: self.http("GET", f"/v1/invocations/{delivery}").json().get("problem") or ""

    def refuses(self, host):
        problem = self.call_back(f"http://{host}:{self.plain}/")
        return "no public address" in until(problem)

    def cli(self, url, **variables):
        env = {**os.environ, "MUSTER_URL": url, "MUSTER_KEY": self.key, "MUSTER_CA_FILE": self.ca_file, **variables}
        return subprocess.run([BIN / "muster", "functions"], env=env, capture_output=True, text=True, timeout=60, check=False)


@pytest.fixture
def office(tmp_path, monkeypatch):
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    with offline(), contextlib.ExitStack() as stack:
        yield Office(tmp_path, stack)


def services(office, acme_port):
    return f"""
        [telemetry]
        sample_ratio = 1.0
        traces.url = "https://traces.test:{office.secure}/traces"
        logs.loki.url = "http://loki.test:{office.plain}/loki"
        logs.otlp.url = "http://127.0.0.1:{office.plain}/local"
        [acme]
        directory = "https://acme.test:{acme_port}/dir"
        listen = "127.0.0.1:{free_port()}"
        hosts = ["shop.example"]
        [callbacks]
        trust_proxy = true
        [[oidc]]
        issuer = "https://id.test:{office.secure}"
        client_id = "muster"
        rules = [{{ account = "guest", claims = {{ sub = "guest" }} }}]
        """


def test_every_request_of_a_node_goes_through_the_proxy(office):
    acme = free_port([0, 1])
    (office.folder / "pebble.json").write_text(json.dumps({"pebble": {
        "listenAddress": f"127.0.0.1:{acme}", "managementListenAddress": f"127.0.0.1:{acme + 1}", "certificate": office.ca_file,
        "privateKey": str(office.folder / "key.pem")}}))
    env = {"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_VA_ALWAYS_VALID": "1", "PEBBLE_WFE_NONCEREJECT": "0"}
    office.stack.enter_context(background(tool("pebble"), "-config", office.folder / "pebble.json", env=env))
    until(lambda: requests.get(f"https://127.0.0.1:{acme}/dir", verify=office.ca_file, timeout=10).ok)
    office.start_node(services(office, acme), is_secure=True)

    assert f"https://id.test:{office.secure}/login" in office.http("GET", "/v1/sign-in").text
    office.http("PUT", "/v1/usage/webhook", {"url": f"https://hooks.test:{office.secure}/usage", "interval_ms": 1000}).raise_for_status()
    office.http("PUT", "/v1/functions/talker", {"command": ["sh", "-c", "echo line >&2"], "protocol": "stdio"}).raise_for_status()
    office.http("GET", "/function/talker").raise_for_status()
    assert "_proxy=http" not in office.http("GET", "/function/env").text.lower()
    for url in (f"http://hooks.test:{office.plain}/plain?a=b", f"https://hooks.test:{office.secure}/secure"):
        office.call_back(url)
    assert office.refuses("private.test")
    expected = {"traces.test/traces", "loki.test/loki", "127.0.0.1/local", "hooks.test/usage", "hooks.test/plain?a=b", "hooks.test/secure"}
    until(lambda: set(office.posts) == expected)
    until(lambda: office.http("GET", "/v1/domains").json()[0].get("expires_at"))
    assert f"POST http://hooks.test:{office.plain}/plain?a=b" in office.asked
    assert not [request for request in office.asked if "127.0.0.1" in request]

    proxy = f"http://{CREDENTIALS}@{office.proxy}"
    assert "talker" in office.cli(f"https://api.test:{office.port}", HTTPS_PROXY=proxy).stdout
    assert f"CONNECT api.test:{office.port}" in office.asked


def test_errors_of_a_node_name_the_proxy_but_not_its_password(office):
    office.start_node(services(office, free_port()), credentials="me:wrongword", is_secure=True)
    secure, plain = (f"through the proxy http://{office.proxy} ({name})" for name in ("HTTPS_PROXY", "http_proxy"))
    assert secure in office.http("GET", "/v1/sign-in").text
    office.http("PUT", "/v1/usage/webhook", {"url": f"http://hooks.test:{office.plain}", "interval_ms": 1000}).raise_for_status()
    assert secure in until(office.call_back(f"https://hooks.test:{office.secure}"))
    for path, named in [("/v1/usage/webhook", plain), ("/v1/domains", secure)]:
        until(lambda path=path, named=named: named in office.http("GET", path).text)
    until(lambda: f"telemetry cannot be delivered: {secure}" in (office.folder / "log").read_text())
    assert "wrongword" not in (office.folder / "log").read_text()


def test_by_default_the_proxy_is_asked_only_for_addresses_that_the_node_has_checked(office):
    office.start_node("")
    for url in (f"http://public.test:{office.plain}/a", f"https://public.test:{office.secure}/b", f"http://11.0.0.1:{office.plain}/c"):
        office.call_back(url)
    for host in ("private.test", "10.0.0.1", "localhost"):
        assert office.refuses(host)
    until(lambda: set(office.posts) == {"public.test/a", "public.test/b", "11.0.0.1/c"})
    problem = office.call_back(f"http://hooks.test:{office.plain}/unknown")
    assert "callbacks.trust_proxy" in until(problem)
    # The name gets a private address after the callback was accepted.
    with open(office.folder / "hosts", "a") as hosts:
        hosts.write("10.0.0.1 hooks.test\n")
    until(lambda: "no public address" in problem())
    assert set(office.asked) == {f"CONNECT 11.0.0.1:{office.plain}", f"CONNECT 11.0.0.1:{office.secure}",
                                 f"POST http://11.0.0.1:{office.plain}/c"}


def test_the_cli_follows_the_variables(office):
    office.start_node("")
    url, proxy = f"http://api.test:{office.port}", f"http://{CREDENTIALS}@{office.proxy}"
    for name in ("HTTP_PROXY", "http_proxy", "ALL_PROXY"):
        assert "env" in office.cli(url, **{name: proxy}).stdout, name
    assert "env" in office.cli(f"http://api.test:{free_port()},{url}", HTTP_PROXY=proxy).stdout, "it fails over"

    office.asked.clear()
    assert "env" in office.cli(f"http://localhost:{office.port}", HTTP_PROXY=proxy).stdout
    for variables in ({"HTTPS_PROXY": proxy}, {"HTTP_PROXY": proxy, "NO_PROXY": "a.example,.test"}):
        failed = office.cli(url, **variables)
        assert failed.returncode == 1 and "proxy" not in failed.stderr
    assert office.asked == []

    closed = f"127.0.0.1:{free_port()}"
    for value, expected in [
        (f"http://me:wrongword@{office.proxy}", f"through the proxy http://{office.proxy} (HTTP_PROXY): the proxy needs a valid user"),
        (f"http://me:wrongword@{closed}", f"through the proxy http://{closed} (HTTP_PROXY): Connection refused"),
        (f"socks5://me:wrongword@{closed}", "warning: HTTP_PROXY is ignored: SOCKS is not supported"),
    ]:
        failed = office.cli(url, HTTP_PROXY=value)
        assert failed.returncode == 1 and expected in failed.stderr and "wrongword" not in failed.stderr, failed.stderr
