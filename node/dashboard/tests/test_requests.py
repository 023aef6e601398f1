"""From a failure percentage to the requests, and to their log lines."""

from kit.cluster import Cluster
from local_cluster import dashboard, sign_in
from playwright.sync_api import Page, expect

# Its lines have no invocation id.
SERVER = """
import http.server, os, time
class Shop(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        word = self.rfile.read(int(self.headers["Content-Length"])).decode()
        print("got", word, flush=True)
        time.sleep(1.1 if word == "slow" else 0.3)
        self.send_response(500 if word == "bad" else 200)
        self.send_header("Content-Length", "0")
        self.end_headers()
http.server.ThreadingHTTPServer((os.environ.get("MUSTER_BIND_ADDRESS", "127.0.0.1"), int(os.environ["PORT"])), Shop).serve_forever()
"""


def test_the_failure_percentage_leads_to_the_lines_of_a_request(cluster: Cluster, page: Page) -> None:
    cluster.deploy("till", "", command=["python3", "-c", SERVER], protocol="http", scaling={"max": 1})
    assert cluster.invoke("till/report", "slow")[0] == 200
    assert cluster.invoke("till/pay?card=private", "bad", node=2)[0] == 500
    page.get_by_label("Search").fill("till")
    expect(page.locator("#functions tbody th")).to_have_text(["till"])
    page.locator("#functions").get_by_role("link", name="50.0 %").click()
    requests, lines = page.locator("#requests td[data-label=Request]"), page.locator("#log .stdout .text")
    expect(requests).to_have_text(["POST /pay"])
    expect(page.locator("#requests td[data-label=Status]")).to_contain_text("500")
    instance = page.locator("#requests td[data-label=Instance]").inner_text()
    page.get_by_role("link", name="Its lines").click()
    expect(lines).to_have_text(["got bad"])

    page.get_by_role("link", name="Monitor").click()
    page.locator("#traffic").get_by_role("link", name="50.0 %").click()
    page.get_by_role("link", name="Around it").click()
    expect(page.get_by_label("Instance")).to_have_value(instance)
    expect(lines.last).to_have_text("got bad")

    page.get_by_role("link", name="Requests", exact=True).click()
    expect(requests).to_have_text(["POST /pay", "POST /report"])
    page.get_by_role("link", name="Slow", exact=True).click()
    page.wait_for_url("**/requests*only=slow")
    expect(requests.last).to_have_text("POST /report")


def test_requests_need_the_permission_of_logs(cluster: Cluster, stranger: Page) -> None:
    cluster.deploy("guarded", "true")
    key = cluster.account("onlooker")["key"]
    cluster.api("PUT", "/v1/accounts/onlooker/grants/guarded", {"actions": ["invoke"]})
    sign_in(stranger, key)
    for path, status in [("requests", 403), ("rollout", 403), ("requests?only=odd", 400)]:
        response = stranger.goto(dashboard(f"/ui/functions/guarded/{path}"))
        assert response and response.status == status, path


def test_the_overview_links_no_requests_for_an_auditor(cluster: Cluster, stranger: Page) -> None:
    cluster.deploy("audited", "exit 1")
    assert cluster.invoke("audited")[0] == 500
    sign_in(stranger, cluster.account("inspector", "auditor")["key"])
    stranger.get_by_label("Search").fill("audited")
    expect(stranger.locator("#functions tbody th")).to_have_text(["audited"])
    expect(stranger.locator("#functions td.number .bad")).to_contain_text("100")
    expect(stranger.locator("#functions a[href*='/requests']")).to_have_count(0)
    response = stranger.goto(dashboard("/ui/functions/audited/requests"))
    assert response and response.status == 403


def test_the_log_filters_by_level_and_time(cluster: Cluster, page: Page) -> None:
    trace = ["Traceback (most recent call last):", '  File "a.py"', "KeyError: 1"]
    cluster.deploy("leveled", "cat >&2")
    assert cluster.invoke("leveled", "\n".join(["WARNING:root:slow", *trace, "INFO: fine\n"]))[0] == 200
    page.goto(dashboard("/ui/functions/leveled/logs?since=1h"))
    lines = page.locator("#log .stderr .text")
    expect(lines).to_have_count(5)
    expect(page.get_by_text("Times are UTC.")).to_be_visible()
    page.get_by_label("Level").select_option("error")
    expect(lines).to_have_text(trace)
    page.reload()
    expect(lines).to_have_text(trace)
    page.get_by_label("Until").fill("soon")
    expect(page.locator("#log-status")).to_contain_text("`soon` is not")
    page.get_by_label("Until").fill("30m")
    expect(page.locator("#log")).to_have_attribute("data-empty", "No line matches.")
    expect(lines).to_have_count(0)
