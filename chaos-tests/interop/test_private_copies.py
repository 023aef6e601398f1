"""Runs the guide about private copies with the real JupyterLab, and then a kernel of each member over a WebSocket."""

import csv
import json
import os
import re
import subprocess
from contextlib import closing

import pytest
import websocket
from kit.wait import DEADLINE_S
from offline import offline
from support import BIN, ROOT, Cluster, lacks, until

pytestmark = pytest.mark.slow

# A browser gets this cookie from JupyterLab, and repeats its value in a header.
XSRF = {"Cookie": "_xsrf=any", "X-XSRFToken": "any"}


def execute(cluster, key, code):
    """Starts a kernel as a browser does, at the app's own host name. Returns what the code prints."""
    host = f"lab.localhost:{cluster.base + 1}"
    kernel = cluster.api("POST", "/api/kernels", {}, key=key, headers=XSRF | {"Host": host})["id"]
    url = f"{cluster.url().replace('http', 'ws')}/api/kernels/{kernel}/channels"
    options = {"host": host, "origin": f"http://{host}", "header": {"Authorization": f"Bearer {key}"}, "timeout": DEADLINE_S}
    with closing(websocket.create_connection(url, **options)) as channels:
        header = {"msg_id": "1", "msg_type": "execute_request", "session": "test", "version": "5.3"}
        channels.send(json.dumps({"header": header, "parent_header": {}, "metadata": {}, "content": {"code": code, "silent": False}}))
        while (message := json.loads(channels.recv()))["msg_type"] != "stream":
            assert message["msg_type"] != "error", message
        return message["content"]["text"].strip()


def test_each_member_has_a_jupyterlab_and_a_line_on_the_statement(tmp_path):
    guide = (ROOT / "docs/guides/private-copies.md").read_text()
    script = "".join(re.findall(r"^```sh\n(.*?)^```$", guide, re.MULTILINE | re.DOTALL))
    with offline(), Cluster(tmp_path, empty=True) as cluster:
        if cluster.engine != "sandbox":
            lacks("sandbox", "only a sandbox has a volume at an absolute path")
        env = {"MUSTER_KEY": cluster.key, "MUSTER_URL": cluster.url(), "PATH": f"{BIN}:{os.environ['PATH']}"}
        done = subprocess.run(["sh", "-ec", script], cwd=tmp_path, env=os.environ | env, stdout=subprocess.PIPE, text=True, check=False)
        print(done.stdout)
        assert done.returncode == 0
        assert "draft.txt\nnot for bob\n" in done.stdout

        code = "import os; print(os.environ['MUSTER_TENANT'], os.path.exists('/home/lab/draft.txt'))"
        printed = [execute(cluster, (tmp_path / f"{name}.key").read_text().strip(), code) for name in ("ada", "bob")]
        assert printed == ["ada True", "bob False"]

        key = (tmp_path / "ada.key").read_text().strip()
        page = cluster.http("GET", "/lab", key=key, headers={"Host": f"lab.localhost:{cluster.base + 1}"})
        assert "jupyter-config-data" in page.text

        as_ada = {"key": key, "headers": XSRF | {"Host": f"lab.localhost:{cluster.base + 1}"}}
        large = {"type": "file", "format": "text", "content": "x" * 8_000_000}
        assert cluster.api("PUT", "/api/contents/large.txt", large, **as_ada)["size"] == 8_000_000
        cluster.api("DELETE", "/api/contents/large.txt", **as_ada)
        code = "import pathlib; print([file.name for file in pathlib.Path.home().rglob('*.txt')])"
        assert execute(cluster, key, code) == "['draft.txt']", "a deleted file takes no space in a trash"

        def charged():
            lines = csv.DictReader(cluster.cli("statement", "research", "--csv").splitlines())
            return {line.get("tenant") for line in lines if line["item"] == "instance_time"}

        until(lambda: charged() >= {"ada", "bob"}, "each member has a line")
