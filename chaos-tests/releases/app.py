"""An app with a package, a secret, a release command, a worker and waiting jobs, for rolling_upgrade.py."""

from collections.abc import Callable
from pathlib import Path

from nodes import Node, check, until

# The app retries its jobs for longer than an upgrade takes. `NOTES` is a directory of the test.
FUNCTION = """\
name = "shop"
command = ["sh", "shop.sh", "serve"]
release = "sh shop.sh release"
workers.mail = ["sh", "shop.sh", "work"]
protocol = "stdio"
memory_mb = 16
cpu_millis = 100
secrets = ["token"]
secret_env.TOKEN = "token"
retry = { attempts = 100, min_wait_ms = 20000, max_wait_ms = 20000 }
"""
SCRIPT = """\
identity="$EDITION $(cat "$MUSTER_SECRETS_DIR/token") $TOKEN"
case $1 in
release) echo "$identity" >>"$NOTES/releases" ;;
work) while sleep 0.2; do echo "$identity,$MUSTER_INSTANCE" >>"$NOTES/beats"; done ;;
serve)
    body=$(cat)
    if [ -z "$body" ]; then printf %s "$identity"; else [ -e "$NOTES/open" ] && printf %s "$body"; fi ;;
esac
"""
# The second one is too large for the log.
BODIES = [b"small", b"large" * 20_000]
# Among so many heartbeats, one would be from a second worker.
BEATS = 10


class App:
    def __init__(self, node: Node, muster: Callable[[Path, str], None]) -> None:
        self.node, self.muster = node, muster
        self.notes = node.directory / "notes"
        # What each deployment prints: its number, and the secret from its file and from its variable.
        self.identities: list[str] = []
        self.jobs: dict[str, bytes] = {}

    def create(self, binaries: Path) -> None:
        self.notes.mkdir()
        self.node.call("PUT", "/v1/secrets/token", b"sesame")
        self.deploy(binaries)
        for body in BODIES:
            for headers in [{}, {"Muster_Delay": "1m"}]:
                accepted = self.node.call("POST", "/async-function/shop", body, None, **headers)
                self.jobs[accepted.headers["Muster-Invocation-Id"]] = body
        until(lambda: len(self.node.get("/v1/invocations?function=shop&state=retrying")) >= len(BODIES), "jobs have failed")

    def deploy(self, binaries: Path) -> None:
        edition = len(self.identities) + 1
        project = self.node.directory / "shop"
        project.mkdir(exist_ok=True)
        (project / "function.toml").write_text(f'{FUNCTION}env.NOTES = "{self.notes}"\n')
        (project / "shop.sh").write_text(f"EDITION={edition}\n{SCRIPT}")
        self.muster(binaries, "up shop")
        self.identities.append(f"{edition} sesame sesame")
        self.verify()

    def verify(self) -> None:
        """Checks that the app and exactly one worker run the last deployment, and that no release command has run again."""
        identity = self.identities[-1]
        response = self.node.call("GET", "/function/shop").body.decode()
        check(response == identity, f"the app returns `{response}`, not `{identity}`")
        releases = (self.notes / "releases").read_text().splitlines()
        check(releases == self.identities, f"the release commands have printed {releases}")
        beats = self.notes / "beats"
        beats.write_text("")

        def has_one_worker() -> bool:
            lines = beats.read_text().splitlines()[-BEATS:]
            check(len(lines) == BEATS and len(set(lines)) == 1 and lines[0].startswith(f"{identity},"), f"the heartbeats are {lines}")
            return len(self.node.get("/v1/instances?function=shop-mail")) == 1

        until(has_one_worker, "exactly one worker runs the app's code")
        names = sorted(function["name"] for function in self.node.get("/v1/functions") if function["name"].startswith("shop"))
        check(names == ["shop", "shop-mail"], f"the app has the functions {names}")

    def run_jobs(self) -> None:
        for job in self.jobs:
            state = self.node.get(f"/v1/invocations/{job}")["state"]
            check(state in ("queued", "running", "retrying"), f"the job {job} is {state} instead of waiting")
        (self.notes / "open").touch()
        until(lambda: len(self.node.get("/v1/invocations?function=shop&state=succeeded")) == len(self.jobs), "the jobs have run")
        for job, body in self.jobs.items():
            check(self.node.call("GET", f"/v1/invocations/{job}/result").body == body, f"the job {job} ran with another body")
