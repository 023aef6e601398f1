"""Usage events as OpenMeter takes them, and statements as `focus-validator` reads them."""

import base64
import csv
import json
import re
import sqlite3
import sys
from pathlib import Path

import pytest
from offline import offline
from strict_receiver import strict_receiver
from support import ROOT, Cluster, lacks, run, until

EVERY_KIND_OF_LINE = ROOT / "node/admin/src/statements"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with offline(), Cluster(tmp_path_factory.mktemp("billing"), "callbacks.allow_private = true", nodes=1) as started:
        yield started


def test_openmeter_accepts_usage_with_a_token_from_a_secret(node):
    events, wanted = [], ["Bearer om_first"]

    def openmeter(path, headers, body):
        if headers.get_all("Authorization") != wanted:
            return 401, b""
        # Its endpoint compares the whole header.
        if (path, headers.get_all("Content-Type")) != ("/api/v1/events", ["application/cloudevents-batch+json"]):
            return 400, b""
        events.extend(json.loads(body))
        return 204, b""

    def is_delivered(function):
        node.script(function, "echo")
        node.http("GET", f"/function/{function}")
        return until(lambda: [event for event in events if event["data"]["function"] == function])

    with strict_receiver(openmeter) as url:
        url += "/api/v1/events"
        node.cli("secret", "set", "openmeter", input="Bearer om_first\n")
        node.cli("secret", "set", "two-lines", input="om_a\nom_b")
        shown = node.cli("usage", "webhook", url, "--interval", "1s", "--header-secret", "Authorization=openmeter")
        assert "secret `openmeter` of `root`" in shown and "om_first" not in shown
        assert is_delivered("first")[0]["subject"] == "root"
        assert node.http("DELETE", "/v1/secrets/openmeter").status_code == 409

        wanted[0] = "Bearer om_second"
        node.cli("secret", "set", "openmeter", input=wanted[0])
        is_delivered("second")

        with_password = url.replace("//", "//me:p%40ss@")
        for to, headers, why in [
            (url, {"Authorization": "missing"}, "has no secret `missing`"),
            (url, {"Authorization": "Bearer om_first"}, "not its value"),
            (url, {"Authorization": "two-lines"}, "must be one line"),
            (url, {"Content-Type": "openmeter"}, "cannot be set"),
            (url, {"A B": "openmeter"}, "not the name of a header"),
            (with_password, {"Authorization": "openmeter"}, "already set"),
        ]:
            refused = node.http("PUT", "/v1/usage/webhook", {"url": to, "header_secrets": headers})
            assert refused.status_code == 400 and why in refused.text and "om_" not in refused.text

        wanted[0] = "Basic " + base64.b64encode(b"me:p@ss").decode()
        assert "header_secrets" not in node.api("PUT", "/v1/usage/webhook", {"url": with_password, "interval_ms": 1000})
        is_delivered("third")


@pytest.fixture(scope="module")
def accounts(node):
    """Statements without lines, with whole numbers only, with a credit only, and with names that look like other types."""
    node.api("PUT", "/v1/plans/yen", {"model": "instance_time", "currency": "JPY"})
    node.api("PUT", "/v1/plans/dinar", {"model": "per_invocation", "currency": "KWD", "prices": {"million_invocations": "1000000"}})
    keys = {name: node.account(name)["key"] for name in ("empty", "whole", "credit", "1234", "null")}
    for name, plan in [("whole", "yen"), ("1234", "dinar"), ("null", "dinar")]:
        node.api("PUT", f"/v1/accounts/{name}/plan", {"plan": plan})
    node.api("POST", "/v1/statements/whole/corrections", {"amount": "500", "reason": "setup"})
    node.api("POST", "/v1/statements/credit/corrections", {"amount": "-12", "reason": 'an outage, "sorry"'})
    node.script("42", "echo")
    node.api("PUT", "/v1/accounts/1234/grants/42", {"actions": ["invoke"]})
    assert node.http("GET", "/function/42", key=keys["1234"]).ok
    until(lambda: node.api("GET", "/v1/statements/1234")["lines"])
    assert node.api("GET", "/v1/statements/empty")["lines"] == []
    return ["root", *keys]


def files(node, accounts, folder, columns):
    for account in accounts:
        (folder / f"{account}.csv").write_text(node.cli("statement", account, "--csv", columns))
    return sorted(folder.glob("*.csv"))


def validator(version):
    """Its directory, and the one in which it finds its currencies."""
    home = Path(sys.prefix) / f"focus-{version}"
    if not (home / "bin/focus-validator").exists():
        lacks("focus-validator", "`run.sh` installs it")
    return home, next(home.glob("lib/*/site-packages"))


def test_focus_follows_the_naming_rules(node, accounts, tmp_path):
    for file in [*files(node, accounts, tmp_path, "focus"), EVERY_KIND_OF_LINE / "focus.csv"]:
        rows = list(csv.DictReader(file.read_text().splitlines()))
        names = list(rows[0])
        # SQLite ignores the case of names.
        sqlite3.connect(":memory:").execute(f"CREATE TABLE costs ({', '.join(names)})")
        assert all(re.fullmatch("([A-Z][a-z]+)+", name) for name in names[:43])
        assert all(name.startswith("x_") for name in names[43:])
        assert all(re.fullmatch("[A-Z][a-z]+s|GiB-(Seconds|Months)", row["PricingUnit"]) for row in rows)


def test_focus_validator_1_accepts_each_statement(node, accounts, tmp_path):
    home, packages = validator(1)
    (tmp_path / "every-kind.csv").write_text((EVERY_KIND_OF_LINE / "focus.csv").read_text().replace(",x_", ","))
    found = files(node, accounts, tmp_path, "focus-preview")
    # One process, because importing takes seconds.
    script = """if True:
        import sys
        from focus_validator.validator import Validator
        for file in sys.argv[1:]:
            print(file)
            Validator(file, None, "console", rules_version="1.0").validate()"""
    report = run(home / "bin/python", "-c", script, *found, cwd=packages)
    assert report.count("Validation succeeded.") == len(found), report


@pytest.mark.slow
def test_focus_validator_2_accepts_each_statement(node, accounts, tmp_path):
    home, packages = validator(2)
    for file in [*files(node, accounts, tmp_path, "focus-1.2"), EVERY_KIND_OF_LINE / "focus-1.2.csv"]:
        report = run(home / "bin/focus-validator", "--block-download", "--data-file", file, cwd=packages)
        # It also lists the unmet one of two alternatives: InvoiceId is null, or it is not.
        assert re.findall(r"(\S+): FAIL", report) == ["InvoiceId-C-005-C"], file
        assert "InvoiceId-C-003-C: PASS" in report
