import os

import pytest
from kit.cluster import Cluster
from local_cluster import PORT_BASE, sign_in
from offline import offline
from playwright.sync_api import expect, sync_playwright

expect.set_options(timeout=30_000)
# No proxy can be reached from the cluster's network namespace.
for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
    del os.environ[name]


def pytest_configure(config):
    config.addinivalue_line("markers", "slow: takes about a minute, so only the nightly run has it")


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    folder, small = tmp_path_factory.mktemp("dashboard"), {"cpu_millis": 50, "memory_mb": 32}
    with offline(), Cluster(folder, engine="process", base=PORT_BASE, timers="", empty=True, resources=small) as started:
        yield started


@pytest.fixture(scope="session")
def browser(cluster):
    with sync_playwright() as playwright:
        chromium = os.environ.get("CHROMIUM", "/usr/bin/chromium")
        yield playwright.chromium.launch(executable_path=chromium, args=["--no-sandbox", "--disable-background-networking"])


@pytest.fixture
def stranger(browser):
    """A page that has not signed in. An exception of a script, or a violation of the content policy, fails the test."""
    problems = []
    with browser.new_context() as context:
        context.on("weberror", lambda error: problems.append(str(error.error)))
        context.on("console", lambda message: "Content Security Policy" in message.text and problems.append(message.text))
        yield context.new_page()
    assert not problems


@pytest.fixture
def page(cluster, stranger):
    sign_in(stranger, cluster.key)
    return stranger
