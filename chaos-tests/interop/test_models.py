"""Runs the guide about models, with the real weights and the real `openai` client. `run.sh -m models` downloads what it needs."""

import csv
import os
import re
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest
from support import BIN, ROOT, Cluster

pytestmark = [pytest.mark.slow, pytest.mark.models]


def test_the_guide_ends_with_statements_that_have_the_tokens_received(tmp_path, request):
    request.addfinalizer(lambda: shutil.rmtree(tmp_path))
    downloads, example = Path(sys.prefix, "models"), Path("runtime/examples/models")
    shutil.copytree(ROOT / example, tmp_path / example, ignore=shutil.ignore_patterns(".muster", "weights"))
    shutil.copytree(downloads / "weights", tmp_path / example / "weights")
    script = "".join(re.findall(r"^```sh\n(.*?)^```$", (ROOT / "docs/guides/models.md").read_text(), re.MULTILINE | re.DOTALL))
    with Cluster(tmp_path, empty=True) as cluster:
        env = {
            "MUSTER_KEY": cluster.key,
            "MUSTER_LOCAL_DIR": str(tmp_path / "state"),
            "MUSTER_URL": ",".join(map(cluster.url, [1, 2, 3])),
            "PATH": f"{BIN}:{Path(sys.executable).parent}:{os.environ['PATH']}",
            "PIP_FIND_LINKS": str(downloads / "wheels"),
        }
        done = subprocess.run(["sh", "-ec", script], cwd=tmp_path, env=os.environ | env, stdout=subprocess.PIPE, text=True, timeout=3600, check=False)
    assert done.returncode == 0 and "Paris" in done.stdout, done.stdout

    received, billed = Counter(), Counter()
    for customer, prompt, completion in re.findall(r"^(\w+) sent (\d+) tokens, and received (\d+)$", done.stdout, re.MULTILINE):
        received.update({(customer, "prompt_tokens"): int(prompt), (customer, "completion_tokens"): int(completion)})
    for row in csv.reader(line for line in done.stdout.splitlines() if ",units,models," in line):
        quantity, unit = row[row.index("units") + 2 :][:2]
        billed[row[0], unit] += int(quantity)
    assert len(received) == 4 and billed == received, done.stdout
