"""Finds the pinned distributions that cannot be imported, and the releases of their dependencies that came after them.

Arguments: the directories of the project and of the distributions, the URL of an index or nothing, and the names of the pinned
distributions. Prints JSON.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from datetime import date, timedelta
from importlib import metadata
from pathlib import Path
from urllib.request import Request, urlopen

IMPORT = "import importlib, site, sys; site.addsitedir(sys.argv[1]); importlib.import_module(sys.argv[2])"
# The version in the name of a wheel or a source distribution.
VERSION = re.compile(r"-(\d+(?:\.\d+)*(?:(?:a|b|rc|\.post|\.dev)\d+)*)(?:-.*\.whl|\.tar\.gz|\.zip)$")
# A project and its libraries are often released together.
MARGIN = timedelta(days=7)
LIMIT_SECONDS = 60
# They hold only data, which must be current.
TIMELESS = {"certifi", "pytz", "tzdata"}


def name_of(requirement: str) -> str:
    return re.sub(r"[-_.]+", "-", re.split(r"[^\w.-]", requirement)[0]).lower()


def needed_by(name: str, installed: dict[str, metadata.Distribution]) -> set[str]:
    found: set[str] = set()
    unread = [name]
    while unread:
        lines = [line for line in installed[unread.pop()].requires or [] if "extra" not in line.partition(";")[2]]
        new = set(map(name_of, lines)) & installed.keys() - found
        found |= new
        unread += new
    return found


def words_in(project: str) -> set[bytes]:
    words: set[bytes] = set()
    for folder, folders, files in os.walk(project):
        is_own = "pyvenv.cfg" not in files
        folders[:] = [name for name in folders if is_own and not name.startswith(".") and name != "node_modules"]
        paths = (Path(folder, name) for name in files if name.endswith(".py") or name == "function.toml")
        words.update(word for path in paths if path.is_file() for word in re.findall(rb"\w+", path.read_bytes()))
    return words


def fails(name: str, distribution: metadata.Distribution, packages: str, used: set[bytes]) -> bool:
    """A project may well run with a broken distribution that it never names."""
    matches = (re.fullmatch(r"([A-Za-z]\w*)(/__init__)?\.py", path.as_posix()) for path in distribution.files or [])
    modules = sorted(match[1] for match in matches if match and match[1].encode() in used)
    if not modules:
        return False
    module = next((module for module in modules if name_of(module) == name), modules[0])
    try:
        command = [sys.executable, "-ISBc", IMPORT, packages, module]
        return subprocess.run(command, capture_output=True, timeout=LIMIT_SECONDS, check=False).returncode != 0
    except subprocess.TimeoutExpired:
        return False


def releases(index: str, name: str) -> dict[str, date]:
    """The day of each version (PEP 700)."""
    request = Request(f"{index.rstrip('/')}/{name}/", headers={"Accept": "application/vnd.pypi.simple.v1+json"})
    with urlopen(request, timeout=LIMIT_SECONDS) as response:
        files = sorted(json.load(response)["files"], key=lambda file: file["upload-time"], reverse=True)
    versions = ((VERSION.search(file["filename"]), file["upload-time"][:10]) for file in files)
    return {version[1]: date.fromisoformat(day) for version, day in versions if version}


def main(project: str, packages: str, index: str, *pinned: str) -> None:
    installed = {name_of(found.metadata["Name"]): found for found in metadata.distributions(path=[packages])}
    open_of = {name: needed_by(name, installed) - set(pinned) - TIMELESS for name in pinned if name in installed}
    used = words_in(project)
    failing = [name for name, others in open_of.items() if others and fails(name, installed[name], packages, used)]
    constraints, day = [], None
    if failing and index:
        day = max(releases(index, name)[installed[name].version] for name in failing) + MARGIN
        for name in sorted({other for pin in failing for other in open_of[pin]}):
            days = releases(index, name)
            later = [version for version in days if days[version] > day]
            if 0 < len(later) < len(days):
                constraints.append(name + ",".join(f"!={version}" for version in later))
    print(json.dumps({"failing": failing, "constraints": constraints, "day": str(day)}))


main(*sys.argv[1:])
