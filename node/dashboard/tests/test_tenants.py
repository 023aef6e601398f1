"""The tenants of an app: their list, their logs and volumes, and who sees them."""

import re

from kit.cluster import Cluster
from local_cluster import dashboard, press, sign_in
from playwright.sync_api import Page, expect

# Each of its characters means something in a path or a query.
ODD = "../a+b =c"
DATA = [{"name": "data", "path": "data", "size_mb": 8, "durability": "replicated"}]
SCRIPT = 'echo "said by $MUSTER_TENANT" >&2; echo "hello $MUSTER_TENANT" | tee data/text'


def test_a_manager_finds_inspects_and_deletes_a_tenant(cluster: Cluster, page: Page) -> None:
    cluster.deploy("notes", SCRIPT, volumes=DATA, tenants={"from": "header"})
    for tenant in (ODD, "ada"):
        page.goto(dashboard("/ui/functions/notes"))
        page.locator("form[action$=invoke]").get_by_label("Tenant").fill(tenant)
        page.get_by_role("button", name="Send").click()
        expect(page.locator("main")).to_contain_text(f"hello {tenant}")
    for number in range(200):
        cluster.api("PUT", f"/v1/functions/notes/tenant?tenant=x%2B{number:03}")
    page.goto(dashboard("/ui/functions/notes"))
    expect(page.locator("#instances").get_by_role("link", name="ada", exact=True)).to_be_visible()

    page.get_by_role("link", name="Tenants", exact=True).click()
    rows = page.locator("#tenants tbody th")
    expect(rows).to_have_count(200)
    page.get_by_role("link", name="Next page").click()
    expect(rows).to_have_text(["x+198", "x+199"])
    page.get_by_label("Search the tenants").fill("A+B")
    expect(rows).to_have_text([ODD])
    page.locator("#tenants").get_by_role("link", name="Log").click()
    expect(page.locator("#log")).to_contain_text(f"said by {ODD}")
    expect(page.locator("#log")).not_to_contain_text("said by ada")

    page.get_by_role("link", name="Tenants", exact=True).click()
    page.get_by_role("link", name=ODD).click()
    expect(page.locator("#volumes")).to_contain_text("replicated")
    page.locator("#volumes").get_by_role("link", name="data").click()
    page.get_by_role("heading", name="Volume data").get_by_role("link", name=ODD).click()
    page.get_by_label("to confirm").fill("ada")
    page.get_by_role("button", name="Delete tenant").click()
    expect(page.locator("form [role=alert]")).to_contain_text("Nothing was deleted")
    page.get_by_label("to confirm").fill(ODD)
    press(page, "Delete tenant", "is being deleted")
    expect(rows.first).to_have_text("ada")


def test_a_viewer_sees_no_tenant_and_no_output(cluster: Cluster, stranger: Page) -> None:
    page = stranger
    team = cluster.account("clinic", "developer")["key"]
    key = cluster.account("nurse")["key"]
    cluster.cli("members", "add", "clinic", "nurse", "--role", "viewer")
    cluster.deploy("charts", SCRIPT, key=team, volumes=DATA, tenants={"from": "account"})
    cluster.account("patient-zero")
    assert cluster.invoke("charts", headers={"Muster-Tenant": "patient-zero"}) == (200, "hello patient-zero\n")

    sign_in(page, key)
    page.get_by_label("Act as").select_option("clinic")
    page.get_by_role("button", name="Switch").click()
    expect(page.locator("header")).to_contain_text("of clinic")
    page.goto(dashboard("/ui/functions/charts"))
    expect(page.locator("#instances tbody tr").first).to_be_visible()
    assert "patient-zero" not in page.content()
    expect(page.get_by_role("link", name=re.compile("^(Logs|Requests|Tenants)$"))).to_have_count(0)
    for path in ("tenants", "tenant?tenant=patient-zero", "logs", "logs/lines", "logs/lines?tenant=patient-zero"):
        assert page.goto(dashboard(f"/ui/functions/charts/{path}")).status == 403, path
