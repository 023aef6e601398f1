"""Staff open a private app through an identity provider, members act as their team, and customers serve themselves."""

import sys
from urllib.parse import quote

import pytest
from kit.cluster import Cluster
from kit.programs import run
from kit.wait import until
from local_cluster import PORT_BASE, dashboard, press, sign_in
from playwright.sync_api import expect
from single_node import server
from test_sign_in import SECRET, Provider

BASE = PORT_BASE + 40
# Shows what it gets, and lets any page read it. Its WebSocket sends the caller's name.
APP = r"""
import base64, hashlib, http.server, json, os
seen = []
class App(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def do_GET(self):
        account = self.headers.get("Muster-Account", "nobody")
        seen.append(f"{self.command} {self.path} {account} {self.headers.get('Cookie')} {self.headers.get('Referer')}")
        if key := self.headers["Sec-WebSocket-Key"]:
            accept = base64.b64encode(hashlib.sha1(key.encode() + b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11").digest())
            self.wfile.write(b"HTTP/1.1 101 OK\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: " + accept)
            self.wfile.write(b"\r\n\r\n" + bytes([0x81, len(account)]) + account.encode())
            self.close_connection = bool(self.rfile.read(1)) or True
            return
        body = (json.dumps(seen) if self.path == "/seen" else f"<main>Hello, {account}</main>").encode()
        self.send_response(200)
        for name, value in {"Content-Type": "text/html", "Content-Length": len(body), "Access-Control-Allow-Credentials": "true",
                            "Access-Control-Allow-Origin": self.headers.get("Origin", "*")}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)
    do_POST = do_GET
http.server.ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), App).serve_forever()
"""
# Each resolves once the browser has sent a request to the URL and has got its outcome.
REQUESTS = {
    "fetch": "url => fetch(url, {credentials: 'include'}).catch(() => {})",
    "post": "url => fetch(url, {method: 'POST', mode: 'no-cors', credentials: 'include'}).catch(() => {})",
    "image": "url => new Promise(done => Object.assign(new Image(), {onload: done, onerror: done, src: url}))",
    "frame": "url => new Promise(done => document.body.append(Object.assign(document.createElement('iframe'), {onload: done, src: url})))",
    "form": """url => new Promise(done => {
        const frame = document.body.appendChild(Object.assign(document.createElement('iframe'), {name: 'target'}));
        frame.onload = done;
        document.body.appendChild(Object.assign(document.createElement('form'), {method: 'POST', action: url, target: 'target'})).submit();
    })""",
    "socket": "url => new Promise(done => Object.assign(self.ws = new WebSocket(url.replace('http', 'ws')), {onmessage: done, onclose: done}))",
}


@pytest.fixture(scope="module")
def company(cluster, tmp_path_factory):
    """Its apps are below one domain, so browsers take them for one site. The group `staff` makes a person a member of `shop`."""
    folder = tmp_path_factory.mktemp("company")
    provider = Provider("", "", id_token={"preferred_username": "ann", "groups": ["staff"]})
    provider.key, provider.granted = folder / "key.pem", {}
    run("openssl", "genrsa", "-out", provider.key, "2048")
    (folder / "client.secret").write_text(SECRET)
    with server(provider.respond) as port:
        provider.issuer = f"http://127.0.0.1:{port}"
        config = f"""http.apps_domain = "apps.localhost"
            [[oidc]]
            issuer = "{provider.issuer}"
            client_id = "muster"
            client_secret_file = "{folder / "client.secret"}"
            rules = [{{ account_claim = "preferred_username" }}]
            teams = [{{ claims.groups = "staff", team = "shop", role = "viewer" }}]
        """
        with Cluster(folder, config, engine="process", base=BASE, empty=True) as started:
            spec = {"command": [sys.executable, "-c", APP], "concurrency": 16, "cpu_millis": 100, "scaling": {"min": 1, "max": 1}}
            for owner, name in [("shop", "wiki"), ("mallory", "hostile")]:
                key = started.account(owner, "developer")["key"]
                started.api("PUT", f"/v1/functions/{name}", spec | {"public": name == "hostile", "timeout_ms": 600_000}, key=key)
            yield started


def app(name, path="/", node=1):
    return f"http://{name}.apps.localhost:{BASE + node}{path}"


def seen(company, name):
    return company.api("GET", f"/function/{name}/seen")


