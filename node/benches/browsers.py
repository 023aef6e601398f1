#!/usr/bin/env python3
"""Compares one node with nginx, Traefik and Caddy, also on the path that browsers take: HTTPS with HTTP/2.

All proxies stand before the same instance, which is a stock nginx, or a Rust server for the upload. Only Muster authenticates and
bills. A static site is compared with Caddy's file server, and Muster's CPU time includes the instance. Each round measures all
systems in turn. A failed request fails the run. Traefik and Caddy must be in PATH; conda-forge has both.
"""

import argparse
import gzip
import os
import re
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from statistics import median

from support import peers, report
from support.distance import distant
from support.load import cpu_secs, wrk
from support.muster import Muster, binary
from support.peers import CADDY, Certificate, Server
from support.proxies import install, nginx_function
from support.routes import LOCAL, WORKERS, Figures, WarmFunction
from support.scope import Scope, wait_for

Rounds = dict[str, list[Figures]]

TITLES = {
    "get": "GET, 32 connections",
    "many": "GET, 1,000 connections",
    "https": "HTTPS and HTTP/2, a browser's headers",
    "upload": "Upload of 5 MB from 100 ms away",
    "site": "A static site's script",
}
UPLOAD_BYTES, ROUND_TRIP_S = 5_000_000, 0.1
SCRIPT = "assets/index-3f9a1c2b.js"
# 1.3 kB, as Chrome sends them to a site with a session and some trackers.
BROWSER = {
    "user-agent": "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/131.0.0.0 Safari/537.36",
    "accept": "text/html,application/xhtml+xml,application/xml;q=0.9,image/avif,image/webp,image/apng,*/*;q=0.8",
    "accept-encoding": "gzip, deflate, br, zstd",
    "accept-language": "en-US,en;q=0.9",
    "referer": "https://shop.example/products?page=2",
    "sec-ch-ua": '"Google Chrome";v="131", "Chromium";v="131", "Not_A Brand";v="24"',
    "sec-ch-ua-mobile": "?0",
    "sec-ch-ua-platform": '"Linux"',
    "sec-fetch-dest": "document",
    "sec-fetch-mode": "navigate",
    "sec-fetch-site": "same-origin",
    "cookie": "; ".join(f"cookie{number}={'0123456789abcdef' * 5}" for number in range(8)),
}


def with_cpu(server: Server, load: Callable[[], Figures]) -> Figures:
    before = cpu_secs(server.pids)
    measured = load()
    return measured | {"cpu_us": round((cpu_secs(server.pids) - before) * 1e6 / measured["requests"], 1)}


def h2load(url: str, key: str | None, seconds: int) -> Figures:
    """32 connections with one request at a time."""
    headers = [f"--header={name}: {value}" for name, value in (BROWSER | {"authorization": f"Bearer {key}"}).items()]
    command = ["h2load", "--clients=32", f"--duration={seconds}", *headers, url]
    text = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    counts = re.search(r"(\d+) succeeded, 0 failed, 0 errored.*?2xx, 0 3xx, 0 4xx, 0 5xx", text, re.DOTALL)
    if not counts or "Application protocol: h2" not in text:
        raise RuntimeError(f"requests to {url} failed:\n{text}")
    return {"requests": int(counts[1]), "per_second": int(counts[1]) / seconds}


def curl(url: str, key: str | None, *options: str) -> list[str]:
    """The status, the version of HTTP, the bytes that were sent, and the seconds."""
    shown = "%{http_code} %{http_version} %{size_upload} %{time_total}"
    command = ["curl", "-sk", "--http2", "-o", os.devnull, "-w", shown, "-H", f"Authorization: Bearer {key}", *options, url]
    return subprocess.run(command, check=False, capture_output=True, text=True).stdout.split()


def upload(server: Server, function: WarmFunction, file: Path) -> Figures:
    with distant(server.secure, ROUND_TRIP_S) as port:
        *outcome, seconds = curl(f"https://127.0.0.1:{port}{function.path}", function.key, "--upload-file", str(file))
    if outcome != ["200", "2", str(UPLOAD_BYTES)]:
        raise RuntimeError(f"an upload ended with {outcome}")
    return {"ms": float(seconds) * 1000}


def alternate(servers: dict[str, Server], rounds: int, measure: Callable[[Server], Figures]) -> Rounds:
    results: Rounds = {name: [] for name in servers}
    order = list(servers.items())
    for number in range(rounds):
        first = number % len(order)
        for name, server in order[first:] + order[:first]:
            results[name].append(measure(server))
    return results


def deploy_site(scope: Scope, muster: Muster) -> Path:
    """As `muster up` detects it, with a script of 20 kB and its compressed form."""
    site, text = scope.dir / "site", Path(argparse.__file__).read_bytes()[:20_000]
    (site / SCRIPT).parent.mkdir(parents=True)
    for name, content in {"index.html": b"<p>Hello", SCRIPT: text, f"{SCRIPT}.gz": gzip.compress(text)}.items():
        (site / name).write_bytes(content)
    access = {"MUSTER_URL": f"http://{muster.http[1]}", "MUSTER_KEY": str(muster.key)}
    subprocess.run([binary("muster"), "up", site], env=os.environ | access, check=True, capture_output=True)
    return site


