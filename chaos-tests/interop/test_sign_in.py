"""Sign-in through the CLI and the dashboard. The providers are mocks, each with the default behavior of a real one."""

import base64
import contextlib
import functools
import hashlib
import html
import json
import re
import secrets
import subprocess
import time
from dataclasses import dataclass, field
from datetime import datetime
from urllib.parse import parse_qsl, unquote_plus, urlencode, urlsplit

import pytest
import requests
from single_node import Node, server
from support import BIN, run, until

SECRET = "a+b%41:c~ d"
BOTH = ["client_secret_post", "client_secret_basic"]


def encode(data):
    return base64.urlsafe_b64encode(data if isinstance(data, bytes) else json.dumps(data).encode()).decode().rstrip("=")


@dataclass
class Provider:
    rule: str
    account: str
    id_token: dict = field(default_factory=dict)
    user_info: dict = field(default_factory=dict)
    # None: opaque.
    access_token: dict | None = None
    # What discovery lists, and what the client is registered with.
    listed: list | None = field(default_factory=lambda: BOTH)
    registered: tuple = ("client_secret_basic",)
    offered_scopes: str = "openid profile email groups"
    client_scopes: str = "openid profile email groups"
    keys_path: str = "/keys"
    # Applies the rules on redirect URIs of Entra's platforms "Web" and "Mobile and desktop applications".
    is_entra: bool = False
    signs_user_info: bool = False
    user_info_status: int = 200
    login_options: tuple = ()

    def sign(self, claims):
        message = f"{encode({'alg': 'RS256', 'kid': 'k'})}.{encode(claims)}"
        signed = subprocess.run(["openssl", "dgst", "-sha256", "-sign", self.key], input=message.encode(), capture_output=True, check=True)
        return f"{message}.{encode(signed.stdout)}"

    def token(self, claims):
        return self.sign({"iss": self.issuer, "sub": "7", "aud": ["muster"], "exp": int(time.time()) + 300, **claims})

    def respond(self, request):
        url = urlsplit(request.target)
        if url.path == "/.well-known/openid-configuration":
            endpoints = {f"{name}_endpoint": f"{self.issuer}/{name}" for name in ("authorization", "token", "userinfo")}
            methods = {"token_endpoint_auth_methods_supported": self.listed} if self.listed else {}
            return 200, {}, {"issuer": self.issuer, "jwks_uri": self.issuer + self.keys_path,
                             "scopes_supported": self.offered_scopes.split(), **endpoints, **methods}
        if url.path == self.keys_path:
            modulus = encode(bytes.fromhex(run("openssl", "rsa", "-in", self.key, "-noout", "-modulus").split("=")[1]))
            return 200, {}, {"keys": [{"kty": "RSA", "use": "enc", "alg": "RSA-OAEP", "kid": "e", "n": modulus, "e": "AQAB"},
                                      {"kty": "RSA", "use": "sig", "kid": "k", "n": modulus, "e": "AQAB"}]}
        if url.path == "/authorization":
            return self.authorize(dict(parse_qsl(url.query)))
        if url.path == "/token":
            return self.redeem(dict(parse_qsl(request.body.decode())), request.headers["Authorization"])
        scope = self.granted[request.headers["Authorization"].removeprefix("Bearer ")]
        claims = {"sub": "7"} | {name: value for name, value in self.user_info.items() if name != "groups" or name in scope}
        if self.signs_user_info:
            return 200, {"Content-Type": "application/jwt"}, self.sign({"iss": self.issuer, "aud": "muster", **claims}).encode()
        return self.user_info_status, {}, claims

    def authorize(self, query):
        if self.is_entra and urlsplit(query["redirect_uri"]).hostname != "localhost":
            return 400, {}, b"AADSTS50011"
        code = secrets.token_hex()
        self.granted[code] = query
        result = {"code": code, "iss": self.issuer}
        if not set(query["scope"].split()) <= set(self.client_scopes.split()):
            result = {"error": "invalid_scope"}
        if len(query["state"]) < 8:
            result = {"error": "invalid_state"}
        return 302, {"Location": f"{query['redirect_uri']}?{urlencode({**result, 'state': query['state']})}"}, b""

    def redeem(self, form, header):
        if header and "client_id" in form:
            return 400, {}, {"error": "invalid_request", "error_description": "Cannot supply multiple client credentials."}
        method, client = "client_secret_post", [form.get("client_id"), form.get("client_secret")]
        if header:
            method, client = "client_secret_basic", list(map(unquote_plus, base64.b64decode(header.split()[1]).decode().split(":", 1)))
        if self.is_entra and form["redirect_uri"].endswith("/callback"):
            if client != ["muster", None]:
                return 401, {}, {"error": "invalid_client", "error_description": "AADSTS700025: Client is public"}
        elif method not in self.registered or client != ["muster", SECRET]:
            return 401, {}, {"error": "invalid_client"}
        query = self.granted.pop(form["code"], {})
        challenge = encode(hashlib.sha256(form["code_verifier"].encode()).digest())
        if (query.get("code_challenge"), query.get("redirect_uri")) != (challenge, form["redirect_uri"]):
            return 400, {}, {"error": "invalid_grant"}
        access_token = secrets.token_hex() if self.access_token is None else self.token(self.access_token)
        self.granted[access_token] = query["scope"].split()
        return 200, {}, {"id_token": self.token(self.id_token), "access_token": access_token, "token_type": "bearer"}