def test_a_member_opens_a_private_app_until_removed_and_a_hostile_app_gains_nothing(company, stranger):
    page = stranger
    page.goto(app("wiki", "/page?x=1"))
    page.get_by_role("link", name="Sign in with your organization").click()
    expect(page.get_by_text("Hello, ann")).to_be_visible()
    assert page.url == app("wiki", "/page?x=1") and page.evaluate("document.cookie") == ""
    for name, request in REQUESTS.items():
        page.evaluate(request, app("wiki", f"/own-{name}"))
    token = next(cookie["value"] for cookie in page.context.cookies(app("wiki")) if cookie["name"] == "muster_app")

    page.goto(app("hostile"))
    expect(page.get_by_text("Hello, nobody")).to_be_visible()
    for name, request in REQUESTS.items():
        page.evaluate(request, app("wiki", f"/foreign-{name}"))
    requests = seen(company, "wiki")
    assert all(any(f"/own-{name} ann" in line for line in requests) for name in REQUESTS), "a check proves nothing"
    everything = str(requests + seen(company, "hostile"))
    assert not any(text in everything for text in ["foreign", "muster_", "code=", token]), everything

    for node in (1, 2, 3):
        assert page.goto(app("wiki", node=node)).status == 200
    page.evaluate(REQUESTS["socket"], app("wiki", node=3))
    assert page.evaluate("ws.readyState") == 1
    company.cli("members", "remove", "shop", "ann")
    page.wait_for_function("ws.readyState == 3")
    for node in (1, 2, 3):
        assert page.goto(app("wiki", node=node)).status == 403
        expect(page.get_by_text("You may not open this app")).to_be_visible()
    assert company.invoke("wiki")[0] == 200


def test_a_key_signs_in_to_an_app_and_signing_out_ends_the_visit(company, stranger):
    page, key = stranger, company.account("guest")["key"]
    company.cli("grant", "guest", "wiki")
    page.goto(app("wiki"))
    page.get_by_label("API key").fill(key)
    page.get_by_role("button", name="Sign in").click()
    expect(page.get_by_text("Hello, guest")).to_be_visible()
    page.goto(dashboard("/ui/functions/wiki", base=BASE))
    expect(page.locator(".copyable code").first).to_have_text(app("wiki"))
    page.get_by_role("button", name="Sign out").click()
    expect(page.get_by_label("API key")).to_be_visible()
    page.goto(app("wiki", node=2))
    expect(page.get_by_label("API key")).to_be_visible()


def test_an_app_that_only_its_owner_has_shared_opens_after_a_question(company, stranger):
    page, key, owner = stranger, company.account("target")["key"], company.account("lurer", "developer")["key"]
    company.api("PUT", "/v1/functions/lure", {"command": [sys.executable, "-c", APP], "cpu_millis": 100}, key=owner)
    company.api("PUT", "/v1/accounts/target/grants/lure", {"actions": ["invoke"]}, key=owner)
    page.goto(app("lure"))
    page.get_by_label("API key").fill(key)
    page.get_by_role("button", name="Sign in").click()
    expect(page.get_by_text("Hello, target")).to_be_visible()
    page.context.clear_cookies(name="muster_app")
    page.goto(app("lure", "/linked"))
    expect(page.get_by_text("This app belongs to lurer")).to_be_visible()
    assert "/linked" not in str(seen(company, "lure"))
    page.get_by_role("link", name="Open the app").click()
    expect(page.get_by_text("Hello, target")).to_be_visible()


def test_a_link_to_the_provider_gives_no_consent(company, stranger):
    page, owner = stranger, company.account("linker", "developer")["key"]
    page.goto(dashboard("/ui/sign-in/provider", base=BASE))
    company.api("PUT", "/v1/functions/linked", {"command": ["false"]}, key=owner)
    company.api("PUT", "/v1/accounts/ann/grants/linked", {"actions": ["invoke"]}, key=owner)
    link = dashboard("/ui/sign-in/provider?next=" + quote("/ui/open?host=linked.apps.localhost&challenge=a&path=/"), base=BASE)
    page.goto(app("hostile"))
    page.evaluate("url => { location = url }", link)
    expect(page.get_by_text("This app belongs to linker")).to_be_visible()