def restart_with_tls(scope: Scope, muster: Muster, certificate: Certificate) -> int:
    """Returns the node's process. `muster dev` itself speaks only plain HTTP."""
    muster.stop_node(1)
    config = muster.dir / "tls.toml"
    tls = f'\n[http.tls]\ncertificate_file = "{certificate.pem}"\nkey_file = "{certificate.key}"\n'
    config.write_text((muster.dir / "node1.toml").read_text() + tls)
    return int(scope.start("tls", [binary("muster-node"), "--config", config]).pid)


def upstream(log: Path, function: WarmFunction) -> str:
    """Where the function's latest instance listens."""
    lines = [line for line in log.read_text().splitlines() if "serving" in line and f"={function.name} " in line]
    return str(re.findall(r"addr\W+([\d.]+:\d+)", lines[-1])[0])


def file_servers(scope: Scope) -> list[int]:
    def is_ours(process: Path) -> bool:
        try:
            return b"\0muster_static\0" in (process / "cmdline").read_bytes() and (process / "cwd").resolve().is_relative_to(scope.dir)
        except OSError:
            return False

    return [int(process.name) for process in Path("/proc").glob("[0-9]*") if is_ours(process)]


def measure(scope: Scope, only: list[str], rounds: int, seconds: int) -> Iterator[tuple[str, Rounds]]:
    muster, certificate = Muster(scope, nodes=1).start(), Certificate.make(scope)
    port = muster.port_base + 1
    warm = WarmFunction(muster, "warm", nginx_function() | {"concurrency": 1000})
    sink = WarmFunction(muster, "sink", {"command": [str(binary("faulty"))], "env": {"MODE": "hello"}})
    site = deploy_site(scope, muster)

    def loaded(servers: dict[str, Server], load: Callable[[Server], Figures]) -> Rounds:
        return alternate(servers, rounds, lambda server: with_cpu(server, lambda: load(server)))

    def plain(connections: int) -> Rounds:
        return loaded(servers, lambda server: wrk(f"http://127.0.0.1:{server.plain}{warm.path}", warm.key, connections, seconds))

    servers = {LOCAL: Server(port, 0, [muster.pid(1)])} | peers.before(scope, upstream(muster.dir / "node1.log", warm), certificate)
    yield from ((name, plain(connections)) for name, connections in (("get", 32), ("many", 1000)) if name in only)

    node, log = Server(0, port, [restart_with_tls(scope, muster, certificate)]), scope.dir / "tls.log"

    def await_instance(path: str) -> None:
        wait_for(f"{path} is served", lambda: curl(f"https://127.0.0.1:{port}{path}", muster.key)[0] == "200")

    def before(function: WarmFunction) -> dict[str, Server]:
        await_instance(function.path)
        return {LOCAL: node} | peers.before(scope, upstream(log, function), certificate)

    if "https" in only:
        yield "https", loaded(before(warm), lambda server: h2load(f"https://127.0.0.1:{server.secure}{warm.path}", warm.key, seconds))
    if "upload" in only:
        (file := scope.dir / "upload").write_bytes(bytes(UPLOAD_BYTES))
        yield "upload", alternate(before(sink), rounds, lambda server: upload(server, sink, file))
    if "site" in only:
        caddy = peers.start_caddy(scope, f"root * {site}\n file_server {{\n precompressed\n }}", certificate)
        await_instance("/function/site/")

        def script(server: Server) -> Figures:
            prefix, pids = ("", server.pids) if server is caddy else ("/function/site", server.pids + file_servers(scope))
            before = cpu_secs(pids)
            measured = h2load(f"https://127.0.0.1:{server.secure}{prefix}/{SCRIPT}", muster.key, seconds)
            # Muster may have launched further instances.
            pids = pids if server is caddy else server.pids + file_servers(scope)
            return measured | {"cpu_us": round((cpu_secs(pids) - before) * 1e6 / measured["requests"], 1)}

        yield "site", alternate({LOCAL: node, CADDY: caddy}, rounds, script)


def rows(title: str, rounds: Rounds) -> Iterator[list[str]]:
    for measure in (name for name in rounds[LOCAL][0] if name != "requests"):
        ours = [figures[measure] for figures in rounds[LOCAL]]
        for other in (name for name in rounds if name != LOCAL):
            theirs = [figures[measure] for figures in rounds[other]]
            ratios = sorted(a / b for a, b in zip(ours, theirs, strict=True))
            spread = f"{median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})"
            yield [f"{title}: {measure}", f"{median(ours):,.1f}", f"{other}: {median(theirs):,.1f}", spread]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=TITLES, default=list(TITLES))
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=2, help="duration of each measurement of small requests")
    arguments = parser.parse_args()
    if min(arguments.rounds, arguments.seconds) < 1:
        parser.error("--rounds and --seconds must be at least 1")
    install("nginx", "wrk", "h2load", "curl", "openssl")
    os.environ["TOKIO_WORKER_THREADS"] = str(WORKERS)
    run = report.Run("browsers", arguments)
    with Scope() as scope:
        results = dict(measure(scope, arguments.only, arguments.rounds, arguments.seconds))
        lines = [row for name, rounds in results.items() for row in rows(TITLES[name], rounds)]
        report.table(f"Medians of {arguments.rounds} rounds", ["", LOCAL, "other", "Muster ÷ other (range)"], lines)
        run.finish(scope, results)


if __name__ == "__main__":
    main()
