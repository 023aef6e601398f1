"""Creating, changing and deleting functions."""

import io
import json
import os
import subprocess
import tarfile

from kit.cluster import Cluster
from kit.wait import until
from local_cluster import dashboard, press, sign_in
from playwright.sync_api import Page, expect


def spec_of(cluster, name):
    return cluster.api("GET", f"/v1/functions/{name}")["spec"]


def test_a_developer_creates_edits_invokes_and_deletes_a_function(cluster, stranger):
    page, key = stranger, cluster.account("dev", "developer")["key"]
    sign_in(page, key)
    page.get_by_role("link", name="New function").click()
    page.get_by_label("Name").fill("greeter")
    page.get_by_label("Shell").check()
    press(page, "Create function", "Version 1 is created")
    page.get_by_label("handler.sh").fill("\necho '</textarea> grüß'\n")
    press(page, "Deploy", "Version 2 is created")
    expect(page.get_by_label("handler.sh")).to_have_value("\necho '</textarea> grüß'\n")

    page.get_by_role("link", name="Monitor").click()
    line = page.locator("code", has_text="curl").inner_text()
    done = subprocess.run(["sh", "-c", line], env={**os.environ, "MUSTER_URL": cluster.url(), "MUSTER_KEY": key}, capture_output=True, text=True, check=True)
    assert done.stdout == "</textarea> grüß\n"

    page.get_by_role("link", name="Settings").click()
    page.get_by_label("to confirm").fill("greet")
    page.get_by_role("button", name="Delete function").click()
    expect(page.get_by_role("alert")).to_contain_text("Nothing was deleted")
    assert cluster.api("GET", "/v1/functions/greeter")["owner"] == "dev"
    page.get_by_label("to confirm").fill("greeter")
    press(page, "Delete function", "is deleted")
    assert cluster.http("GET", "/v1/functions/greeter").status_code == 404


def test_the_editor_shows_a_failed_deployment_and_its_repair(cluster: Cluster, page: Page) -> None:
    code = "def handle(event, context):\n    return 'fine'\n"
    command = ["python3", "-m", "muster_handler", "handler.py"]
    cluster.deploy("mistyped", "", command=command, protocol="lines", package=cluster.upload({"handler.py": code}))
    assert cluster.invoke("mistyped") == (200, "fine")
    page.goto(dashboard("/ui/functions/mistyped/code"))
    editor, rollout = page.get_by_label("handler.py"), page.locator("#rollout")
    editor.fill(code + "print('<b>typo</b>'\n")
    press(page, "Deploy", "Version 2 is created")
    editor.fill(code + "# repaired\n")
    expect(rollout).to_contain_text("Version 2 fails to start. Version 1 serves")
    for part in ['handler.py", line 3', "print('<b>typo</b>'", "SyntaxError"]:
        expect(page.locator("#failed-output")).to_contain_text(part)
    expect(editor).to_have_value(code + "# repaired\n")
    press(page, "Deploy", "Version 3 is created")
    expect(rollout).to_have_text("Version 3 has started.")


def test_an_edit_takes_effect_in_a_package_with_bytecode(cluster, page, tmp_path):
    spec = 'name = "compiled"\ncommand = ["python3", "-m", "muster_handler", "handler.py"]\nprotocol = "lines"\ncpu_millis = 50\n'
    (tmp_path / "function.toml").write_text(spec)
    (tmp_path / "handler.py").write_text("import words\ndef handle(event, context):\n    return words.WORD\n")
    (tmp_path / "words.py").write_text("WORD = 'old'\n")
    cluster.cli("up", str(tmp_path))
    page.goto(dashboard("/ui/functions/compiled/code"))
    page.get_by_role("link", name="words.py").click()
    page.get_by_label("words.py").fill("WORD = 'new'\n")
    press(page, "Deploy", "Version 2 is created")
    until(lambda: cluster.invoke("compiled") == (200, "new"), tolerate=())


def test_a_colleague_edits_one_file_and_all_else_stays(cluster, stranger):
    def files():
        package = cluster.http("GET", f"/v1/packages/{spec_of(cluster, 'shared')['package']}/content").content
        with tarfile.open(fileobj=io.BytesIO(package)) as archive:
            return {entry.name: (entry.mode, archive.extractfile(entry).read()) for entry in archive}

    layer = cluster.upload({"library": "from the layer"})
    package = cluster.upload({".muster/dependencies": layer, "run": "#!/bin/sh\necho old\n", "data/ü" + "x" * 120: "\0"})
    cluster.deploy("shared", "", command=["./run"], package=package, annotations={"a": "b"}, retry={"attempts": 2})
    before, spec, key = files(), spec_of(cluster, "shared"), cluster.account("colleague")["key"]
    cluster.api("PUT", "/v1/accounts/colleague/grants/shared", {"actions": ["invoke"]})
    assert cluster.http("GET", f"/v1/packages/{package}/content", key=key).status_code == 404
    sign_in(stranger, key, "/ui/functions/shared")
    expect(stranger.get_by_role("link", name="Code", exact=True)).to_have_count(0)
    assert stranger.goto(dashboard("/ui/functions/shared/code")).status == 403

    cluster.api("PUT", "/v1/accounts/colleague/grants/shared", {"actions": ["manage"]})
    stranger.reload()
    stranger.locator("textarea").fill("#!/bin/sh\ncat library\n")
    press(stranger, "Deploy", "Version 2 is created")
    assert files() == {**before, "run": (0o755, b"#!/bin/sh\ncat library\n")}
    assert {**spec_of(cluster, "shared"), "package": package} == spec
    until(lambda: cluster.invoke("shared") == (200, "from the layer"), tolerate=())