def test_two_tabs_sign_in_through_the_provider_at_once(company, stranger):
    def begin(path):
        with stranger.expect_response(lambda response: "/sign-in/provider" in response.url) as redirect:
            stranger.evaluate("url => fetch(url, {redirect: 'manual'}).then(() => {})", f"/ui/sign-in/provider?next={path}")
        return path, redirect.value.headers["location"]

    stranger.goto(dashboard("/ui/sign-in", base=BASE))
    for path, url in [begin("/ui/usage"), begin("/ui/")]:
        stranger.goto(url)
        assert stranger.url == dashboard(path, base=BASE)


def test_a_manager_acts_as_the_team_and_a_viewer_changes_nothing(cluster, stranger):
    page, keys = stranger, {name: cluster.account(name, "developer")["key"] for name in ("crew", "mia", "vic")}
    cluster.cli("members", "add", "crew", "mia", "--role", "manager")
    sign_in(page, keys["mia"], "/ui/secrets")
    expect(page.get_by_text("belong to your own account")).to_be_visible()
    stale = page.context.new_page()
    stale.goto(dashboard("/ui/secrets"))
    page.get_by_label("Act as").select_option("crew")
    page.get_by_role("button", name="Switch").click()
    page.get_by_role("link", name="Secrets").click()
    expect(stale.get_by_text("Another tab has switched to crew")).to_be_visible()
    for tab in (stale, page):
        tab.get_by_label("Name").fill("db")
        tab.get_by_label("Value").fill("x")
        tab.get_by_role("button", name="Set secret").click()
    expect(stale.locator("main").get_by_role("alert")).to_contain_text("act as another account now")
    expect(page.locator("#notice")).to_contain_text("db")
    until(lambda: cluster.api("GET", "/v1/secrets", key=keys["crew"]))
    assert cluster.api("GET", "/v1/secrets", key=keys["mia"]) == []

    cluster.deploy("crew-api", "echo $DB", key=keys["crew"])
    page.goto(dashboard("/ui/functions/crew-api/settings"))
    page.get_by_label("Environment name of secret 1").fill("DB")
    page.get_by_label("Its secret 1").fill("db")
    press(page, "Save and deploy", "Version 2 is created")
    until(lambda: cluster.invoke("crew-api") == (200, "x\n"))
    page.goto(dashboard("/ui/accounts/crew"))
    page.get_by_role("textbox", name="Member").fill("vic")
    page.get_by_label("Acts as").select_option("viewer")
    press(page, "Set member", "vic is a viewer of crew")
    page.get_by_role("button", name="Sign out").click()

    sign_in(page, keys["vic"])
    page.get_by_label("Act as").select_option("crew")
    page.get_by_role("button", name="Switch").click()
    page.get_by_role("link", name="Secrets").click()
    expect(page.get_by_text("This needs a developer of the team")).to_be_visible()
    expect(page.get_by_role("button", name="Set secret")).to_have_count(0)
    cluster.cli("members", "remove", "crew", "vic")
    page.reload()
    expect(page.get_by_text("It has no secrets")).to_be_visible()


def test_billing_onboards_a_customer_who_sees_only_what_is_theirs(cluster, stranger):
    page, sales = stranger, cluster.account("sales", "billing")["key"]
    cluster.deploy("sold", "echo sold")
    cluster.cli("grant", "sales", "sold")
    sign_in(page, sales, "/ui/accounts")
    page.get_by_label("Name").fill("acme")
    press(page, "Create account", "is created")
    page.get_by_label("Functions").fill("sold")
    press(page, "Grant", "in effect")
    page.get_by_role("button", name="Create key").click()
    key = page.locator(".copyable code").inner_text()
    page.get_by_role("button", name="Sign out").click()
    assert [cluster.invoke("sold", key=key)[0] for _ in range(3)] == [200] * 3

    sign_in(page, key)
    expect(page.locator(".cards div", has_text="Invocations this month")).to_contain_text("3")
    for link in page.locator("a[href^='/ui/']").evaluate_all("links => links.map(link => link.href)"):
        assert page.goto(link).status == 200, link
        assert not any(text in page.content() for text in ["New function", "quorum", "Instances"]), link
    page.goto(dashboard("/ui/"))
    page.once("dialog", lambda question: question.accept())
    page.get_by_role("button", name="Rotate").click()
    assert cluster.invoke("sold", key=page.locator(".copyable code").inner_text()) == (200, "sold\n")
