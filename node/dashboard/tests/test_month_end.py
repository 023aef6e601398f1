"""Someone in finance corrects, closes, prints and exports a month, on a cluster whose clock is moved past its end."""

import csv
import struct
import time
from datetime import datetime
from decimal import Decimal

import pytest
from kit.cluster import Cluster
from kit.programs import BIN
from kit.wait import until
from local_cluster import PORT_BASE, dashboard, press, sign_in
from playwright.sync_api import expect

BASE = PORT_BASE + 50
MONTH = "2040-03"
REASON = '=1+1, <b>"Störung"</b>'
# One more than a page has, together with the three others.
TEAMS = 198


@pytest.fixture(scope="module")
def billed(browser, tmp_path_factory):
    """It is 1 April. `leaver` was deleted in March, and the name `shop` went from an account in JPY to one in EUR."""
    folder = tmp_path_factory.mktemp("month")

    def set_clock(date):
        shift_s = datetime.fromisoformat(date).timestamp() - time.time()
        # The layout is that of chaos-tests/clock.
        (folder / "clock").write_bytes(struct.pack("q", int(shift_s * 1e9)).ljust(2080, b"\0"))

    set_clock(f"{MONTH}-20T12:00Z")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("LD_PRELOAD", str((BIN / "libmuster_clock.so").resolve(strict=True)))
        patch.setenv("MUSTER_CLOCK_FILE", str(folder / "clock"))
        with Cluster(folder, nodes=1, engine="process", base=BASE, empty=True) as cluster:
            keys = use(cluster)
            cluster.dev("kill", "1")
            set_clock("2040-04-01T09:00Z")
            cluster.dev("up")
            until(lambda: cluster.api("GET", f"/v1/months/{MONTH}")["ended"], "the month has ended")
            yield cluster, keys


def use(cluster):
    keys = {role: cluster.account(role, role)["key"] for role in ["billing", "auditor"]}
    for plan, currency, price in [("euro", "EUR", "10005000"), ("yen", "JPY", "700000000")]:
        prices = {"million_invocations": price}
        cluster.api("PUT", f"/v1/plans/{plan}", {"model": "per_invocation", "currency": currency, "prices": prices})
    cluster.api("PUT", "/v1/accounts/root/plan", {"plan": "euro"})
    cluster.deploy("resize", "true", public=True, usage_durability="replicated")
    for name, plan, leaves in [("leaver", "euro", True), ("shop", "yen", True), ("shop", "euro", False)]:
        keys[name] = cluster.account(name)["key"]
        cluster.api("PUT", f"/v1/accounts/{name}/plan", {"plan": plan})
        assert cluster.invoke("resize", key=keys[name])[0] == 200
        if leaves:
            cluster.api("DELETE", f"/v1/accounts/{name}")
    for team in range(TEAMS):
        cluster.api("POST", "/v1/accounts", {"name": f"team-{team:03}"})
        cluster.api("POST", f"/v1/statements/team-{team:03}/corrections", {"amount": "1", "reason": "setup"})
    return keys


def download(page):
    with page.expect_download() as started:
        page.get_by_role("link", name="Download CSV").click()
    assert started.value.suggested_filename == f"statements-{MONTH}.csv"
    return started.value.path().read_text("utf-8-sig")


def test_a_tenant_sees_neither_others_nor_the_earlier_holder_of_its_name(billed, stranger):
    page, (cluster, keys) = stranger, billed
    sign_in(page, keys["shop"], f"/ui/statements?month={MONTH}", BASE)
    expect(page.get_by_role("rowheader")).to_have_text(["shop holder 2"])
    expect(page.locator(".totals dd")).to_have_text(["10.01 EUR"])
    assert [row["amount"] for row in csv.DictReader(download(page).splitlines())] == ["10.005"]
    for path, status in [("shop?holder=2", 200), ("shop?holder=1", 404), ("leaver?holder=1", 403)]:
        assert page.goto(dashboard(f"/ui/statements/{path}&month={MONTH}", base=BASE)).status == status
    assert cluster.http("POST", f"/v1/months/{MONTH}/close", key=keys["shop"]).status_code == 403


