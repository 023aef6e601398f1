#!/usr/bin/env python3
"""Uses the dashboard like a person, in headless Chromium, and like the page of a hostile function.

Needs a running cluster with the process engine, Chromium, and the Python package `playwright`. Reads MUSTER_URL and MUSTER_KEY, which
`source …/env` of a local cluster sets.
"""

import json
import os
import pathlib
import subprocess
import sys
import tempfile

from playwright.sync_api import expect, sync_playwright

URL = os.environ["MUSTER_URL"].split(",")[0]
# Browsers are sent here. Functions do not answer at this host name.
DASHBOARD = "http://dashboard.localhost:" + URL.rsplit(":", 1)[1]
KEY = os.environ["MUSTER_KEY"]
MUSTER = os.environ.get("MUSTER_BIN_DIR", "target/debug") + "/muster"
CHROMIUM = os.environ.get("CHROMIUM", "/usr/bin/chromium")

# Answers with a page that has the same host name as the dashboard, and with the headers that would help it.
HOSTILE = """
import http.server, os
class Page(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        kind = "text/javascript" if self.path.startswith("/worker.js") else "text/html"
        body = b"self.addEventListener('fetch', () => {})" if kind == "text/javascript" else b"<title>hostile</title><main></main>"
        for name, value in {
            "Content-Type": kind,
            "Content-Length": str(len(body)),
            "Cross-Origin-Opener-Policy": "same-origin",
            "Service-Worker-Allowed": "/",
        }.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)
    do_POST = do_GET
http.server.HTTPServer(("0.0.0.0", int(os.environ["PORT"])), Page).serve_forever()
"""

# Whether the page can use another page. Each is also tried on a page of its own function, where it must work.
ATTACKS = {
    "fetch": "path => fetch(path, {credentials: 'include'}).then(answer => answer.ok, () => false)",
    "form": """path => fetch(path, {
        method: 'POST', credentials: 'include', body: new URLSearchParams({action: 'drain'})
    }).then(answer => answer.ok, () => false)""",
    "frame": """path => new Promise(done => {
        const frame = document.createElement('iframe');
        frame.onload = () => {
            try { done(Boolean(frame.contentDocument.querySelector('main'))) } catch { done(false) }
        };
        frame.src = path;
        document.body.append(frame);
    })""",
    # Waits until the new window shows the page, or until the browser has separated the two windows.
    "opener": """path => new Promise((done, fail) => {
        const opened = open(path);
        setInterval(() => {
            try {
                if (opened.closed) done(false);
                else if (opened.document.querySelector('main')) done(true);
            } catch { done(false) }
        }, 50);
        setTimeout(() => fail(new Error(`${path} was not loaded`)), 30000);
    })""",
}
WORKER = "path => navigator.serviceWorker.register(path, {scope: '/function/'}).then(() => true, () => false)"


def muster(*words, stdin=None):
    return subprocess.run([MUSTER, *words], check=True, capture_output=True, text=True, input=stdin).stdout


def deploy(name, text, **fields):
    program = pathlib.Path(tempfile.mkdtemp()) / "program.py"
    program.write_text(text)
    spec = {"name": name, "command": [sys.executable, str(program)], **fields}
    muster("deploy", "--wait", "-", stdin="\n".join(f"{key} = {json.dumps(value)}" for key, value in spec.items()))


def sign_in(page):
    page.goto(URL + "/ui/")
    page.get_by_label("API key").fill(KEY)
    page.get_by_role("button", name="Sign in").click()
    expect(page.get_by_role("heading", name="Functions")).to_be_visible()


def person(page):
    sign_in(page)
    page.get_by_role("link", name="visited").click()
    expect(page.get_by_role("heading", name="Why is it slow?")).to_be_visible()
    page.get_by_label("Body").fill("hello")
    page.get_by_role("button", name="Send").click()
    # The page changes by itself when the call has ended.
    expect(page.get_by_text("succeeded")).to_be_visible(timeout=30_000)
    page.goto(DASHBOARD + "/ui/functions/visited")
    page.get_by_role("button", name="Roll back to 1").click()
    expect(page.get_by_role("rowheader", name="3", exact=True)).to_be_visible()
    expect(page.get_by_text("restores version 1")).to_be_visible()
    page.get_by_role("link", name="Nodes").click()
    page.once("dialog", lambda question: question.accept())
    page.get_by_role("button", name="Drain", exact=True).last.click()
    page.get_by_role("button", name="Undrain").click()
    expect(page.get_by_role("button", name="Undrain")).to_have_count(0)
    for name in ["Async invocations", "Usage", "Accounts"]:
        page.get_by_role("link", name=name, exact=True).click()
        expect(page.get_by_role("heading", level=1)).to_contain_text(name)


def hostile(page):
    page.goto(URL + "/function/hostile/")
    assert page.title() == "hostile"
    for name, attack in ATTACKS.items():
        assert page.evaluate(attack, "/function/hostile/own"), f"the check `{name}` proves nothing"
        for host in [URL, DASHBOARD]:
            path = host + ("/ui/nodes/1" if name == "form" else "/ui/")
            assert not page.evaluate(attack, path), f"the page of a function can use {path}: {name}"
    # A worker for the pages of all functions.
    for path in ["/function/hostile/worker.js", "/function/hostile?worker.js"]:
        assert not page.evaluate(WORKER, path), f"a function can answer for others: {path}"
    answer = page.goto(DASHBOARD + "/function/hostile/")
    assert answer.status == 404, "functions answer at the host name of the dashboard"


def main():
    deploy("visited", HOSTILE)
    deploy("visited", HOSTILE + "# changed\n")
    deploy("hostile", HOSTILE, public=True)
    with sync_playwright() as playwright:
        loopback_only = "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost, EXCLUDE *.localhost"
        browser = playwright.chromium.launch(executable_path=CHROMIUM, args=["--no-sandbox", "--disable-popup-blocking", loopback_only])
        context = browser.new_context()
        page = context.new_page()
        problems = []
        page.on("pageerror", lambda error: problems.append(str(error)))
        person(page)
        hostile(context.new_page())
        page.get_by_role("button", name="Sign out").click()
        page.goto(DASHBOARD + "/ui/accounts")
        expect(page.get_by_label("API key")).to_be_visible()
        assert not problems, problems
        browser.close()
    for name in ["visited", "hostile"]:
        muster("delete", name, "--yes", "--force")
    print("the dashboard works, and the page of a function gets nothing from it")


if __name__ == "__main__":
    main()
