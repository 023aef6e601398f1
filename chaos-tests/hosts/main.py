"""Boots a guest for each variant, and runs the checks in it. run.sh starts this with loopback as its only network."""

import argparse
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import checks
from guest import Failure, boot, kvm_works
from installed import Node


def run_variant(variant: str, selected: list[Callable[[Node], None]], work: Path, reports: Path, hold: bool) -> bool:
    image, began = work / f"image-{variant}", time.monotonic()
    with boot(image, work, reports / f"{variant}-console.txt", is_emulated=not kvm_works(image)) as guest:
        guest.run(f"/mnt/guest/setup.sh {variant}")
        host = guest.run("echo Linux $(uname -r), $(systemctl --version | head -n 1)")
        print(f"{variant}: {host}, {'emulated' if guest.is_emulated else 'KVM'}, booted in {time.monotonic() - began:.0f} s")
        node, passed = Node(guest, variant), True
        for check in selected:
            if check in checks.OF_NODE and not node.key:
                print(f"{variant}: {check.__name__} needs a running node")
                passed = False
                continue
            passed &= run_check(check, node)
        (reports / f"{variant}-journal.txt").write_text(guest.run("journalctl --no-pager | grep -v qemu-ga | tail -n 5000"))
        print(f"{variant}: {'passed' if passed else 'FAILED'} in {time.monotonic() - began:.0f} s")
        if hold:
            input(f"The guest stays until you press Enter. Run commands in it with: {Path(__file__).with_name('guest.py')} {work} COMMAND\n")
        return passed


def run_check(check: Callable[[Node], None], node: Node) -> bool:
    began, problem = time.monotonic(), None
    try:
        check(node)
    except (Failure, subprocess.TimeoutExpired) as failure:
        problem = failure
    result = f"FAILED: {problem}" if problem else "ok"
    print(f"{node.variant}: {check.__name__} ({time.monotonic() - began:.0f} s) {result}")
    return problem is None


def main() -> int:
    parser = argparse.ArgumentParser()
    parser.add_argument("work", type=Path)
    parser.add_argument("reports", type=Path)
    parser.add_argument("variants")
    parser.add_argument("checks")
    parser.add_argument("--hold", action="store_true")
    arguments = parser.parse_args()
    known = [check.__name__ for check in checks.ALL]
    names = set(known if arguments.checks == "all" else arguments.checks.split(","))
    if unknown := names - set(known):
        print(f"unknown checks: {', '.join(sorted(unknown))}. There are: {', '.join(known)}", file=sys.stderr)
        return 2
    if any(check.__name__ in names for check in checks.OF_NODE):
        names.add("install")
    selected = [check for check in checks.ALL if check.__name__ in names]
    passed = True
    for variant in arguments.variants.split(","):
        try:
            passed &= run_variant(variant, selected, arguments.work, arguments.reports, arguments.hold)
        except (Failure, OSError) as failure:
            print(f"{variant}: FAILED: {failure}")
            passed = False
    print(f"The guests' consoles and journals are in {arguments.reports}")
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
