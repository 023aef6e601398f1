"""How the cluster treats a certificate authority. Pebble issues the certificates and checks the external account binding.

Debian's Pebble has no rate limits and no renewal information (ARI), so a mock in front of it adds both.
"""

import base64
import contextlib
import json
import re
import socket
import ssl
import time
from datetime import UTC, datetime

import pytest
import requests
from offline import offline
from single_node import Node, server
from support import BIN, background, free_port, run, tool, until

HMAC_KEY = base64.urlsafe_b64encode(bytes(range(224, 256))).decode()
BINDING = 'eab_key_id = "kid-1"\neab_hmac_key_file = "eab.key"\n'
DAY = 24 * 3600


def encode(data):
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


class Authority:
    def __init__(self, folder, stack):
        run("sh", "-c", "openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out own.pem -subj /CN=test "
            "-addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1", cwd=folder)
        (folder / "eab.key").write_text(HMAC_KEY + "\n")
        self.ca_file, self.pebble = str(folder / "own.pem"), free_port([0, 1])
        (folder / "pebble.json").write_text(json.dumps({"pebble": {
            "listenAddress": f"127.0.0.1:{self.pebble}", "managementListenAddress": f"127.0.0.1:{self.pebble + 1}",
            "certificate": self.ca_file, "privateKey": str(folder / "key.pem"), "certificateValidityPeriod": 90 * DAY,
            "externalAccountBindingRequired": True, "externalAccountMACKeys": {"kid-1": HMAC_KEY.rstrip("=")}}}))
        env = {"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_VA_ALWAYS_VALID": "1", "PEBBLE_WFE_NONCEREJECT": "0"}
        stack.enter_context(background(tool("pebble"), "-config", folder / "pebble.json", env=env))
        until(lambda: requests.get(f"https://127.0.0.1:{self.pebble}/dir", verify=self.ca_file, timeout=10).ok)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(self.ca_file, folder / "key.pem")
        # The payloads of new orders, the certificates that were asked about, and the windows of the next ones in days from now.
        self.orders, self.asked, self.windows, self.retry_after = [], {}, [], None
        self.url = f"https://127.0.0.1:{stack.enter_context(server(self.respond, tls))}"
        self.node = Node(folder, self.ca_file)

    def respond(self, request):
        if request.target.startswith("/renewal/"):
            certificate = request.target.removeprefix("/renewal/")
            days = self.asked[certificate] = self.asked.get(certificate) or (self.windows.pop(0) if self.windows else (-2, -1))
            start, end = (datetime.fromtimestamp(time.time() + day * DAY, UTC).isoformat() for day in days)
            return 200, {"Retry-After": "1"}, {"suggestedWindow": {"start": start, "end": end}}
        added = {"renewalInfo": f"{self.url}/renewal"} if request.target == "/dir" else {}
        if request.target == "/order-plz":
            self.orders.append(json.loads(base64.urlsafe_b64decode(json.loads(request.body)["payload"] + "==")))
            added = {name: value for name, value in self.orders[-1].items() if name == "replaces"}
            if self.retry_after:
                return 429, {"Retry-After": self.retry_after}, {"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many"}
        response = requests.request(request.method, f"https://127.0.0.1:{self.pebble}{request.target}", data=request.body,
                                    headers=dict(request.headers), verify=self.ca_file, timeout=30)
        headers = {name: response.headers[name] for name in ("Replay-Nonce", "Location", "Content-Type") if name in response.headers}
        return response.status_code, headers, response.json() | added if added else response.content

    def running(self, more=BINDING, hosts=("a.example",)):
        return self.node.running(f"""
            [http.tls]
            certificate_file = "own.pem"
            key_file = "key.pem"
            [acme]
            directory = "{self.url}/dir"
            ca_file = "own.pem"
            listen = "127.0.0.1:{free_port()}"
            hosts = {json.dumps(hosts)}
            {more}""")

    def domain(self):
        return self.node.http("GET", "/v1/domains").json()[0]

    def seconds_to_order(self):
        return datetime.fromisoformat(self.domain()["next_order_at"]).timestamp() - time.time()

    def served_id(self):
        """The ARI identifier of the certificate that the node serves, as OpenSSL reads it."""
        tls = ssl.create_default_context()
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
        with tls.wrap_socket(socket.create_connection(("127.0.0.1", self.node.port), 10), server_hostname="a.example") as connection:
            pem = ssl.DER_cert_to_PEM_cert(connection.getpeercert(binary_form=True))
        text = run("openssl", "x509", "-noout", "-serial", "-ext", "authorityKeyIdentifier", input=pem)
        serial, key = int(re.search(r"serial=(\w+)", text)[1], 16), re.search(r"(\w\w:){19}\w\w|$", text)[0]
        return f"{encode(bytes.fromhex(key.replace(':', '')))}.{encode(serial.to_bytes(serial.bit_length() // 8 + 1))}"


