#!/usr/bin/env python3
"""Compares how Muster and Docker Compose read each Compose project below a directory.

    compare_compose.py DIR [--model PROGRAM] [--compose PROGRAM]

The model is the example `compose_model` of muster-project. Projects that Compose itself refuses are only counted.
"""

import argparse
import json
import os
import subprocess
import sys
from collections import Counter
from pathlib import Path
from typing import Any

NAMES = {"compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"}
# Both get the same variables, and none of the caller's.
ENV = {"HOME": "/nonexistent", "PATH": os.environ["PATH"]}
Json = dict[str, Any]


def essentials(service: Json) -> Json:
    """The keys that Muster reads, without the defaults that only Compose writes."""
    build = service.get("build") or {}
    needs = {name: entry.get("condition") for name, entry in (service.get("depends_on") or {}).items()}
    implied = [*(link.split(":")[0] for link in service.get("links") or []), *(service.get("volumes_from") or [])]
    implied.append(str(service.get("network_mode")).removeprefix("service:"))
    mounts = service.get("volumes") or []
    return {
        **{key: service.get(key) for key in ("image", "command", "entrypoint", "working_dir", "container_name")},
        "environment": {name: value for name, value in (service.get("environment") or {}).items() if value is not None},
        "build": build and [build["context"], build.get("dockerfile", "Dockerfile"), build.get("target")],
        "args": {name: value for name, value in (build.get("args") or {}).items() if value is not None},
        "ports": sorted({(port["target"], port.get("protocol", "tcp")) for port in service.get("ports") or []}),
        "expose": sorted(service.get("expose") or []),
        "volumes": {it["target"]: [it.get("type"), it.get("source"), it.get("read_only", False)] for it in mounts},
        "secrets": sorted(secret["source"] for secret in service.get("secrets") or []),
        "depends_on": {name: condition for name, condition in needs.items() if name not in implied},
        "healthcheck": (service.get("healthcheck") or {}).get("test"),
    }


def differences(project: Path, model: str, compose: str) -> list[str] | None:
    """None if Compose refuses the project."""
    options: Json = {"cwd": project, "env": ENV, "capture_output": True, "text": True, "timeout": 60}
    theirs = subprocess.run([compose, "config", "--format", "json", "--no-consistency"], check=False, **options)
    if theirs.returncode:
        return None
    ours = subprocess.run([model, project], check=False, **options)
    if ours.returncode:
        return [ours.stderr.strip()]
    # Compose escapes its output, so that it can be read again.
    expected = json.loads(theirs.stdout.replace("$$", "$")).get("services", {})
    found = json.loads(ours.stdout)
    if found.keys() != expected.keys():
        return [f"services: {sorted(found)} instead of {sorted(expected)}"]
    return [
        f"{name}.{key}: {value!r} instead of {wanted!r}"
        for name in found
        for (key, value), wanted in zip(essentials(found[name]).items(), essentials(expected[name]).values(), strict=True)
        if value != wanted
    ]


def compare(top: Path, model: str, compose: str) -> Counter[str]:
    """Prints each difference, and counts the projects that are `equal`, `different` or `refused`."""
    counts: Counter[str] = Counter()
    for project in sorted({path.parent for path in top.resolve().rglob("*.y*ml") if path.name in NAMES}):
        found = differences(project, model, compose)
        counts["refused" if found is None else "different" if found else "equal"] += 1
        for difference in found or []:
            print(f"{project}: {difference}")
    return counts


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("dir", type=Path)
    parser.add_argument("--model", default="target/debug/examples/compose_model", type=os.path.abspath)
    parser.add_argument("--compose", default="docker-compose")
    arguments = parser.parse_args()
    counts = compare(arguments.dir, arguments.model, arguments.compose)
    print(dict(counts))
    return int(counts["different"] > 0 or counts["equal"] == 0)


if __name__ == "__main__":
    sys.exit(main())
