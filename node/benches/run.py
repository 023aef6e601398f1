#!/usr/bin/env python3
"""Runs the published benchmarks, and writes benchmarks.md and the measured part of cluster-size.md.

It builds the release profile, unless MUSTER_BIN_DIR names a directory with the binaries of
`cargo build --release -p muster -p faulty -p muster-bench`. The comparisons need Debian's packages nginx-light, haproxy, wrk, curl,
openssl, etcd-server, redis-server, mosquitto, nats-server, rabbitmq-server and iproute2. Docker needs the image from `runtime/images/build.sh --function faulty`. A benchmark that
lacks something is listed as not run. So is one that fails, and then the exit code is 1.

The results are kept in a file, so that `--only` can repeat some benchmarks and write the whole pages again.
"""

import argparse
import json
import os
import stat
import subprocess
import sys
import time
from pathlib import Path

from cold_start import IMAGE
from pages import benchmarks, cluster_size
from pages.benchmarks import BENCHMARKS, COSTS, Benchmark, Json
from support import docker, proxies, report
from support.muster import PROGRAMS, ROOT, binary, build, target

DOCS = ROOT / "docs/internals"
FAILED = "failed"
ZRAM_CONTROL = Path("/sys/class/zram-control/hot_add")


def is_available(need: str) -> bool:
    if need == "sandbox":
        return subprocess.run([binary("muster-node"), "check-sandbox"], check=False, capture_output=True).returncode == 0
    if need == "docker":
        return bool(docker.available(IMAGE))
    if need == "zram":
        return ZRAM_CONTROL.exists() and bool(ZRAM_CONTROL.stat().st_mode & stat.S_IRUSR)
    return bool(proxies.find(need))


def describe(need: str) -> str:
    return {"sandbox": "the sandbox engine", "docker": f"Docker with the image `{IMAGE}`"}.get(need, f"`{need}`")


def measure(benchmark: Benchmark, smoke: bool) -> Json | None:
    """Runs a script, and returns its last line, or nothing if it fails."""
    words = f"{benchmark.command} {benchmark.smoke if smoke else ''}".split()
    report.say(f"\n== {' '.join(words)}")
    began = time.monotonic()
    script = subprocess.run(
        [sys.executable, *words], cwd=Path(__file__).parent, check=False, stdout=subprocess.PIPE, text=True
    )
    print(script.stdout, flush=True)
    seconds = time.monotonic() - began
    report.say(f"== exit code {script.returncode} after {seconds:.0f} s")
    return {**json.loads(script.stdout.splitlines()[-1]), "seconds": seconds} if script.returncode == 0 else None


def outcome(benchmark: Benchmark, smoke: bool) -> Json | str:
    """The record of a benchmark, or the reason why it has none."""
    if missing := [describe(need) for need in benchmark.needs if not is_available(need)]:
        report.say(f"\n== not run: {benchmark.command} needs {', '.join(missing)}")
        return f"needs {', '.join(missing)}"
    return measure(benchmark, smoke) or FAILED


def write_pages(by_command: dict[str, Json | str], output: Path) -> None:
    outcomes = {benchmark: by_command.get(benchmark.command, "was not selected") for benchmark in BENCHMARKS}
    records = {benchmark: found for benchmark, found in outcomes.items() if not isinstance(found, str)}
    not_run = {benchmark: found for benchmark, found in outcomes.items() if isinstance(found, str)}
    if records:
        (output / "benchmarks.md").write_text(benchmarks.page(records, not_run))
    if COSTS in records:
        page = (DOCS / "cluster-size.md").read_text()
        (output / "cluster-size.md").write_text(cluster_size.with_costs(page, records[COSTS]))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--output", type=Path, help="write the pages to this directory, not to docs/internals")
    parser.add_argument("--smoke", action="store_true", help="only show that everything runs; needs --output")
    parser.add_argument("--only", nargs="*", metavar="TEXT", help="run the commands with one of these texts, if any")
    parser.add_argument("--results", type=Path, help="default: benchmarks.json in --output, or else in target")
    arguments = parser.parse_args()
    texts = [""] if arguments.only is None else arguments.only
    selected = [benchmark for benchmark in BENCHMARKS if any(text in benchmark.command for text in texts)]
    if unknown := [text for text in texts if not any(text in benchmark.command for benchmark in selected)]:
        parser.error(f"no benchmark's command contains {', '.join(unknown)}")
    if arguments.smoke and not arguments.output:
        parser.error("--smoke needs --output, because its figures mean nothing")
    output = arguments.output or DOCS
    output.mkdir(parents=True, exist_ok=True)
    binaries = Path(os.environ.get("MUSTER_BIN_DIR") or build()).resolve()
    if absent := [name for name in PROGRAMS if not (binaries / name).is_file()]:
        parser.error(f"{binaries} lacks {', '.join(absent)}")
    os.environ["MUSTER_BIN_DIR"] = str(binaries)

    file = arguments.results or (arguments.output or target()) / "benchmarks.json"
    file.parent.mkdir(parents=True, exist_ok=True)
    outcomes = json.loads(file.read_text()) if arguments.only is not None and file.exists() else {}
    for benchmark in selected:
        outcomes[benchmark.command] = outcome(benchmark, arguments.smoke)
        file.write_text(json.dumps(outcomes))
    write_pages(outcomes, output)
    return 1 if any(outcomes[benchmark.command] == FAILED for benchmark in selected) else 0


if __name__ == "__main__":
    sys.exit(main())
