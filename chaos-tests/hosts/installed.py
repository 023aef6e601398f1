"""A node in the guest, as its users see it. The CLI runs on this host, where it is fast."""

import http.client
import json
import os
import shutil
import subprocess
from pathlib import Path
from typing import Any

from guest import DEADLINE_S, HTTP_PORT, Failure, Guest, check, until

HERE = Path(__file__).resolve().parent
MEMORY_MAX_MB = 1536
# An emulated node takes longer to restart than the default timeouts allow.
SLOW_TIMING = """
[raft]
heartbeat_ms = 500
election_min_ms = 1000
election_max_ms = 2500
quorum_fresh_ms = 20000
permission_lease_ms = 30000

[controller]
plan_every_ms = 1000
down_after_ms = 120000
returning_after_ms = 120000
"""


class Node:
    def __init__(self, guest: Guest, variant: str) -> None:
        self.guest, self.variant = guest, variant
        self.key = ""
        self.host_before = ""

    def start(self) -> None:
        """Starts an installed node with a memory limit, and deploys the probe."""
        self.guest.run(f"printf '[Service]\\nMemoryMax={MEMORY_MAX_MB}M\\n' >/etc/systemd/system/muster.service.d/limit.conf")
        if self.guest.is_emulated:
            self.guest.run(f"echo '{SLOW_TIMING}' >>/etc/muster/node.toml")
        self.guest.run("systemctl daemon-reload; systemctl enable --now muster")
        self.await_ready()
        self.key = self.guest.run("cat /var/lib/muster/root.key")
        self.up(self.copy(HERE / "probe"))

    def await_ready(self) -> None:
        until("the node is ready", lambda: self.request("/readyz")[0] == self.request("/readyz/engine")[0] == 200)

    def copy(self, function: Path) -> Path:
        """A copy of a function's directory that `muster up` may write to."""
        copy = self.guest.directory / "functions" / function.name
        shutil.rmtree(copy, ignore_errors=True)
        return shutil.copytree(function, copy)

    def up(self, function: Path) -> None:
        """The CLI waits 10 s for each response. An emulated node needs longer to unpack a package, but carries on."""

        def is_deployed() -> bool:
            try:
                self.cli("up", function)
            except Failure as failure:
                if self.guest.is_emulated and "did not respond in time" in str(failure):
                    return False
                raise
            return True

        until(f"{function.name} is deployed", is_deployed)

    def cli(self, *arguments: str | Path) -> str:
        command = [str(word) for word in [self.guest.directory / "bin/muster", "--timeout", f"{DEADLINE_S:.0f}s", *arguments]]
        env = {name: value for name, value in os.environ.items() if not name.startswith("MUSTER_")}
        env |= {"MUSTER_URL": f"http://127.0.0.1:{HTTP_PORT}", "MUSTER_KEY": self.key}
        done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
        check(done.returncode == 0, f"`{' '.join(command)}` failed:\n{done.stdout}{done.stderr}")
        return done.stdout

    def request(self, path: str) -> tuple[int, str]:
        """The status is 0 if there is no response."""
        connection = http.client.HTTPConnection("127.0.0.1", HTTP_PORT, timeout=DEADLINE_S)
        try:
            connection.request("GET", path, headers={"Authorization": f"Bearer {self.key}"} if self.key else {})
            response = connection.getresponse()
            return response.status, response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            return 0, str(error)
        finally:
            connection.close()

    def get(self, path: str) -> str:
        status, body = self.request(path)
        check(status == 200, f"{path} returns {status}: {body}")
        return body

    def api(self, path: str) -> Any:
        return json.loads(self.get(f"/v1/{path}"))

    def probe(self, action: str, argument: str = "", function: str = "probe") -> str:
        return self.get(f"/function/{function}/{action}?{argument}")

    def expect(self, action: str, argument: str, start: str, function: str = "probe") -> None:
        result = self.probe(action, argument, function)
        check(result.startswith(start), f"{action} {argument} in a sandbox gives `{result}`, not `{start}`")

    def host_state(self) -> str:
        return self.guest.run("/mnt/guest/state.sh")

    def reload_firewall(self) -> None:
        self.guest.run("firewall-cmd --reload" if self.variant == "firewalld" else "systemctl reload nftables")
