"""An app as a whole: its parts, promotion, sharing, protection, snapshots and the audit log."""

from kit.cluster import Cluster
from kit.programs import package
from kit.wait import until
from local_cluster import dashboard, press, sign_in
from playwright.sync_api import Page, expect


def act_as(page: Page, key: str, team: str) -> None:
    page.context.clear_cookies()
    sign_in(page, key)
    expect(page.get_by_text("To see all that your team has")).to_be_visible()
    page.get_by_label("Act as").select_option(team)
    page.get_by_role("button", name="Switch").click()
    expect(page.locator("header")).to_contain_text(f"of {team}")


def deploy_edition(cluster: Cluster, name: str, edition: str, key: str, **spec: object) -> None:
    digest, content = package({"edition": edition})
    cluster.api("PUT", f"/v1/packages/{digest}", data=content, key=key)
    cluster.deploy(name, 'echo "$MODE $(cat edition)"', key=key, package=digest, **spec)
    until(lambda: edition in cluster.invoke(name)[1])


def test_a_manager_protects_promotes_and_shares_and_the_log_names_her(cluster: Cluster, stranger: Page) -> None:
    page = stranger
    team = cluster.account("deli", "developer")["key"]
    keys = {name: cluster.account(name)["key"] for name in ("meg", "dov", "vera", "carol")}
    for name, role in [("meg", "manager"), ("dov", "developer"), ("vera", "viewer")]:
        cluster.cli("members", "add", "deli", name, "--role", role)
    workers = {"mail": {"command": ["sleep", "600"]}}
    listen = "import os, socket, time; server = socket.create_server(('', int(os.environ['PORT']))); time.sleep(600)"
    accessories = {"db": {"command": ["python3", "-c", listen], "port": 5432, "memory_mb": 64}}
    deploy_edition(
        cluster, "menu", "first", team, env={"MODE": "live"}, workers=workers, accessories=accessories, public_paths=["/health"]
    )
    link = {"muster/environment-of": "menu", "muster/environment": "staging"}
    deploy_edition(cluster, "menu-staging", "second", team, env={"MODE": "test"}, annotations=link)

    act_as(page, keys["meg"], "deli")
    page.goto(dashboard("/ui/functions/menu"))
    expect(page.locator("#app-parts tbody th")).to_have_text(["menu", "menu-db", "menu-mail", "menu-staging"])
    expect(page.locator("#app-parts")).to_contain_text("accessory of menu")
    expect(page.locator("#access-rules")).to_contain_text("private, except that anyone may request /health")
    page.on("dialog", lambda question: question.accept())
    press(page, "Protect", "menu is protected")
    for name in ("dov", "vera"):
        act_as(page, keys[name], "deli")
        page.goto(dashboard("/ui/functions/menu"))
        expect(page.locator("#app-parts")).to_contain_text("protected")
        expect(page.locator("main form[method=post]")).to_have_count(0)
        assert page.goto(dashboard("/ui/functions/menu/settings")).status == 403

    act_as(page, keys["meg"], "deli")
    page.goto(dashboard("/ui/functions/menu"))
    press(page, "Promote", "Version 2 is created")
    until(lambda: cluster.invoke("menu") == (200, "live second\n"))
    expect(page.locator("#version-list")).to_contain_text("by meg as deli")
    expect(page.locator("#app-parts")).to_contain_text("Production has this code")

    page.get_by_label("Share with").fill("carol")
    press(page, "Share", "is shared with carol")
    assert cluster.invoke("menu", key=keys["carol"])[0] == 200
    press(page, "Remove", "is removed")
    assert cluster.invoke("menu", key=keys["carol"])[0] == 403
    page.get_by_role("link", name="Who did what").click()
    expect(page.get_by_role("row", name="function.protect")).to_contain_text("meg")


def test_a_snapshot_is_restored_only_after_a_question(cluster: Cluster, page: Page) -> None:
    cluster.deploy("diary", "cat >>data/text; cat data/text", volumes=[{"name": "data", "path": "data", "size_mb": 8}])
    assert cluster.invoke("diary", "kept") == (200, "kept")
    page.goto(dashboard("/ui/functions/diary"))
    page.locator("#volumes").get_by_role("link", name="data").click()
    press(page, "Take a snapshot", "is requested")
    restore = page.get_by_role("row", name="manual").get_by_role("button")
    expect(restore).to_be_visible()
    page.once("dialog", lambda question: question.dismiss())
    restore.click()
    assert cluster.invoke("diary", " lost") == (200, "kept lost")
    page.once("dialog", lambda question: question.accept())
    restore.click()
    expect(page.locator("#notice")).to_contain_text("restored")
    until(lambda: cluster.invoke("diary") == (200, "kept"))