@contextlib.contextmanager
def signing_in_at(provider, folder):
    """The provider's rule gives the role `developer`. Only the subject `guest` matches the rule after it."""
    provider.key, provider.granted = folder / "key.pem", {}
    run("openssl", "genrsa", "-out", provider.key, "2048")
    (folder / "client.secret").write_text(SECRET + "\n")
    node = Node(folder)
    with server(provider.respond) as port:
        provider.issuer = f"http://127.0.0.1:{port}"
        rules = f'[{{ role = "developer", {provider.rule} }}, {{ claims.sub = "guest", account = "guest" }}]'
        with node.running(f'[[oidc]]\nissuer = "{provider.issuer}"\nclient_id = "muster"\nclient_secret_file = "client.secret"\nrules = {rules}'):
            yield node


def log_in(node, *options):
    """What `muster login --oidc` says once a browser has followed its link."""
    env = {"HOME": node.folder, "XDG_CONFIG_HOME": node.folder, "PATH": ""}
    with subprocess.Popen([BIN / "muster", "login", node.url, "--oidc", *options], env=env, stderr=subprocess.PIPE, text=True) as cli:
        try:
            link = next(line for line in cli.stderr if line.startswith("http"))
            requests.get(link.strip(), timeout=30).raise_for_status()
            return cli.stderr.read()
        finally:
            cli.kill()


def press_the_button(browser, node, link="/ui/"):
    """The page at which a person ends who opens a link of the dashboard, and signs in through the provider."""
    origin = f"http://localhost:{node.port}"
    form = browser.get(origin + link, timeout=30).text
    button = re.search(r'href="([^"]*)">Sign in with your organization', form)
    assert button, form
    return browser.get(origin + html.unescape(button[1]), timeout=30)


def thin(**more):
    return Provider('claims.groups = "platform", account_claim = "preferred_username"', "ann",
                    user_info={"preferred_username": "ann", "groups": ["all", "platform"]}, **more)


def keycloak():
    return Provider('claims = { realm_access.roles = "dev", "resource_access.muster.ui.roles" = "deploy" }, account_claim = "staff"', "4711",
                    id_token={"staff": 4711}, registered=BOTH, keys_path="/protocol/openid-connect/certs",
                    client_scopes="openid profile email",
                    access_token={"aud": "account", "realm_access": {"roles": ["offline_access", "dev"]},
                                  "resource_access": {"muster.ui": {"roles": ["deploy"]}}})


PROVIDERS = {
    "keycloak": keycloak(),
    "okta": thin(access_token={"sub": "ann@acme.example", "aud": "api://default"}),
    "authelia": thin(),
    "authelia-post-signed": thin(registered=["client_secret_post"], signs_user_info=True),
    "entra": Provider('claims.roles = "Deploy", account_claim = "email"', "ann-acme-example", id_token={"roles": ["Deploy"]},
                      user_info={"email": "ann@acme.example"}, access_token={"iss": "https://sts.example/"}, registered=BOTH,
                      offered_scopes="openid profile email", is_entra=True, login_options=["--localhost"]),
    "ory": Provider('account_claim = "sub"', "7", offered_scopes="offline_access offline openid", client_scopes="offline_access offline openid"),
    "no-methods-listed": Provider('account_claim = "sub"', "8", id_token={"sub": 8}, listed=None),
}


@pytest.mark.parametrize("name", PROVIDERS)
def test_people_sign_in_with_the_cli_and_the_dashboard(name, tmp_path):
    provider = PROVIDERS[name]
    with signing_in_at(provider, tmp_path) as node:
        assert f"signed in as `{provider.account}`" in log_in(node, *provider.login_options)
        browser, link = requests.Session(), f"/ui/accounts/{provider.account}?from=a%20link&to=b"
        page = press_the_button(browser, node, link)
        assert page.ok and "Sign out" in page.text, page.text
        assert page.url.endswith(link)
        account = node.http("GET", f"/v1/accounts/{provider.account}").json()
        sessions = node.http("GET", f"/v1/accounts/{provider.account}/sessions").json()
        assert (account["role"], len(account["keys"]), len(sessions)) == ("developer", 1, 1)
        node.http("DELETE", f"/v1/accounts/{provider.account}/sessions/{sessions[0]['id']}").raise_for_status()
        assert urlsplit(browser.get(page.url, timeout=30).url).path == "/ui/sign-in"