def test_an_auditor_is_offered_no_changes(billed, stranger):
    page, (_, keys) = stranger, billed
    sign_in(page, keys["auditor"], f"/ui/statements?month={MONTH}", BASE)
    expect(page.locator("form.fields")).to_have_count(0)
    page.get_by_role("link", name="leaver").click()
    expect(page.locator("#total")).to_be_visible()
    expect(page.locator("form.fields")).to_have_count(0)


def test_a_month_is_corrected_closed_exported_and_printed(billed, stranger):
    page, (cluster, keys) = stranger, billed
    sign_in(page, keys["billing"], base=BASE)
    page.get_by_role("link", name="Statements").click()
    page.get_by_role("link", name="Previous month").click()
    expect(page.locator(".totals dd")).to_have_text(["218.02 EUR", "700 JPY"])
    page.get_by_role("link", name="leaver").click()
    page.get_by_label("Reason").fill(REASON)
    page.get_by_label("Amount in EUR").fill("-2,50")
    page.get_by_role("button", name="Add correction").click()
    expect(page.locator("form [role=alert]")).to_contain_text("-12.50")
    page.get_by_label("Amount in EUR").fill("-2.50")
    press(page, "Add correction", "is added")
    expect(page.locator("#total")).to_have_text("7.51 EUR")
    forgotten = page.context.new_page()
    forgotten.goto(page.url)

    page.get_by_role("link", name="Back to the month").click()
    page.get_by_role("link", name="Next page").click()
    expect(page.get_by_role("rowheader")).to_have_text([f"team-{TEAMS - 1}"])
    page.get_by_role("link", name="Close month").click()
    page.get_by_label("to confirm").fill("yes")
    page.get_by_role("button", name="Close month").click()
    expect(page.locator("form [role=alert]")).to_contain_text("Nothing was closed")
    page.get_by_label("to confirm").fill(MONTH)
    press(page, "Close month", "March 2040 is closed")
    forgotten.get_by_label("Amount in EUR").fill("1")
    forgotten.get_by_label("Reason").fill("too late")
    forgotten.get_by_role("button", name="Add correction").click()
    expect(forgotten.locator("form [role=alert]")).to_contain_text("closed")
    assert "is closed; charged: 215.52 EUR, 700 JPY" in cluster.cli("statement", "close", MONTH, "--yes")
    closings = [record for record in cluster.api("GET", "/v1/audit") if record["action"] == "statement.close"]
    assert [(record["account"], record["object"]) for record in closings] == [("billing", MONTH)]
    assert cluster.http("POST", "/v1/months/2040-04/close").status_code == 409

    text = download(page)
    assert text == cluster.cli("statement", "list", "--month", MONTH, "--csv")
    rows = list(csv.DictReader(text.splitlines()))
    assert [(row["account"], row["holder"], row["deleted"], row["amount"], row["reason"]) for row in rows[:4]] == [
        ("leaver", "1", "true", "10.005", ""),
        ("leaver", "1", "true", "-2.5", "'" + REASON),
        ("shop", "1", "true", "700", ""),
        ("shop", "2", "false", "10.005", ""),
    ]
    assert sum(Decimal(row["total_rounded"] or 0) for row in rows if row["currency"] == "EUR") == Decimal("215.52")
    focus = csv.DictReader(cluster.cli("statement", "list", "--month", MONTH, "--csv", "focus").splitlines())
    assert [Decimal(row["BilledCost"]) for row in focus] == [Decimal(row["amount"]) for row in rows]

    page.get_by_label("Account", exact=True).fill("leaver")
    page.get_by_role("button", name="Show").click()
    expect(page.get_by_role("rowheader")).to_have_count(1)
    assert download(page).splitlines() == text.splitlines()[:3]
    page.get_by_role("link", name="leaver").click()
    page.emulate_media(media="print", color_scheme="dark")
    expect(page.get_by_text(REASON)).to_be_visible()
    expect(page.get_by_text("Final", exact=True)).to_be_visible()
    expect(page.get_by_role("button")).to_have_count(0)
    expect(page.locator("body")).to_have_css("color", "rgb(27, 31, 41)")

    cluster.api("DELETE", "/v1/accounts/shop")
    assert cluster.http("GET", f"/v1/statements/shop?period={MONTH}").status_code == 409, "yen and euros have no sum"