@pytest.fixture
def authority(tmp_path):
    with offline(), contextlib.ExitStack() as stack:
        yield Authority(tmp_path, stack)


def test_a_missing_or_broken_binding_is_explained(authority):
    with authority.running(more=""):
        assert "`acme.eab_key_id`" in until(lambda: authority.domain()["problem"])
    config = authority.node.folder / "node.toml"
    config.write_text(config.read_text() + BINDING)
    (authority.node.folder / "eab.key").write_text("not a key")
    with pytest.raises(AssertionError, match="`acme.eab_hmac_key_file`"):
        run(BIN / "muster-node", "check-config", "--config", config)


def test_retry_after_outlasts_the_leader(authority):
    authority.retry_after = "10000"
    with authority.running(BINDING):
        assert "too many" in until(lambda: authority.domain()["problem"])
    authority.retry_after = None
    # The other name shows that the new leader has looked for due orders.
    with authority.running(BINDING, hosts=["a.example", "b.example"]):
        until(lambda: authority.node.http("GET", "/v1/domains").json()[1]["expires_at"])
        assert [order["identifiers"][0]["value"] for order in authority.orders] == ["a.example", "b.example"]
        assert 9_800 < authority.seconds_to_order() < 16_000


def test_only_another_authority_ends_retry_after(authority):
    authority.retry_after = "10000"
    with authority.running(hosts=[]):
        authority.node.http("PUT", "/v1/functions/shop", {"command": ["true"], "routes": [{"host": "a.example"}]}).raise_for_status()
        until(lambda: authority.domain()["problem"])
        assert [authority.node.http("POST", f"/v1/domains/{host}.example/retry").status_code for host in "ab"] == [204, 404]
        assert 9_800 < authority.seconds_to_order() <= 10_000
    authority.url = f"https://127.0.0.1:{authority.pebble}"
    with authority.running(hosts=[]):
        until(lambda: authority.domain()["expires_at"])


def test_the_authority_decides_when_to_renew(authority):
    authority.windows = [(10, 12)]
    with authority.running():
        until(lambda: 9.9 * DAY < authority.seconds_to_order() < 12 * DAY)
        [first] = authority.asked
        until(lambda: authority.served_id() == first)
        assert [order.get("replaces") for order in authority.orders] == [None]
        # It is about to be revoked. All later certificates are due at once too, which must not cause a flood of orders.
        authority.asked[first] = (-2, -1)
        until(lambda: len(authority.asked) == 3 and 1 < authority.seconds_to_order() < 15)
        assert [order.get("replaces") for order in authority.orders] == [None, *list(authority.asked)[:2]]
        assert until(lambda: authority.served_id() != first)


def test_apps_get_certificates_within_a_weekly_allowance(authority, tmp_path):
    def deploy(name, public):
        assert node.http("PUT", f"/v1/functions/{name}", {"command": ["cat"], "protocol": "stdio", "public": public}).ok

    def listed(name):
        return next(domain for domain in node.http("GET", "/v1/domains").json() if domain["host"] == f"{name}.apps.example")

    node, project = authority.node, tmp_path / "shop"
    node.apps_domain = "apps.example"
    project.mkdir()
    (project / "function.toml").write_text("name = 'My_shop'\ncommand = ['cat']\nprotocol = 'stdio'")
    root = requests.get(f"https://127.0.0.1:{authority.pebble + 1}/roots/0", verify=authority.ca_file, timeout=10).text
    authority.windows = [(50, 60)] * 4
    with authority.running(BINDING + "apps_per_week = 2", hosts=()):
        host = "my-shop--xa.apps.example"
        assert json.loads(node.cli("up", project, "-o", "json"))["app_url"] == f"https://{host}:{node.port}/"
        assert listed("my-shop--xa")["expires_at"]
        tls = ssl.create_default_context(cadata=root)
        until(lambda: tls.wrap_socket(socket.create_connection(("127.0.0.1", node.port), 10), server_hostname=host)).close()
        deploy("private", False)
        deploy("public", True)
        until(lambda: listed("public").get("expires_at"))
        # A deleted function still counts, and has its certificate when it comes back.
        node.cli("delete", "public")
        deploy("late", True)
        assert all("apps_per_week" in listed(name)["problem"] for name in ("private", "late"))
        deploy("public", True)
        assert listed("public")["expires_at"]
        assert [order["identifiers"][0]["value"] for order in authority.orders] == [host, "public.apps.example"]
