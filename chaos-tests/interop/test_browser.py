"""The gallery in Chromium, over HTTPS, at the URL that `muster up` prints. MUSTER_SCREENSHOTS names a directory for pictures."""

import base64
import hashlib
import os
import re
import shutil
from pathlib import Path

import pytest
from offline import offline
from playwright.sync_api import expect, sync_playwright
from postgres import postgres_server
from single_node import Node
from support import BIN, ROOT, lacks, run, tool, until

pytestmark = pytest.mark.slow
expect.set_options(timeout=60_000)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    folder = tmp_path_factory.mktemp("browser")
    script = """openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out own.pem -subj /CN=test \
            -addext basicConstraints=CA:FALSE -addext 'subjectAltName=IP:127.0.0.1,DNS:*.apps.localhost'
        openssl pkey -in key.pem -pubout -outform DER -out public.der"""
    run("sh", "-ec", script, cwd=folder)
    if os.geteuid() != 0:
        lacks("sandbox", "services need root")
    with offline():
        node = Node(folder, str(folder / "own.pem"), engine="sandbox", apps_domain="apps.localhost")
        try:
            with node.running('[http.tls]\ncertificate_file = "own.pem"\nkey_file = "key.pem"\n'):
                yield node
        finally:
            run(BIN / "muster-node", "remove-sandboxes", "--config", folder / "node.toml")


@pytest.fixture
def page(node):
    """Trusts only the node's certificate. Any resource that fails to load fails the test."""
    pin = base64.b64encode(hashlib.sha256((node.folder / "public.der").read_bytes()).digest()).decode()
    options = ["--no-sandbox", "--no-proxy-server", "--disable-background-networking", f"--ignore-certificate-errors-spki-list={pin}"]
    failed = []
    with sync_playwright() as playwright:
        page = playwright.chromium.launch(executable_path=os.environ.get("CHROMIUM") or tool("chromium"), args=options).new_page()
        page.set_default_timeout(60_000)
        page.on("response", lambda got: got.status >= 400 and "favicon" not in got.url and failed.append((got.status, got.url)))
        yield page
    assert not failed


def copy(name, folder):
    return shutil.copytree(ROOT / "runtime/examples" / name, folder / name)


def up(node, project, *options):
    return re.search(r"https://[^\s']+", node.cli("up", project, *options))[0]


def sleep(node, project):
    """Deploys the project with a short wait for sleep, and waits until it sleeps."""
    file = project / "function.toml"
    others = re.sub(r"(?m)^scaling\..*\n", "", file.read_text())
    file.write_text(f"scaling = {{ sleep_after_ms = 1000, keep_alive_ms = 600000 }}\n{others}")
    up(node, project)
    until(lambda: "sleeping" in node.cli("instances", project.name))


def picture(page, name):
    if folder := os.environ.get("MUSTER_SCREENSHOTS"):
        page.screenshot(path=Path(folder, f"{name}.png"))


def test_flask_has_its_styles(node, page, tmp_path):
    project = copy("flask", tmp_path)
    url = up(node, project, "--public")
    assert url == f"https://flask.apps.localhost:{node.port}/"
    page.goto(url)
    expect(page.get_by_role("heading", name="Hello")).to_have_css("color", "rgb(0, 128, 128)")
    sleep(node, project)
    assert "muster-wake" in page.reload().headers
    expect(page.get_by_role("heading", name="Hello")).to_have_css("color", "rgb(0, 128, 128)")
    picture(page, "flask")


def test_fastapi_redirects_within_https(node, page, tmp_path):
    url = up(node, copy("fastapi", tmp_path), "--public")
    response = page.goto(url + "openapi.json/")
    assert response.url == url + "openapi.json" and "/files" in response.json()["paths"]


def test_django_with_a_migration_a_login_and_a_worker(node, page, tmp_path):
    def sign_in():
        page.get_by_label("Username").fill("ada")
        page.get_by_label("Password").fill("analytical")
        page.get_by_role("button", name="Log in").click()
        expect(page.get_by_role("button", name="Log out")).to_be_visible()

    def visit(number):
        assert page.goto(url).json()["visits"] == number
        until(lambda: page.goto(url + "admin/visits/visit/") and page.get_by_alt_text("True").count() == number, "the worker has run")
        expect(page.locator("#header")).to_have_css("display", "flex")

    project = copy("django", tmp_path)
    with postgres_server("visits") as port:
        node.cli("service", "set", "db", f"127.0.0.1:{port}")
        node.cli("secret", "set", "django-key", input=os.urandom(32).hex())
        url = up(node, project, "--public", "--env", f"PGPORT={port}")
        create = "DJANGO_SUPERUSER_PASSWORD=analytical python manage.py createsuperuser --noinput --username ada --email ada@example.com"
        node.cli("exec", "django", "--", "sh", "-c", create, input="")
        page.goto(url + "admin/")
        picture(page, "django-login")
        sign_in()
        visit(1)
        picture(page, "django-worker")

        sleep(node, project)
        with page.expect_response("**/logout/") as logout:
            page.get_by_role("button", name="Log out").click()
        assert "muster-wake" in logout.value.headers
        page.get_by_role("link", name="Log in again").click()
        sign_in()
        visit(2)
        picture(page, "django-after-sleep")
        assert "WORKER TIMEOUT" not in node.cli("logs", "django")
