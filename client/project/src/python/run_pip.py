"""Runs pip with what it has no options for: the markers of another machine, and one index for each distribution.

The first argument is a JSON file with these settings, and the others are pip's. If pip lacks a function that is wrapped here,
this fails before anything is installed.
"""

from __future__ import annotations

import copy
import json
import os
import re
import sys
from importlib import import_module
from typing import Any
from urllib.parse import urlsplit
from urllib.request import url2pathname

PYPI = ("pypi.org/", "pypi.python.org/")


def wrap(module: str, kind: str, method: str, wrapper: Any) -> None:
    owner = getattr(import_module(module), kind, None)
    original = getattr(owner, method, None)
    if original is None:
        sys.exit("error: this release of pip cannot keep indexes apart; Muster needs pip 21.1 or later")
    setattr(owner, method, lambda *arguments, **named: wrapper(original, *arguments, **named))


def place(url: str) -> str:
    """A URL without its scheme and credentials."""
    parts = urlsplit(url)
    return parts.netloc.rpartition("@")[2] + parts.path.rstrip("/") + "/"


def install_for(markers: dict[str, str]) -> None:
    def evaluate(original: Any, marker: Any, environment: Any = None, *more: Any, **named: Any) -> Any:
        return original(marker, {**markers, **(environment or {})}, *more, **named)

    wrap("pip._vendor.packaging.markers", "Marker", "evaluate", evaluate)
    # pip would refuse all source distributions, although most have no binaries. The caller checks what was built.
    vars(import_module("pip._internal.cli.cmdoptions"))["check_dist_restriction"] = lambda *_, **__: None


def has(session: Any, index: str, name: str) -> bool:
    """An index that cannot tell ends the installation, because the next one may have a stranger's package."""
    try:
        status = session.get(f"{index.rstrip('/')}/{name}/").status_code
    except OSError:
        sys.exit(f"error: the index {place(index)} cannot be reached")
    # PyTorch's index refuses the names that it lacks.
    if status not in (200, 404) and not (status == 403 and urlsplit(index).hostname == "download.pytorch.org"):
        sys.exit(f"error: the index {place(index)} returns {status} for {name}; check its credentials")
    return bool(status == 200)


def locations(collector: Any, indexes: list[Any], name: str) -> tuple[list[str], list[str]]:
    """The first of the indexes that has a distribution, and the lists of files up to there."""
    scope, session = collector.search_scope, collector.session
    links: list[str] = []
    for index in indexes:
        if index["url"] is None:
            if index is indexes[-1] or any(has(session, url, name) for url in scope.index_urls):
                return scope.index_urls, links + scope.find_links
            continue
        url = os.path.expandvars(index["url"])
        parts = urlsplit(url)
        if parts.scheme == "http":
            session.add_trusted_host(f"{parts.hostname}:{parts.port}" if parts.port else parts.hostname, suppress_logging=True)
        if parts.scheme == "file" and os.path.isdir(os.path.join(url2pathname(parts.path), name)):
            return [], [*links, f"{url}/{name}"]
        if index["flat"] or parts.scheme == "file":
            links.append(url)
        elif has(session, url, name):
            return [url], links
    return [], links


def keep_apart(order: list[Any], bound: dict[str, Any], public: tuple[str, ...]) -> None:
    marker_of = import_module("pip._vendor.packaging.markers").Marker

    def collect(original: Any, collector: Any, project_name: str, **named: Any) -> Any:
        # With --no-index, the user has all files at hand.
        if collector.search_scope.index_urls:
            name = re.sub(r"[-_.]+", "-", project_name).lower()
            own = [index for marker, index in bound.get(name, []) if not marker or marker_of(marker).evaluate({"extra": ""})]
            urls, links = locations(collector, own[:1] or order, name)
            collector = copy.copy(collector)
            collector.search_scope = copy.copy(collector.search_scope)
            object.__setattr__(collector.search_scope, "index_urls", urls)
            object.__setattr__(collector.search_scope, "find_links", links)
        return original(collector, project_name=project_name, **named)

    # Of pip's own indexes, such as --extra-index-url, the private ones go first whatever their versions are.
    def rank(original: Any, evaluator: Any, candidate: Any) -> Any:
        return not place(str(candidate.link.comes_from or "")).startswith(public), original(evaluator, candidate)

    wrap("pip._internal.index.collector", "LinkCollector", "collect_sources", collect)
    wrap("pip._internal.index.package_finder", "CandidateEvaluator", "_sort_key", rank)


def main() -> None:
    with open(sys.argv.pop(1), encoding="utf-8") as file:
        settings = json.load(file)
    run = import_module("pip._internal.cli.main").main
    if settings["markers"]:
        install_for(settings["markers"])
    if settings["indexes"]:
        mirror = [place(settings["mirror"])] if settings["mirror"] else []
        keep_apart(settings["indexes"]["order"], settings["indexes"]["bound"], (*PYPI, *mirror))
    sys.exit(run())


main()
