"""Makes a release store what cluster version 19 adds, for write_golden.py."""

from typing import Any

from nodes import check, until
from versions_8_to_10 import Tenant

BRIEF = "scaling = { keep_alive_ms = 1000, window_ms = 500 }"
# It appends its request to a list, and returns its tenant and the list.
NOTES = f"""\
command = ["sh", "-c", 'cat >>data/list; echo $MUSTER_TENANT: $(cat data/list)']
protocol = "stdio"
memory_mb = 16
usage_durability = "replicated"
{BRIEF}
"""
VOLUME = 'volumes = [{ name = "data", path = "data", size_mb = 8, durability = "replicated" }]\n'
TENANTS = 'tenants = { from = "header", max = 3, delete_after_ms = "90d" }\n'
# It passes its request to its accessory, which appends it to a list and returns the list.
GUESTBOOK = f"""\
command = ["python3", "app.py"]
protocol = "stdio"
memory_mb = 64
{BRIEF}

[accessories.db]
command = ["python3", "db.py"]
port = 5432
memory_mb = 64
volumes = [{{ name = "data", path = "data", size_mb = 8 }}]

[environments.staging]
env.MODE = "test"
"""
APP = """\
import os, socket, sys

db = socket.create_connection(os.environ["MUSTER_SERVICE_DB"].rsplit(":", 1))
db.sendall(sys.stdin.buffer.read() + b"\\n")
print(*db.makefile().read().split())
"""
DB = """\
import os, socketserver

class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        with open("data/names", "a+b") as names:
            names.write(self.rfile.readline())
            names.seek(0)
            self.wfile.write(names.read())

socketserver.TCPServer((os.environ.get("MUSTER_BIND_ADDRESS", ""), int(os.environ["PORT"])), Handler).serve_forever()
"""


