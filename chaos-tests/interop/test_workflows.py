"""Runs the guide about workflows with the real DBOS and PostgreSQL, and kills the node of the app in the middle of a workflow."""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest
from offline import offline
from support import BIN, ROOT, Cluster, lacks, tool, until

pytestmark = pytest.mark.slow

IMAGE = 'image = "postgres:17"'
# What that image does, with Debian's package, because tests pull no images.
SERVER = """
export PATH="$(echo /usr/lib/postgresql/*/bin | tr ' ' :):$PATH" PGDATA=/var/lib/postgresql/data/cluster
if [ ! -d "$PGDATA" ]; then
    printf %s "$POSTGRES_PASSWORD" | initdb --username postgres --auth scram-sha-256 --pwfile /dev/stdin
    echo 'host all all all scram-sha-256' >>"$PGDATA/pg_hba.conf"
fi
exec postgres -c listen_addresses='*' -c unix_socket_directories=
"""


def test_a_workflow_resumes_after_its_node_is_killed(tmp_path):
    tool("pg_ctlcluster")
    example = Path("runtime/examples/dbos")
    shutil.copytree(ROOT / example, tmp_path / example, ignore=shutil.ignore_patterns(".muster"))
    file = tmp_path / example / "function.toml"
    assert IMAGE in file.read_text()
    file.write_text(file.read_text().replace(IMAGE, f"command = {json.dumps(['sh', '-ec', SERVER])}"))
    start, finish = re.findall(r"^```sh\n(.*?)^```$", (ROOT / "docs/guides/workflows.md").read_text(), re.MULTILINE | re.DOTALL)

    with offline(), Cluster(tmp_path, empty=True) as cluster:
        if cluster.engine != "sandbox":
            lacks("sandbox", "only a sandbox resolves the name of an accessory")
        env = {"MUSTER_KEY": cluster.key, "MUSTER_URL": ",".join(map(cluster.url, [1, 2, 3])), "PATH": f"{BIN}:{os.environ['PATH']}"}

        def paste(script):
            return subprocess.run(["sh", "-ec", script], cwd=tmp_path, env=os.environ | env, stdout=subprocess.PIPE, text=True, check=True)

        def instances(function, node=1):
            return cluster.api("GET", f"/v1/instances?function={function}", node=node)

        paste(start)
        [first], [database] = instances("orders"), instances("orders-db")
        cluster.dev("kill", first["node"])
        until(lambda: any(it["id"] != first["id"] for it in instances("orders", first["node"] % 3 + 1)), "the app is replaced")
        if database["node"] == first["node"]:
            cluster.dev("restart", first["node"])
        charged, shipped = json.loads(paste(finish).stdout)

    assert charged == f"charged by {first['id']}"
    assert shipped.startswith("shipped by ")
    assert first["id"] not in shipped or database["node"] == first["node"]
