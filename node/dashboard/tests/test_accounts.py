"""Accounts and sessions."""

from local_cluster import dashboard, press, sign_in
from playwright.sync_api import expect


def token_of(page):
    return next(cookie["value"] for cookie in page.context.cookies() if cookie["name"] == "muster_key")


def test_an_account_gets_a_key_a_grant_and_a_budget_and_is_deleted(cluster, page):
    cluster.deploy("shop-api", "echo open")
    page.get_by_role("link", name="Accounts").click()
    page.get_by_label("Name").fill("team")
    press(page, "Create account", "is created")
    page.get_by_role("button", name="Create key").click()
    key = page.locator(".copyable code").inner_text()
    page.get_by_role("link", name="Back to team").click()
    assert key not in page.content() and cluster.invoke("shop-api", key=key)[0] == 403
    page.get_by_label("Functions").fill("shop-*")
    press(page, "Grant", "in effect")
    assert cluster.invoke("shop-api", key=key) == (200, "open\n")

    cluster.api("PUT", "/v1/accounts/team/limits", {"functions": 7})
    page.get_by_label("Monthly budget").fill("12.3456")
    press(page, "Set budget", "is set")
    expect(page.get_by_text("of 12.35")).to_be_visible()
    limits = cluster.api("GET", "/v1/accounts/team/limits")
    assert (limits["functions"], limits["budget"]["amount"]) == (7, "12.3456")

    page.once("dialog", lambda question: question.dismiss())
    page.get_by_role("button", name="Remove").click()
    page.on("dialog", lambda question: question.accept())
    press(page, "Revoke", "is revoked")
    assert cluster.invoke("shop-api", key=key)[0] == 401
    press(page, "Remove", "is removed")
    page.get_by_label("to confirm").fill("team")
    press(page, "Delete account", "is deleted")
    assert cluster.http("GET", "/v1/accounts/team").status_code == 404


def test_a_plan_is_scheduled_moved_and_cancelled(cluster, page):
    cluster.account("later")
    page.goto(dashboard("/ui/accounts/later"))
    page.locator("select[name=plan]").select_option("per-invocation")
    page.get_by_label("if not now").fill("2091-01-01")
    press(page, "Assign plan", "from 2091-01-01")
    page.get_by_label("New date").fill("2092-03-01")
    press(page, "Reschedule", "is moved")
    expect(page.locator("time[datetime^='2092-03-01']")).to_be_visible()
    page.once("dialog", lambda question: question.accept())
    press(page, "Cancel", "is cancelled")
    assert cluster.api("GET", "/v1/plan-changes?account=later") == []


def test_an_owner_sees_the_grants_that_cover_its_function(cluster, stranger):
    key = cluster.account("baker", "developer")["key"]
    cluster.account("taster")
    for pattern in ("bake*", "unrelated"):
        cluster.api("PUT", f"/v1/accounts/taster/grants/{pattern}", {"actions": ["invoke"]})
    cluster.api("PUT", "/v1/functions/bakery", {"command": ["true"]}, key=key)
    sign_in(stranger, key, "/ui/functions/bakery")
    expect(stranger.get_by_role("row", name="taster")).to_contain_text("bake*")
    assert "unrelated" not in stranger.content()


def test_the_sign_in_returns_to_the_link_and_its_session_can_be_revoked(cluster, stranger):
    page, key = stranger, cluster.account("guest")["key"]
    sign_in(page, key, "/ui/calls?state=dead")
    assert page.url == dashboard("/ui/calls?state=dead")
    assert key.split("_")[2] not in str(page.context.cookies())
    session = cluster.api("GET", "/v1/sessions/current", key=token_of(page))
    cluster.api("DELETE", f"/v1/accounts/guest/sessions/{session['id']}")
    expect(page.locator("#connection")).to_contain_text("Your session has ended")

    sign_in(page, key, "/ui/sign-in?next=//elsewhere.localhost/ui/")
    assert page.url == dashboard("/ui/")
    token = token_of(page)
    page.get_by_role("button", name="Sign out").click()
    expect(page.get_by_label("API key")).to_be_visible()
    assert [cluster.http("GET", "/v1/functions", key=bearer, node=3).status_code for bearer in [token, key]] == [401, 200]
