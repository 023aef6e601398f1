"""The address of the local cluster, and the steps that several tests take."""

from playwright.sync_api import expect

# The cluster has a network namespace to itself, so these ports are free.
PORT_BASE = 25100


def dashboard(path, node=1, base=PORT_BASE):
    return f"http://dashboard.localhost:{base + node}{path}"


def sign_in(page, key, path="/ui/", base=PORT_BASE):
    page.goto(dashboard(path, base=base))
    page.get_by_label("API key").fill(key)
    page.get_by_role("button", name="Sign in").click()
    expect(page.get_by_role("button", name="Sign out")).to_be_visible()


def press(page, button, notice):
    page.get_by_role("button", name=button, exact=True).click()
    expect(page.locator("#notice")).to_contain_text(notice)
