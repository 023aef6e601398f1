"""However a browser navigates to a private app, it gets to the sign-in and back."""

import html
import sys
from collections.abc import Iterator
from urllib.parse import quote

import pytest
from kit.cluster import Cluster
from kit.programs import run
from local_cluster import PORT_BASE, dashboard
from playwright.sync_api import Browser, Page, expect
from single_node import Request, Response, server
from test_sign_in import SECRET, Provider

BASE = PORT_BASE + 60
# Its service worker passes navigations on, except that it serves `/cached` itself.
APP = r"""
import http.server, json, os
WORKER = '''
oninstall = () => skipWaiting();
onfetch = event => event.respondWith(new URL(event.request.url).pathname == "/cached"
    ? new Response('<a href="/.well-known/muster/sign-in">Continue</a>', {headers: {"Content-Type": "text/html"}})
    : fetch(event.request));
'''
FORM = '<form method="post" action="/save"><input name="note" aria-label="Note"><button>Save</button></form>'
saved = []
class App(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        page = f"<main>Hello, {self.headers['Muster-Account']}</main>{FORM}"
        body = {"/worker.js": WORKER, "/saved": json.dumps(saved)}.get(self.path, page).encode()
        self.send_response(200)
        self.send_header("Content-Type", "text/javascript" if self.path == "/worker.js" else "text/html")
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)
    def do_POST(self):
        saved.append(self.rfile.read(int(self.headers["Content-Length"])).decode())
        self.do_GET()
http.server.ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), App).serve_forever()
"""
FRAME = "url => new Promise(done => document.body.append(Object.assign(document.createElement('iframe'), {onload: done, src: url})))"


class ProviderWithPage(Provider):
    """Like a real one, it shows a page, where a URL's fragment is lost."""

    def respond(self, request: Request) -> Response:
        path, _, query = request.target.partition("?")
        if path == "/authorization" and not query.startswith("approved"):
            return 200, {"Content-Type": "text/html"}, f'<a href="?approved&amp;{html.escape(query)}">Approve</a>'.encode()
        return super().respond(request)


