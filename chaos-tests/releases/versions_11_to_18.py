"""Makes a release store what cluster versions 11 to 18 add, for write_golden.py."""

from typing import Any

from nodes import check, until
from versions_8_to_10 import Tenant

# It appends its request to a file in its volume, and returns the file and the size of its package's weights.
SHOP = """\
command = ["sh", "-c", 'echo Muster-Usage: words=7 >"$MUSTER_HEADERS"; cat >>data/list; echo $(cat data/list) $(wc -c <weights)']
protocol = "stdio"
memory_mb = 16
units = ["words"]
usage_durability = "replicated"
commit = "0123456789abcdef0123456789abcdef01234567"
stop_grace_ms = 2000
secret_env.TOKEN = "token"
scaling = { keep_alive_ms = 1000, window_ms = 500 }
volumes = [{ name = "data", path = "data", size_mb = 8, failover = "snapshot" }]
workers.mail = { command = ["sh", "-c", 'test "$TOKEN" = sesame && exec sleep 3600'], memory_mb = 8, stop_grace_ms = 1000 }
schedules = [{ name = "yearly", cron = "0 0 1 1 *", command = "echo scheduled >>data/list" }]
"""
# Enough to be stored in pieces.
WEIGHTS_BYTES = 3_000_000


class Team(Tenant):
    """An account with members. The names of all that it adds begin with its own."""

    def add_all(self) -> None:
        self.add_members()
        self.add_plan()
        self.call("PATCH", "/v1/secrets", {"token": "sesame", "other": "value"})
        self.add_closed_versions()
        self.add_notification()
        self.add_transfer()
        self.add_shop()
        # Otherwise its worker would change the state as soon as the store opens. It ends when the node restarts.
        self.node.call("PUT", f"/v1/accounts/{self.name}/limits", {"instances": 0, "secrets": 5})
        self.release.readers[self.name] = ["/v1/notifications", "/v1/secrets", "/v1/plans"]
        self.release.readers[f"{self.name}-viewer"] = ["/v1/functions", "/v1/plans"]

    def add_members(self) -> None:
        name, call = self.name, self.node.call
        for account, role in [(name, "developer"), (f"{name}-viewer", "user"), (f"{name}-manager", "developer")]:
            call("POST", "/v1/accounts", {"name": account, "role": role})
            self.release.keys[account] = call("POST", f"/v1/accounts/{account}/keys").json()["key"]
        for role in ["viewer", "manager"]:
            call("PUT", f"/v1/accounts/{name}/members/{name}-{role}", {"role": role})
        self.paths += [f"/v1/accounts/{name}/members"]

    def add_plan(self) -> None:
        plan: dict[str, Any] = {"model": "per_invocation", "currency": "EUR", "private": True, "prices": {"gib_second": "3"}}
        plan["functions"] = {f"{self.name}-shop": {"million_invocations": "2", "million_units": {"words": "600000"}, "owner": self.name}}
        self.node.call("PUT", f"/v1/plans/{self.name}", plan)
        self.node.call("PUT", f"/v1/accounts/{self.name}/plan", {"plan": self.name})

    def add_closed_versions(self) -> None:
        self.deploy("site", public=True)
        self.deploy("site", public=True, close_old_versions=True, compress=True, cancel_on_disconnect=True)

    def add_notification(self) -> None:
        """It stays unsent, because nothing listens on the port below those of the nodes."""
        self.call("PUT", "/v1/notifications", {"url": f"http://127.0.0.1:{self.release.port_base}/hook"})
        self.call("POST", f"/async-function/{self.name}-site?status=400")
        until(lambda: self.call("GET", "/v1/notifications").get("problem"), "a delivery has failed")

    def add_transfer(self) -> None:
        """A function moves to the team with its secret."""
        manager = f"{self.name}-manager"
        self.node.call("PUT", "/v1/secrets/moved", b"sesame", self.release.keys[manager])
        function = self.deploy("moved", by=manager, secrets=["moved"], env={"MODE": "reach"})
        self.node.call("PUT", f"/v1/functions/{function}/owner", {"account": self.name})

    def add_shop(self) -> None:
        """The volume has `milk` in a manual snapshot, and `milk tea` in its latest one."""
        project = self.node.directory / f"{self.name}-shop"
        project.mkdir()
        (project / "function.toml").write_text(f'name = "{project.name}"\n{SHOP}')
        (project / "weights").write_bytes(b"w" * WEIGHTS_BYTES)
        self.muster("up", project)
        self.muster("invoke", project.name, "-d", "milk ")
        self.muster("volume", "snapshot", f"{project.name}/data")
        check(self.muster("invoke", project.name, "-d", "tea ").split() == ["milk", "tea", str(WEIGHTS_BYTES)], "the volume lacks a file")
        self.muster("exec", project.name, "--", "true")
        [volume] = self.call("GET", f"/v1/volumes?function={project.name}")
        manual = next(snapshot["number"] for snapshot in volume["snapshots"] if snapshot["cause"] == "manual")
        self.facts["snapshot"] = f"/v1/volumes/{volume['id']}/content?snapshot={manual}"
        self.paths += [f"/v1/volumes/{volume['id']}", f"/v1/functions/{project.name}/schedules"]
