"""Boots a guest for each variant, and runs the checks in it. run.sh starts this with loopback as its only network."""

import argparse
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import checks
import setups
from guest import Failure, boot, kvm_works
from installed import Node

Check = Callable[[Node], None]

# These share the node of `install`.
OF_NODE: list[Check] = [
    checks.doctor, checks.cgroups, checks.names, checks.ports, checks.outgoing, checks.reach, checks.restart, checks.gallery,
    checks.volume, checks.sleep, checks.reboot, checks.proof, checks.removal,
]  # fmt: skip
# Each of these sets up a node of its own. Docker changes the firewall for good, so `container` is the last.
SETUPS: list[Check] = [setups.upgrade, setups.host_loss, setups.xfs, setups.btrfs, setups.container]
# In the order in which they run.
ALL: list[Check] = [checks.install, *OF_NODE, checks.conformance, *SETUPS]


def select(variant: str, names: str) -> list[Check]:
    """Unless they are named, debian13 leaves out the slow `conformance`, and the other variants the checks of volumes and of the unit."""
    if names == "all":
        left_out = [checks.conformance] if variant == "debian13" else [checks.volume, checks.reboot, checks.proof, *SETUPS]
        return [check for check in ALL if check not in left_out]
    named = [check for check in ALL if check.__name__ in names.split(",")]
    if checks.install not in named and any(check in OF_NODE for check in named):
        return [checks.install, *named]
    return named


def run_variant(variant: str, selected: list[Check], work: Path, reports: Path, hold: bool) -> bool:
    image, began = work / f"image-{variant}", time.monotonic()
    with boot(image, work, reports / f"{variant}-console.txt", is_emulated=not kvm_works(image)) as guest:
        guest.run(f"/mnt/guest/setup.sh {variant}")
        host = guest.run("echo Linux $(uname -r), $(systemctl --version | head -n 1)")
        print(f"{variant}: {host}, {'emulated' if guest.is_emulated else 'KVM'}, booted in {time.monotonic() - began:.0f} s")
        node, passed = Node(guest, variant), True
        for check in selected:
            if check in OF_NODE and not node.key:
                print(f"{variant}: {check.__name__} needs a running node")
                passed = False
                continue
            passed &= run_check(check, node)
        (reports / f"{variant}-journal.txt").write_text(guest.run("journalctl --no-pager | grep -v qemu-ga | tail -n 5000"))
        print(f"{variant}: {'passed' if passed else 'FAILED'} in {time.monotonic() - began:.0f} s")
        if hold:
            input(f"The guest stays until you press Enter. Run commands in it with: {Path(__file__).with_name('guest.py')} {work} COMMAND\n")
        return passed


def run_check(check: Check, node: Node) -> bool:
    began, problem = time.monotonic(), None
    try:
        check(node)
        if node.key:
            node.await_healthy()
    except (Failure, subprocess.TimeoutExpired) as failure:
        problem = failure
    result = f"FAILED: {problem}" if problem else "ok"
    print(f"{node.variant}: {check.__name__} ({time.monotonic() - began:.0f} s) {result}")
    return problem is None


def main() -> int:
    parser = argparse.ArgumentParser()
    parser.add_argument("variants")
    parser.add_argument("checks")
    parser.add_argument("--list", action="store_true", help="only print the names of the checks that would run")
    parser.add_argument("--work", type=Path)
    parser.add_argument("--reports", type=Path)
    parser.add_argument("--hold", action="store_true")
    arguments = parser.parse_args()
    known = [check.__name__ for check in ALL]
    if arguments.checks != "all" and (unknown := set(arguments.checks.split(",")) - set(known)):
        print(f"unknown checks: {', '.join(sorted(unknown))}. There are: {', '.join(known)}", file=sys.stderr)
        return 2
    selections = {variant: select(variant, arguments.checks) for variant in arguments.variants.split(",")}
    if arguments.list:
        print("\n".join(check.__name__ for selected in selections.values() for check in selected))
        return 0
    passed = True
    for variant, selected in selections.items():
        try:
            passed &= run_variant(variant, selected, arguments.work, arguments.reports, arguments.hold)
        except (Failure, OSError) as failure:
            print(f"{variant}: FAILED: {failure}")
            passed = False
    print(f"The guests' consoles and journals are in {arguments.reports}")
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
