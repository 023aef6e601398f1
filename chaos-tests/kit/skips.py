"""A pytest plugin that hands skipped tests to `.ci/verdict.bash`, and fails a session in which no test has passed."""

import os
import re

import pytest

passed: list[str] = []


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    if report.passed and report.when == "call":
        passed.append(report.nodeid)
    record_skip(report)


def pytest_collectreport(report: pytest.CollectReport) -> None:
    record_skip(report)


def pytest_sessionfinish(session: pytest.Session) -> None:
    if session.exitstatus == pytest.ExitCode.OK and not passed and not session.config.option.collectonly:
        session.exitstatus = pytest.ExitCode.NO_TESTS_COLLECTED


def record_skip(report: pytest.TestReport | pytest.CollectReport) -> None:
    """A reason `needs NAME: TEXT` names the skip. With any other reason, it has the name of the test."""
    if not report.skipped:
        return
    reason = report.longrepr[2].removeprefix("Skipped: ") if isinstance(report.longrepr, tuple) else "expected to fail"
    need = re.match(r"needs (\S+: .*)", reason)
    test = report.nodeid.partition("[")[0].rpartition("::")[2]
    with open(os.environ["MUSTER_SKIPS_FILE"], "a") as skips:
        print(need[1] if need else f"{test}: {' '.join(reason.split())}", file=skips)