def test_settings_keep_other_fields_and_never_replace_a_newer_version(cluster, page):
    schedule = {"name": "yearly", "cron": "@yearly", "body": {"a": [1]}}
    fields = {"env": {"PEM": "\na\r\nb\n", "GONE": "1"}, "schedules": [schedule], "cors": {"origins": ["*"]}, "startup_probe": False}
    before = cluster.deploy("tuned", "true", scaling={"step": 3, "target_utilization": 0.35}, **fields)["spec"]
    page.goto(dashboard("/ui/functions/tuned/settings"))
    press(page, "Save and deploy", "Nothing has changed")
    page.get_by_label("Memory (MiB)").fill("1")
    page.get_by_label("Variable 1").fill("")
    page.get_by_label("Variable 3").fill("NEW")
    page.get_by_label("Value 3").fill("a=b")
    page.get_by_role("button", name="Save and deploy").click()
    expect(page.get_by_role("alert")).to_contain_text("memory_mb")
    page.get_by_label("Memory (MiB)").fill("48")
    press(page, "Save and deploy", "Version 2 is created")
    assert spec_of(cluster, "tuned") == {**before, "memory_mb": 48, "env": {"PEM": "\na\r\nb\n", "NEW": "a=b"}}

    page.get_by_label("Memory (MiB)").fill("64")
    other = cluster.deploy("tuned", "echo from a pipeline")["spec"]
    page.get_by_role("button", name="Save and deploy").click()
    expect(page.get_by_role("alert")).to_contain_text("version 3 now")
    expect(page.get_by_label("Memory (MiB)")).to_have_value("64")
    assert spec_of(cluster, "tuned") == other


def test_a_spec_that_drops_a_restriction_is_deployed_only_after_a_question(cluster, page):
    spec = cluster.deploy("narrow", "echo open", allowed_paths=["/shop"])["spec"]
    del spec["allowed_paths"]
    page.goto(dashboard("/ui/functions/narrow/settings"))
    page.get_by_text("All settings as JSON").click()
    page.locator("textarea[name=spec]").fill(json.dumps(spec))
    page.once("dialog", lambda question: question.dismiss())
    page.get_by_role("button", name="Deploy this spec").click()
    expect(page.get_by_role("alert")).to_contain_text("callers could request every path")
    assert spec_of(cluster, "narrow")["allowed_paths"] == ["/shop"]

    page.once("dialog", lambda question: question.accept())
    press(page, "Deploy this spec", "Version 2 is created")
    assert "allowed_paths" not in spec_of(cluster, "narrow")


def test_aliases_routes_and_secrets(cluster, page):
    page.get_by_role("link", name="Secrets").click()
    page.get_by_label("Name").fill("word")
    page.get_by_label("Value").fill("two\nlines")
    press(page, "Set secret", "is set")
    assert "two" not in page.content()
    cluster.deploy("routed", 'cat "$MUSTER_SECRETS_DIR/word"', secrets=["word"])
    cluster.deploy("routed", "echo second")

    page.goto(dashboard("/ui/functions/routed/routing"))
    page.get_by_label("Alias", exact=True).fill("stable")
    page.get_by_label("Version 1").first.select_option("1")
    press(page, "Save alias", "is saved")
    page.get_by_label("Host").fill("shop.test")
    page.get_by_label("Goes to").select_option("stable")
    press(page, "Add route", "Version 3 is created")
    response = cluster.http("GET", "/", headers={"Host": "shop.test"})
    assert (response.status_code, response.content) == (200, b"two\nlines")

    page.get_by_text("Change stable").click()
    change = page.locator("details", has_text="Change stable")
    change.get_by_label("Weight 2").fill("25")
    press(page, "Save alias", "is saved")
    assert cluster.api("GET", "/v1/functions/routed/aliases/stable")["weights"] == {"1": 100, "3": 25}
    page.on("dialog", lambda question: question.accept())
    press(page, "Remove", "Version 4 is created")
    press(page, "Delete", "is deleted")
    assert spec_of(cluster, "routed")["routes"] == cluster.api("GET", "/v1/functions/routed/aliases") == []
