#!/usr/bin/env python3
"""Gives the binaries in MUSTER_BIN_DIR the work from which `deploy/build.sh` takes their profile. It needs curl and openssl.

The work is a mix of what busy clusters do: requests to a handler and to a server through every node, jobs, writes, reads and launches.
"""

import os
import subprocess

from browsers import BROWSER, SCRIPT, curl, deploy_site, restart_with_tls
from support.muster import Muster, binary
from support.peers import Certificate
from support.scope import Scope, wait_for

JSON = ["-HContent-Type: application/json", "--data", '{"name": "Ada", "items": [1, 2, 3]}']
AS_BROWSER = [f"-H{name}: {value}" for name, value in BROWSER.items()]


def send(url: str, key: str | None, count: int, at_once: int, *options: str) -> None:
    """Fails unless every request succeeds."""
    command = ["curl", "--no-progress-meter", "--noproxy", "*", "--insecure", "--fail", "--fail-early"]
    command += ["--parallel", "--parallel-max", str(at_once), *([f"-HAuthorization: Bearer {key}"] if key else [])]
    # curl counts through the fragment, and does not send it.
    subprocess.run([*command, *options, f"{url}#[1-{count}]"], check=True, stdout=subprocess.DEVNULL)


def cli(muster: Muster, *words: str) -> None:
    access = {"MUSTER_URL": f"http://{muster.http[1]}", "MUSTER_KEY": str(muster.key)}
    subprocess.run([binary("muster"), *words], cwd=muster.scope.dir, env=os.environ | access, check=True, stdout=subprocess.DEVNULL)


def serve(url: str, key: str | None) -> None:
    send(f"{url}/function/site/", key, 12_000, 24)
    send(f"{url}/function/site/{SCRIPT}", key, 2_000, 8, *AS_BROWSER)
    send(f"{url}/function/public/", None, 6_000, 8, *AS_BROWSER)
    send(f"{url}/function/public/", None, 200, 2, "-HConnection: close")
    send(f"{url}/function/hello", key, 8_000, 16, *JSON)
    send(f"{url}/function/hello?page=2", key, 1_000, 1)


def deploy(scope: Scope, nodes: int) -> Muster:
    muster: Muster = Muster(scope, nodes=nodes).start()
    site = deploy_site(scope, muster)
    cli(muster, "up", str(site), "--name", "public", "--public")
    cli(muster, "new", "hello", "--lang", "python")
    cli(muster, "up", "hello")
    return muster


def stop_instances(muster: Muster) -> None:
    """Adapters write their profile when they exit, and would be killed with their node."""
    for name in ("site", "public", "hello"):
        cli(muster, "delete", name, "--force")
    wait_for("all instances have stopped", lambda: not muster.api(1).json("GET", "/v1/instances"))


def main() -> None:
    with Scope() as scope:
        muster = deploy(scope, nodes=3)
        muster.api(1).json("POST", "/v1/accounts", {"name": "ada"})
        for url in (f"http://{address}" for address in muster.http.values()):
            serve(url, muster.key)
            send(f"{url}/async-function/hello", muster.key, 3_000, 32, *JSON)
            send(f"{url}/v1/functions/hello", muster.key, 500, 4)
            for count, at_once in ((2_000, 1), (6_000, 64)):
                send(f"{url}/v1/accounts/ada/limits", muster.key, count, at_once, "-XPUT", *JSON[:2], '{"functions": 50}')
        stop_instances(muster)
    with Scope() as scope:
        muster = deploy(scope, nodes=1)
        serve(f"http://{muster.http[1]}", muster.key)
        restart_with_tls(scope, muster, Certificate.make(scope))
        url = f"https://{muster.http[1]}"
        wait_for("the node serves again", lambda: curl(f"{url}/function/hello", muster.key)[0] == "200")
        serve(url, muster.key)


if __name__ == "__main__":
    main()