def test_an_admin_links_accounts_with_the_cli(tmp_path):
    provider = Provider('account_claim = "sub"', "ann", id_token={"sub": "root"},
                        user_info={"sub": "root", "email": "ann@acme.example", "email_verified": True})
    with signing_in_at(provider, tmp_path) as node:
        accounts = functools.partial(node.cli, "accounts")
        accounts("create", "ann")
        advice = "muster accounts link ACCOUNT --subject root"
        assert advice in log_in(node)
        browser = requests.Session()
        refusal = press_the_button(browser, node, "/ui/usage")
        assert advice in refusal.text
        assert "ann@acme.example" in accounts("link", "ann", "--email", "ann@acme.example")
        assert "signed in as `ann`" in log_in(node), "only UserInfo has the address"
        assert json.loads(accounts("links", "-o", "json")) == [{"account": "ann", "issuer": provider.issuer, "subject": "root"}]
        page = press_the_button(browser, node, refusal.request.path_url)
        assert "Sign out" in page.text
        assert page.url.endswith("/ui/usage"), "a reload of the refusal keeps the link"
        accounts("unlink", "ann")
        assert urlsplit(browser.get(page.url, timeout=30).url).path == "/ui/sign-in"
        accounts("link", "ann", "--subject", "-AbC")
        assert f"-AbC at {provider.issuer}" in accounts("show", "ann")


def test_a_wrong_issuer_is_explained_each_time(tmp_path):
    provider = thin()
    with signing_in_at(provider, tmp_path) as node:
        provider.issuer += "/"
        reason = f"its issuer is `{provider.issuer}`"
        for _ in range(2):
            assert reason in requests.get(f"{node.url}/v1/sign-in", timeout=30).json()["detail"]
        assert reason in press_the_button(requests.Session(), node).text


def test_claims_of_another_person_or_none_at_all(tmp_path):
    provider = thin()
    with signing_in_at(provider, tmp_path) as node:
        provider.user_info["sub"] = "8"
        assert "another `sub`" in log_in(node)
        provider.user_info, provider.id_token = {"preferred_username": "ann"}, {}
        assert "no claim `groups`" in log_in(node)
        assert "no claim `groups`" in press_the_button(requests.Session(), node).text
        provider.id_token = {"_claim_names": {"groups": "src1"}}
        assert "too many groups" in log_in(node)
        provider.user_info, provider.id_token = {"groups": ["platform"]}, {"preferred_username": "ann", "groups": ["sales"]}
        assert "no rule" in log_in(node), "the ID token decides"
        provider.user_info_status, provider.id_token = 500, {"sub": "guest"}
        assert "signed in as `guest`" in log_in(node), "this rule needs no UserInfo"
        provider.registered = ()
        assert "invalid_client" in log_in(node)
        assert [account["name"] for account in node.http("GET", "/v1/accounts").json()] == ["guest", "root"]


def test_the_log_says_whose_sign_in_was_refused_and_why(tmp_path, capfd):
    provider, logged = thin(), []

    def refusals():
        logged.append(capfd.readouterr().err)
        return [line for line in "".join(logged).splitlines() if "sign-in was refused" in line]

    with signing_in_at(provider, tmp_path) as node:
        assert "signed in as `ann`" in log_in(node)
        provider.id_token["sub"] = provider.user_info["sub"] = "8"
        assert "is taken" in log_in(node)
        provider.user_info |= {"preferred_username": "eva\nlee", "groups": ["sales"]}
        assert "no rule" in press_the_button(requests.Session(), node).text
        until(lambda: any("no rule" in line for line in refusals()))
    taken, no_rule = refusals()
    assert "`8` (`ann`)" in taken and "is taken" in taken
    assert r"`8` (`eva\nlee`)" in no_rule


def test_access_tokens(tmp_path):
    provider = keycloak()
    with signing_in_at(provider, tmp_path) as node:
        roles = dict(provider.access_token)
        provider.access_token["sub"] = "8"
        assert "no rule" in log_in(node), "the roles of another person"
        provider.access_token, provider.id_token = {**roles, "staff": 1}, {}
        assert "no claim `staff`" in log_in(node), "only roles are taken from it"

        # A service's session does not outlive its token, which has a minute of leeway.
        token = provider.token({**roles, "aud": "muster", "staff": 1})
        session = node.http("POST", "/v1/sessions", key=token).json()
        assert datetime.fromisoformat(session["expires_at"]).timestamp() <= time.time() + 360
        assert node.http("GET", "/v1/sessions/current", key=session["token"]).json()["account"] == "1"
