#!/usr/bin/env python3
"""Runs the published benchmarks, and writes benchmarks.md and the measured parts of the README and of cluster-size.md.

It measures the binaries of a release. Unless MUSTER_BIN_DIR names their directory, it builds them with
`deploy/build.sh ARCH -p faulty -p muster-bench -p alpha`. The comparisons need Debian's packages nginx-light,
haproxy, wrk, nghttp2-client, curl, openssl, etcd-server, redis-server, mosquitto, nats-server, rabbitmq-server, postgresql and
iproute2, sqlite3, and conda-forge's traefik, caddy and jupyterhub. Docker needs the image from
`runtime/images/build.sh --function faulty`. So that no download is timed, run `download.py` in runtime/examples/models first, and put
that example's wheels in pip's cache.

The figures are kept beside the page, and the pages are written after each command. A benchmark that is not selected, lacks
something or fails keeps its earlier figures, if they are from this machine. After a failure, the exit code is 1.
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
from pages import benchmarks, cluster_size, readme
from pages.questions import BENCHMARKS, COSTS, WEIGHTS, Benchmark
from pages.rows import Json
from support import docker, proxies, report
from support.muster import PROGRAMS, ROOT, binary, build_shipped

DOCS = ROOT / "docs/internals"
ZRAM_CONTROL = Path("/sys/class/zram-control/hot_add")


def is_available(need: str) -> bool:
    if need == "sandbox":
        return subprocess.run([binary("muster-node"), "check-sandbox"], check=False, capture_output=True).returncode == 0
    if need == "docker":
        return bool(docker.available(IMAGE))
    if need == "alpha":
        return bool(binary("muster").with_name(need).is_file())
    if need == WEIGHTS:
        return (ROOT / need).is_dir()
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
    report.say(f"== exit code {script.returncode} after {time.monotonic() - began:.0f} s")
    return json.loads(script.stdout.splitlines()[-1]) if script.returncode == 0 else None


def write_pages(output: Path, figures: dict[str, benchmarks.Figures]) -> None:
    benchmarks.write(output, figures)
    page = readme.with_figures((ROOT / "README.md").read_text(), figures)
    ((ROOT if output.resolve() == DOCS else output) / "README.md").write_text(page)


def renew(selected: list[Benchmark], output: Path, smoke: bool) -> bool:
    """Returns whether every benchmark has run and passed."""
    figures, failed, skipped = benchmarks.read(output), [], []
    write_pages(output, figures)
    for benchmark in selected:
        if missing := [describe(need) for need in benchmark.needs if not is_available(need)]:
            skipped.append(f"{benchmark.command} needs {', '.join(missing)}")
        elif record := measure(benchmark, smoke):
            new = benchmarks.Figures.of(benchmark, record, build=binary("muster").parent.name)
            figures = {command: old for command, old in figures.items() if old.is_comparable(new)} | {benchmark.command: new}
            write_pages(output, figures)
            if benchmark == COSTS:
                page = (DOCS / "cluster-size.md").read_text()
                (output / "cluster-size.md").write_text(cluster_size.with_costs(page, record))
        else:
            failed.append(f"{benchmark.command} failed")
    for reason in skipped + failed:
        report.say(f"== not renewed: {reason}")
    return not failed and not skipped


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--output", type=Path, help="keep the pages and their figures in this directory, not in docs/internals")
    parser.add_argument("--smoke", action="store_true", help="only show that everything runs; needs --output")
    only = "run the commands that contain these texts, in this order; without a text, only write the page"
    parser.add_argument("--only", nargs="*", default=[""], metavar="TEXT", help=only)
    arguments = parser.parse_args()
    selected = list(dict.fromkeys(each for text in arguments.only for each in BENCHMARKS if text in each.command))
    if unknown := [text for text in arguments.only if not any(text in benchmark.command for benchmark in selected)]:
        parser.error(f"no benchmark's command contains {', '.join(unknown)}")
    if arguments.smoke and not arguments.output:
        parser.error("--smoke needs --output, because its figures mean nothing")
    if selected:
        binaries = Path(os.environ.get("MUSTER_BIN_DIR") or build_shipped()).resolve()
        if absent := [name for name in PROGRAMS if not (binaries / name).is_file()]:
            parser.error(f"{binaries} lacks {', '.join(absent)}")
        os.environ["MUSTER_BIN_DIR"] = str(binaries)
    return 0 if renew(selected, arguments.output or DOCS, arguments.smoke) else 1


if __name__ == "__main__":
    sys.exit(main())