@pytest.fixture(scope="module")
def company(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """The provider signs in `ann`, who may open `notes`. `sibling` is public."""
    folder = tmp_path_factory.mktemp("private-apps")
    provider = ProviderWithPage("", "", id_token={"preferred_username": "ann", "groups": ["staff"]})
    provider.key = folder / "key.pem"
    provider.granted = {}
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
            key = started.account("shop", "developer")["key"]
            spec = {"command": [sys.executable, "-c", APP], "concurrency": 16, "cpu_millis": 100, "scaling": {"min": 1, "max": 1}}
            for name in ("notes", "sibling"):
                started.api("PUT", f"/v1/functions/{name}", spec | {"public": name == "sibling"}, key=key)
            yield started


@pytest.fixture
def tab(company: Cluster, browser: Browser) -> Iterator[Page]:
    """`ann` has opened `notes`, and its service worker handles the tab's requests."""
    with browser.new_context() as context:
        page = context.new_page()
        page.goto(app("/"))
        sign_in(page, "/")
        page.evaluate("navigator.serviceWorker.register('/worker.js').then(() => navigator.serviceWorker.ready).then(() => {})")
        assert page.reload().from_service_worker
        yield page


def app(path: str, name: str = "notes") -> str:
    return f"http://{name}.apps.localhost:{BASE + 1}{path}"


def go_to_provider(page: Page) -> None:
    page.get_by_role("link", name="Sign in with your organization").click()
    expect(page.get_by_role("link", name="Approve")).to_be_visible()


def approve(page: Page, path: str) -> None:
    page.get_by_role("link", name="Approve").click()
    expect(page).to_have_url(app(path))


def sign_in(page: Page, path: str) -> None:
    go_to_provider(page)
    approve(page, path)
    expect(page.get_by_text("Hello, ann")).to_be_visible()


def end_session(page: Page) -> None:
    with page.context.new_page() as other:
        other.goto(dashboard("/ui/sign-out", base=BASE))
        other.get_by_role("button", name="Sign out").click()
        expect(other.get_by_label("API key")).to_be_visible()


def saved(company: Cluster) -> list[str]:
    return company.api("GET", "/function/notes/saved")


@pytest.mark.parametrize("link", ["/runs?x=1#/runs/7", "/search?q=" + quote('{"a":"b"},' * 300) + "#top"], ids=["fragment", "long"])
def test_a_deep_link_survives_the_end_of_the_session(tab: Page, link: str) -> None:
    end_session(tab)
    assert tab.evaluate("fetch('/api').then(response => response.status)") == 401
    tab.goto(app(link))
    sign_in(tab, link)


def test_a_form_is_submitted_only_when_the_person_repeats_it(company: Cluster, tab: Page) -> None:
    tab.goto(app("/edit"))
    tab.get_by_label("Note").fill("mine")
    end_session(tab)
    tab.get_by_role("button", name="Save").click()
    expect(tab.get_by_text("the form was not submitted")).to_be_visible()
    other = tab.context.new_page()
    other.goto(app(tab.get_by_role("link", name="Sign in").get_attribute("href")))
    sign_in(other, "/edit")
    assert saved(company) == []
    tab.reload()
    expect(tab.get_by_text("Hello, ann")).to_be_visible()
    assert saved(company) == ["note=mine"]


def test_a_cached_page_links_to_the_sign_in(tab: Page) -> None:
    end_session(tab)
    tab.goto(app("/cached"))
    tab.get_by_role("link", name="Continue").click()
    go_to_provider(tab)
    approve(tab, "/cached")
    assert tab.evaluate("fetch('/api').then(response => response.status)") == 200


def test_another_app_can_neither_frame_nor_post_through_the_worker(company: Cluster, tab: Page) -> None:
    tab.evaluate(FRAME, app("/own"))
    expect(tab.frame_locator("iframe").get_by_text("Hello, ann")).to_be_visible()
    tab.goto(app("/", "sibling"))
    tab.evaluate(FRAME, app("/foreign"))
    assert tab.frames[1].url.startswith("chrome-error:")
    tab.evaluate("url => { document.forms[0].action = url }", app("/save"))
    tab.get_by_label("Note").fill("forged")
    tab.get_by_role("button", name="Save").click()
    expect(tab.get_by_text("Another site has sent a form")).to_be_visible()
    tab.get_by_role("link", name="Sign in").click()
    expect(tab.get_by_text("Hello, ann")).to_be_visible()
    assert "note=forged" not in saved(company)


def test_many_tabs_at_the_provider_all_finish(company: Cluster, stranger: Page) -> None:
    tabs = {f"/{number}#part": stranger.context.new_page() for number in range(6)}
    for link, page in tabs.items():
        page.goto(app(link))
        go_to_provider(page)
    for link, page in tabs.items():
        approve(page, link)
        expect(page.get_by_text("Hello, ann")).to_be_visible()


def test_the_sign_out_also_closes_an_app_that_an_earlier_tab_has_opened(company: Cluster, stranger: Page) -> None:
    other = stranger.context.new_page()
    other.goto(dashboard("/ui/", base=BASE))
    go_to_provider(other)
    stranger.goto(app("/"))
    sign_in(stranger, "/")
    other.get_by_role("link", name="Approve").click()
    expect(other.get_by_role("button", name="Sign out")).to_be_visible()
    assert stranger.evaluate("fetch('/api').then(response => response.status)") == 200
    end_session(stranger)
    assert stranger.evaluate("fetch('/api').then(response => response.status)") == 401


def test_a_refusal_names_the_person_who_can_then_use_another_account(company: Cluster, stranger: Page) -> None:
    page = stranger
    page.goto(app("/runs#7"))
    page.get_by_label("API key").fill(company.account("guest")["key"])
    page.get_by_role("button", name="Sign in").click()
    expect(page.get_by_text("You are signed in as guest")).to_be_visible()
    page.get_by_role("button", name="Sign out").click()
    sign_in(page, "/runs#7")
