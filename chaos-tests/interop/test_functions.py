"""Functions from other platforms, sandboxes in a whole cluster, and limits on background calls."""

import os
import shutil
import tempfile
from pathlib import Path

import pytest

from support import BIN, Cluster, free_port, lacks, run, until


@pytest.fixture
def spec(tmp_path):
    """Writes the code of a function, and returns the template of its function.toml."""
    (tmp_path / "requirements.txt").write_text("functions-framework==3.10.2\n")
    (tmp_path / "main.py").write_text(
        "import functions_framework, os\n"
        "def web(request): return os.environ['K_SERVICE'] + request.path\n"
        "@functions_framework.cloud_event\n"
        "def event(event): print('got', event['type'], event.data, flush=True)\n")
    return 'name = "%s"\ncommand = ["python3", "-m", "functions_framework"]\nmemory_mb = 256\nenv.FUNCTION_TARGET = "%s"\n'


def test_functions_framework_as_a_package(cluster, tmp_path, spec):
    (tmp_path / "function.toml").write_text(spec % ("ff", "event") + 'events = [{ type = "order" }]')
    cluster.cli("up", tmp_path)
    cluster.api("POST", "/events", {"n": 1}, headers={"ce-specversion": "1.0", "ce-id": "1", "ce-source": "/shop", "ce-type": "order"})
    until(lambda: "got order {'n': 1}" in cluster.cli("logs", "ff"))


def test_functions_framework_as_an_image(cluster, tmp_path, spec):
    if cluster.engine != "sandbox":
        lacks("sandbox", "this host allows none")
    (tmp_path / "function.toml").write_text(spec % ("ffi", "web"))
    cluster.cli(*cluster.cli("build", tmp_path).split()[1:])
    until(lambda: cluster.http("GET", "/function/ffi/path").text == "ffi/path")


def test_a_sandbox_outlives_its_node_but_not_its_cluster(tmp_path):
    with Cluster(tmp_path, nodes=1) as cluster:
        if cluster.engine != "sandbox":
            lacks("sandbox", "this host allows none")
        cluster.script("count", f"echo >>/tmp/calls; wc -l </tmp/calls # {tmp_path}", scaling={"max": 1})
        assert cluster.api("GET", "/function/count") == 1
        cluster.dev("kill", 1), cluster.dev("up")
        assert cluster.api("GET", "/function/count") == 2
        cluster.dev("kill", 1)
    assert str(tmp_path) not in run("ps", "-eww", "-o", "args")


def test_sandboxes_without_root_say_what_they_lack():
    if os.geteuid() != 0 or os.system("setpriv --reuid 65534 unshare --user --map-root-user --mount true"):
        lacks("userns", "this takes root, and user namespaces for others")
    with tempfile.TemporaryDirectory() as name:
        folder, base = Path(name), free_port([1, 1001])
        for program in ("muster", "muster-node", "muster-adapter"):
            shutil.copy(BIN / program, folder)
        os.chown(folder, 65534, 65534)
        env = {"HOME": name, "PATH": f"{name}:/usr/bin:/bin", "MUSTER_LOCAL_DIR": f"{name}/state", "MUSTER_BIN_DIR": name}
        shell = lambda script: run("bash", "-ec", script, env=env, cwd=folder, user=65534, group=65534, extra_groups=[])
        try:
            shell(f"muster dev up --nodes 1 --engine sandbox --port-base {base}")
            until(lambda: "share the host's network" in shell(". state/env; muster nodes 2>&1"))
            shell(f"muster new f --lang shell; printf '#!/bin/sh\\ntest -e {name}/state || echo hidden' >f/handler.sh")
            for deploy in ("muster up f", "$(muster build f)"):
                assert shell(f". state/env; {deploy} >&2; muster invoke f") == "hidden\n"
        finally:
            shell("muster dev wipe")


def test_background_calls_have_their_own_concurrency_and_age(cluster):
    send = lambda name: cluster.http("POST", f"/async-function/{name}").headers["Location"]
    cluster.script("narrow", "test -n \"$(cat)\" || sleep 30", concurrency=4, background={"concurrency": 1})
    calls = [send("narrow") for _ in range(3)]
    assert cluster.http("POST", "/function/narrow", data="now", headers={"Idempotency-Key": "k"}).ok
    assert [cluster.api("GET", call)["state"] for call in calls] == ["running", "queued", "queued"]
    cluster.cli("cancel", "narrow", "--yes")
    cluster.script("aging", "false", background={"max_age_ms": 100_000}, retry={"min_wait_ms": 200_000})
    call = send("aging")
    until(lambda: cluster.api("GET", call)["state"] == "dead")


def test_usage_counts_answers_with_an_error(cluster):
    cluster.script("moody", "grep -q please")
    assert [cluster.http("POST", "/function/moody", word).ok for word in ("please", "now")] == [True, False]
    counts = lambda: [(row["invocations"], row["errors"], row["failures"]) for row in cluster.api("GET", "/v1/usage?function=moody&by=total")]
    until(lambda: counts() == [(2, 1, 0)])
