"""Muster reads Compose files as Docker Compose does."""

import json
import subprocess

from compare_compose import compare
from support import ROOT, tool


def test_the_model_is_that_of_compose() -> None:
    compose = tool("docker-compose")
    build = ["cargo", "build", "--locked", "--workspace", "--example", "compose_model", "--message-format=json"]
    messages = [json.loads(line) for line in subprocess.check_output(build, cwd=ROOT, text=True).splitlines()]
    model = next(message["executable"] for message in messages if message.get("executable"))
    assert compare(ROOT / "client/project/src/compose/fixtures", model, compose) == {"equal": 3}
