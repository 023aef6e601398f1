"""Many tabs, small screens and lost nodes."""

from local_cluster import dashboard, sign_in
from playwright.sync_api import expect

OVERFLOWING = """() => [document.documentElement, ...document.querySelectorAll('.table')]
    .filter(part => part.scrollWidth > part.clientWidth).map(part => part.ariaLabel ?? 'the page')"""


def test_ten_tabs_stay_live_and_keep_what_was_typed(cluster, page):
    cluster.deploy("watched", "cat >&2")
    tabs = [page.context.new_page() for _ in range(10)]
    for tab in tabs:
        tab.goto(dashboard("/ui/functions/watched"))
    tabs[0].get_by_label("Body").fill("half a thought")
    cluster.deploy("watched", "cat >&2", timeout_ms=29_000)
    assert cluster.invoke("watched", "for all tabs\n")[0] == 200
    for tab in tabs:
        expect(tab.locator("#version-list")).to_contain_text("timeout_ms 30000 → 29000")
        expect(tab.locator("#log")).to_contain_text("for all tabs")
    expect(tabs[0].get_by_label("Body")).to_have_value("half a thought")


def test_an_update_keeps_the_scroll_position_and_the_focus(cluster, page):
    cluster.deploy("scrolled", "true")
    page.goto(dashboard("/ui/functions/scrolled"))
    versions = page.get_by_role("region", name="Versions")
    versions.focus()
    top = page.evaluate("scrollY")
    cluster.deploy("scrolled", "true", timeout_ms=29_000)
    expect(versions).to_contain_text("29000")
    expect(versions).to_be_focused()
    assert page.evaluate("scrollY") >= top > 0


def test_every_page_fits_a_phone(cluster, page):
    name = "w" * 64
    cluster.deploy(name, "true", routes=[{"host": "a-rather-long-name.of.a.shop.test", "path": "/api/v2/orders"}])
    assert cluster.http("POST", f"/async-function/{name}", data=b"").status_code == 202
    page.set_viewport_size({"width": 360, "height": 740})
    of_function = [f"functions/{name}{tab}" for tab in ["", "/requests", "/logs", "/code", "/settings", "/routing"]]
    for path in ["", "calls", "nodes", "secrets", "usage", "statements", "accounts", "accounts/root", "audit", "new", *of_function]:
        assert page.goto(dashboard(f"/ui/{path}")).ok
        assert page.evaluate(OVERFLOWING) == [], path


def test_lost_nodes_are_shown_and_pages_recover(cluster, page, browser):
    other = page.context.new_page()
    other.goto(dashboard("/ui/secrets", node=2))
    other.get_by_label("Name").fill("unsent")
    try:
        cluster.dev("kill", "2")
        expect(other.locator("#connection")).to_contain_text("Connection lost")
        expect(page.locator("#problems")).to_contain_text("Node 2")
        expect(page.locator(".topology .node.bad .id")).to_have_text("2")

        cluster.dev("kill", "3")
        expect(page.locator("#cluster")).to_contain_text("No quorum")
        with browser.new_context() as context:
            late = context.new_page()
            sign_in(late, cluster.key)
            expect(late.locator(".topology")).to_contain_text("No quorum")
            cookies = context.cookies()
            assert cluster.key.split("_")[2] not in str(cookies)
            late.get_by_role("button", name="Sign out").click()
            expect(late.get_by_label("API key")).to_be_visible()
            context.add_cookies(cookies)
            late.goto(dashboard("/ui/"))
            expect(late.get_by_label("API key")).to_be_visible()
    finally:
        cluster.dev("up")
    expect(other.locator("#connection")).to_be_hidden()
    expect(other.get_by_label("Name")).to_have_value("unsent")
    expect(page.locator(".topology .node.good")).to_have_count(3)