class Studio(Tenant):
    """A team with a developer and a prepaid customer. The names of all that it adds begin with its own."""

    def add_all(self) -> None:
        self.release.skip(90)
        self.add_accounts()
        self.add_links()
        self.add_paths()
        self.add_credit()
        self.add_protection()
        self.add_tenants()
        self.add_accessories()
        self.add_notifications()
        self.add_restores()
        self.add_cancellation()
        # Otherwise its accessories would change the state as soon as the store opens. They end when the node restarts.
        self.limit_instances(0)
        self.release.readers[self.name] = ["/v1/audit", "/v1/notifications"]
        self.release.readers[f"{self.name}-developer"] = ["/v1/functions"]

    def add_accounts(self) -> None:
        name, call = self.name, self.node.call
        for account, role in [(name, "developer"), (f"{name}-developer", "developer"), (f"{name}-customer", "user")]:
            call("POST", "/v1/accounts", {"name": account, "role": role})
            self.release.keys[account] = call("POST", f"/v1/accounts/{account}/keys").json()["key"]
        call("PUT", f"/v1/accounts/{name}/members/{name}-developer", {"role": "developer"})

    def add_links(self) -> None:
        """The developer has a subject, the customer has an address, and the team has lost its link."""
        name, call = self.name, self.node.call
        call("PUT", f"/v1/accounts/{name}-developer/link", {"subject": f"{name}-subject"})
        call("PUT", f"/v1/accounts/{name}-customer/link", {"email": f"{name}@example.com"})
        call("PUT", f"/v1/accounts/{name}/link", {"subject": f"{name}-former"})
        call("DELETE", f"/v1/accounts/{name}/link")

    def add_paths(self) -> None:
        """The developer deploys and shares the function, so its version has an author."""
        self.call("PUT", "/v1/secrets/hook", b"sesame")
        spec: dict[str, Any] = {"command": ["faulty"], "memory_mb": 16, "scaling": {"keep_alive_ms": 1000, "window_ms": 500}}
        spec |= {"allowed_paths": ["/api", "/open", "/hook"], "public_paths": ["/open"], "stream_idle_ms": 60_000}
        spec |= {"webhook": {"scheme": "github", "secret": "hook", "paths": ["/hook"]}, "usage_durability": "replicated"}
        name, call, key = self.name, self.node.call, self.release.keys[f"{self.name}-developer"]
        call("PUT", f"/v1/functions/{name}-api", spec, key, Muster_As=name)
        call("PUT", f"/v1/accounts/{name}-customer/grants/{name}-api", {"actions": ["invoke"]}, key, Muster_As=name)

    def add_credit(self) -> None:
        """An invocation costs 1.00, and the customer has 2.00 left. The developer's credit has ended."""
        call, customer = self.node.call, f"{self.name}-customer"
        call("PUT", f"/v1/plans/{self.name}", {"model": "per_invocation", "currency": "EUR", "prices": {"million_invocations": "1000000"}})
        for account in [customer, f"{self.name}-developer"]:
            call("PUT", f"/v1/accounts/{account}/plan", {"plan": self.name})
            call("POST", f"/v1/accounts/{account}/credit", {"amount": "3.00", "reference": "payment-1"})
            self.paths += [f"/v1/accounts/{account}/credit"]
        call("DELETE", f"/v1/accounts/{self.name}-developer/credit")
        self.release.invoke(f"{self.name}-api/api", customer)
        until(lambda: float(self.node.get(f"/v1/accounts/{customer}/credit")["balance"]) == 2, "the invocation is paid")

    def add_protection(self) -> None:
        self.call("PUT", f"/v1/functions/{self.name}-api/protection")
        path = f"/v1/functions/{self.deploy('unprotected')}/protection"
        self.call("PUT", path)
        self.call("DELETE", path)

    def add_tenants(self) -> None:
        """`ada` has `milk tea`, and `bob` has `nails` and a job that is due in an hour. With `eve`, the app is at its limit."""
        app = self.up("notes", NOTES + VOLUME + TENANTS)
        for tenant, item in [("ada", "milk "), ("bob", "nails "), ("eve", "apple "), ("ada", "tea ")]:
            self.muster("invoke", app, "--tenant", tenant, "-d", item)
        self.muster("exec", app, "--tenant", "ada", "--", "true")
        [volume] = self.call("GET", f"/v1/volumes?function={app}&tenant=ada")
        key = self.release.keys[self.name]
        job = self.node.call("POST", f"/async-function/{app}", b"glue ", key, Muster_Tenant="bob", Muster_Delay="1h")
        self.facts["job"] = job.headers["Muster-Invocation-Id"]
        self.paths += [f"/v1/functions/{app}/tenants", f"/v1/invocations?function={app}", f"/v1/usage?function={app}&tenants=true"]
        self.paths += [f"/v1/volumes/{volume['id']}"]

    def add_accessories(self) -> None:
        """Production has `Ada Grace`, and staging has a clone from when it had `Ada`."""
        app = self.up("guestbook", GUESTBOOK, **{"app.py": APP, "db.py": DB})
        self.muster("invoke", app, "-d", "Ada")
        self.muster("up", app, "--environment", "staging", "--clone-data")
        check(self.muster("invoke", app, "-d", "Grace").split() == ["Ada", "Grace"], "the accessory lacks a name")

    def add_notifications(self) -> None:
        """The limit on tenants is a problem until `eve` is deleted. Both messages stay unsent, as those of a `Team`."""
        self.call("PUT", "/v1/notifications", {"url": f"http://127.0.0.1:{self.release.port_base}/hook"})
        self.await_unsent("problem")
        self.call("DELETE", f"/v1/functions/{self.name}-notes/tenant?tenant=eve")
        self.await_unsent("resolved")

    def await_unsent(self, kind: str) -> None:
        def is_unsent() -> bool:
            events = self.call("GET", "/v1/notifications")["unsent"]
            return any(event["kind"] == kind and f"`{self.name}-notes`" in event["text"] for event in events)

        until(is_unsent, f"a notification of the kind `{kind}` is due")

    def add_restores(self) -> None:
        """A copy of the app with tenants comes from a backup."""
        backup = self.node.call("GET", "/v1/cluster/backup").body
        restored = self.node.call("POST", f"/v1/functions/{self.name}-copy/restore?app={self.name}-notes", backup).json()
        check(not restored.get("failed"), f"the restore has failed: {restored}")
        self.paths += [f"/v1/functions/{self.name}-copy/tenants"]

    def add_cancellation(self) -> None:
        """The deletion of a free name overtakes the deployment that has this ticket."""
        self.facts["ticket"] = self.call("POST", "/v1/tickets")["id"]
        deleted = self.node.request("DELETE", f"/v1/functions/{self.name}-cancelled", key=self.release.keys[self.name])
        check(deleted.status == 404, f"the deletion returns {deleted.status}")

    def up(self, suffix: str, settings: str, **files: str) -> str:
        project = self.node.directory / f"{self.name}-{suffix}"
        project.mkdir()
        for name, text in (files | {"function.toml": f'name = "{project.name}"\n{settings}'}).items():
            (project / name).write_text(text)
        self.muster("up", project)
        return project.name
