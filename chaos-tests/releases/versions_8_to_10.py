"""Makes a release store what cluster versions 8 to 10 add, for write_golden.py."""

import json
import time
import zipfile
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

from nodes import check, run, until

if TYPE_CHECKING:
    from write_golden import Release

SPEC: dict[str, Any] = {"command": ["faulty"], "scaling": {"keep_alive_ms": 1000, "window_ms": 500}}
HOUR_MS = 3_600_000
# Each command needs the secret.
PROCFILE = """\
web: test "$TOKEN" = sesame && exec faulty
release: test "$TOKEN" = sesame
mail: test "$TOKEN" = sesame && exec sleep 3600
"""


class Tenant:
    """An account. The names of all that it adds begin with its own."""

    def __init__(self, release: "Release", name: str) -> None:
        self.release, self.node, self.name = release, release.node, name
        self.paths = [f"/v1/accounts/{name}", f"/v1/accounts/{name}/limits"]
        self.facts: dict[str, Any] = {}

    def add_all(self) -> None:
        name, call = self.name, self.node.call
        call("POST", "/v1/accounts", {"name": name, "role": "developer"})
        self.release.keys[name] = call("POST", f"/v1/accounts/{name}/keys").json()["key"]
        call("PUT", f"/v1/accounts/reader/grants/{name}-*", {"actions": ["invoke"]})
        call("PUT", f"/v1/services/{name}", {"address": "127.0.0.1:1", "accounts": [name]})
        self.call("PUT", "/v1/secrets/token", b"sesame")
        call("POST", "/v1/cluster/rotation/peer-secret")
        until(lambda: not self.node.get("/v1/cluster/rotation").get("rotating"), "the keys are replaced")
        self.add_public_versions()
        self.add_every_setting()
        self.add_references()
        self.add_tickets()
        self.add_plan_changes()
        self.add_preemptions()
        self.add_failures()
        self.add_app()
        self.add_connector()
        # Otherwise its worker and its connector would change the state as soon as the store opens.
        self.stop_instances()
        self.release.readers[name] = ["/v1/secrets", f"/v1/decisions?function={name}-crashes"]

    def call(self, method: str, path: str, body: object = None, **headers: str) -> Any:
        return self.node.call(method, path, body, self.release.keys[self.name], **headers).json()

    def deploy(self, suffix: str, by: str | None = None, **spec: object) -> str:
        function = f"{self.name}-{suffix}"
        self.release.deploy(function, SPEC | spec, by or self.name)
        return function

    def muster(self, *arguments: object) -> str:
        home = self.node.directory
        env = {"MUSTER_URL": f"http://127.0.0.1:{self.node.port}", "MUSTER_KEY": self.release.keys[self.name]}
        env |= {"XDG_CACHE_HOME": str(home / "cache"), "XDG_CONFIG_HOME": str(home / "config")}
        env |= {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(home)}
        return run(self.release.binaries / "muster", *arguments, env=env, cwd=home, input="")

    def limit_instances(self, count: int | None) -> None:
        self.node.call("PUT", f"/v1/accounts/{self.name}/limits", {"instances": count})

    def stop_instances(self) -> None:
        self.limit_instances(0)
        self.await_decision(f"{self.name}-falls-back", "continues to serve")
        self.release.start_at(datetime.fromtimestamp(time.time() + self.release.shift_s + 60, UTC).isoformat())
        self.release.await_idle()

    def await_decision(self, function: str, words: str) -> None:
        path = f"/v1/decisions?function={function}"
        until(lambda: any(words in found["reason"] for found in self.node.get(path)), f"{path} has `{words}`")

    def add_public_versions(self) -> None:
        for number, public in enumerate([False, True, True], 1):
            function = self.deploy("opened", public=public, env={"NUMBER": str(number)})
        for public in [True, False]:
            self.deploy("closed", public=public)
        path = f"/v1/functions/{function}"
        aliases: dict[str, Any] = {"first": {"weights": {"1": 100}}, "staff": {"weights": {"3": 100}}}
        aliases["split"] = {"weights": {"2": 70, "3": 30}, "sticky": True, "rollback_above": 0.5}
        edit = {"aliases": aliases, "settings": {"2": {"description": "published"}, "staff": {"public": False}}}
        self.call("PATCH", f"{path}/settings", {"if_revision": self.node.get(f"{path}/settings")["revision"], **edit})
        self.paths += [f"{path}/aliases", f"{path}/settings", f"{path}/grants"]

    def add_every_setting(self) -> None:
        """No node has its labels, so its release command stays due. It lacks what excludes `image` or `readiness_path`."""
        name, target = self.name, f"{self.name}-opened"
        path = f"/v1/functions/{self.deploy('full', protocol='lines')}"
        self.call("PUT", f"{path}/aliases/live", {"weights": {"1": 100}})
        spec = json.loads(Path(__file__).with_name("every_setting.json").read_text())
        spec |= {"calls": [target], "sends_events_to": target, "on_success": target, "services": [name]}
        spec |= {"routes": [{"host": f"{name}.example", "path": "/api", "alias": "live"}], "command": None}
        self.deploy("full", by="root", **spec)
        self.call("POST", f"{path}/schedules/yearly/pause")
        self.paths += [f"{path}/schedules"]

    def add_references(self) -> None:
        """A target changes its owner. One of two functions and one of two async invocations follow it."""
        target = self.deploy("moved")
        # The owner's own async invocations would move with the target.
        sender = self.release.keys["bob"]
        for account in [self.name, "bob"]:
            self.node.call("PUT", f"/v1/accounts/{account}/grants/{target}", {"actions": ["invoke"]})
        for suffix in ["stays", "follows"]:
            self.deploy(suffix, calls=[target], env={"MODE": "reach"})
            accepted = self.node.call("POST", f"/async-function/{target}", suffix.encode(), sender, Muster_Delay="1h")
            self.facts[suffix] = accepted.headers["Muster-Invocation-Id"]
        owner = {"account": "alice"}
        self.node.call("PUT", f"/v1/functions/{target}/owner", owner)
        self.call("PUT", f"/v1/functions/{self.name}-follows/targets/{target}", owner)
        self.node.call("PUT", f"/v1/invocations/{self.facts['follows']}/recipient", owner, sender)
        self.paths += [f"/v1/invocations?function={target}", f"/v1/functions/{target}/uses"]

    def add_tickets(self) -> None:
        self.facts["tickets"] = [self.call("POST", "/v1/tickets")["id"] for _ in range(2)]
        self.call("POST", "/v1/tickets/claim", {"functions": [f"{self.name}-closed"]}, Muster_Ticket=str(self.facts["tickets"][1]))
        self.node.call("PUT", f"/v1/functions/{self.name}-stays/routes", {"routes": [{"host": f"stays.{self.name}.example"}]})

    def add_plan_changes(self) -> None:
        name, call = self.name, self.node.call
        plan = {"model": "per_invocation", "currency": "EUR", "prices": {"million_invocations": "1"}}
        call("PUT", f"/v1/plans/{name}", plan)
        call("PUT", f"/v1/accounts/{name}/plan", {"plan": name})
        for month in [8, 9]:
            call("PUT", f"/v1/plans/{name}", plan | {"from": f"2026-0{month}-01T00:00:00Z", "prices": {"million_invocations": str(month)}})
        call("POST", "/v1/plan-changes/cancel", {"plan": name, "from": "2026-08-01T00:00:00Z"})
        call("PUT", f"/v1/accounts/{name}/plan", {"plan": "team", "from": "2026-10-01T00:00:00Z"})
        call("POST", "/v1/plan-changes/move", {"account": name, "to": "2026-11-01T00:00:00Z"})
        call("POST", f"/v1/statements/{name}/corrections", {"amount": "-2.50", "reason": "a trial", "period": "2026-06"})

    def add_preemptions(self) -> None:
        """The decisions of two functions name each other. The accounts `giver` and `taker` each know only one."""
        self.limit_instances(1)
        giver, taker = self.deploy("giver", env={"WORK_MS": "200"}), self.deploy("taker")
        for account, function in [("giver", giver), ("taker", taker)]:
            self.node.call("PUT", f"/v1/accounts/{account}/grants/{function}", {"actions": ["manage"]})
        self.release.invoke(giver, self.name)
        with ThreadPoolExecutor() as pool:
            taking = pool.submit(self.release.invoke, taker, self.name)
            while not taking.done():
                self.release.invoke(giver, self.name)
            taking.result()
        self.await_decision(giver, f"room for `{taker}`")
        self.await_decision(taker, f"`{giver}` gave the room")
        self.limit_instances(None)

    def add_failures(self) -> None:
        """Only the output has `hunter2`, and no spec."""
        fail = "echo login failed: hunter$((1 + 1)) >&2; exit 3"
        self.release.invoke(self.deploy("unreleased"), self.name)
        path = f"/v1/functions/{self.deploy('unreleased', release=fail)}"
        until(lambda: self.node.get(path)["health"] == "release_failed", "the release command has failed")
        self.release.invoke(self.deploy("falls-back", scaling={"min": 1}), self.name)
        for suffix in ["crashes", "falls-back"]:
            self.await_decision(self.deploy(suffix, command=["sh", "-c", fail], scaling={"min": 1}), "hunter2")

    def add_app(self) -> None:
        project = self.node.directory / f"{self.name}-app"
        project.mkdir()
        (project / "Procfile").write_text(PROCFILE)
        self.muster("up", project, "--env", "TOKEN=sesame")
        with (project / "function.toml").open("a") as file:
            file.write('\n[secret_env]\nTOKEN = "token"\n')
        self.muster("up", project, "--no-env", "TOKEN", "--public")
        check(self.muster("exec", project.name, "--", "printenv", "TOKEN") == "sesame\n", "the app lacks its secret")
        self.facts["function.toml"] = (project / "function.toml").read_text()

    def add_connector(self) -> None:
        """One message waits for its retry, and one behind it. By then, their alias has a version that works."""
        retry = {"min_wait_ms": HOUR_MS, "max_wait_ms": HOUR_MS}
        target = self.deploy("orders", retry=retry, env={"MODE": "nonsense"})
        alias, messages = f"/v1/functions/{target}/aliases/live", f"/v1/invocations?function={target}"
        self.call("PUT", alias, {"weights": {"1": 100}})
        modules = {"redis/backoff.py": "NoBackoff = object", "redis/retry.py": "def Retry(*_): pass"}
        modules["redis/__init__.py"] = Path(__file__).with_name("fake_redis.py").read_text()
        write_wheel(self.node.directory, "redis", modules)
        write_wheel(self.node.directory, "async_timeout", {})
        self.muster("connect", f"{self.name}-feed", "--from", f"redis://:sesame@{self.name}.internal:1/orders", "--to", f"{target}:live")
        until(lambda: [found["state"] for found in self.node.get(messages)] == ["queued", "retrying"], "a message has failed")
        self.deploy("orders", retry=retry)
        self.call("PUT", alias, {"weights": {"2": 100}})
        self.facts["messages"] = [found["id"] for found in reversed(self.node.get(messages))]
        self.paths += [messages]


def write_wheel(directory: Path, name: str, files: dict[str, str]) -> None:
    about = {"METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: 5\n", "RECORD": ""}
    about["WHEEL"] = "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n"
    with zipfile.ZipFile(directory / f"{name}-5-py3-none-any.whl", "w") as wheel:
        for path, text in (files | {f"{name}-5.dist-info/{file}": text for file, text in about.items()}).items():
            wheel.writestr(path, text)
