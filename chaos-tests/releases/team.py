"""A team with an app, a limit, two members and a former one, for rolling_upgrade.py."""

from nodes import Node, check

SPEC = {"command": ["faulty"], "memory_mb": 16, "cpu_millis": 20}
ROLES = {"dan": "developer", "vera": "viewer", "former": "developer"}
# What each person may do as the team: the request and its status. The team's limit is one function.
ACCESS = [
    ("dan", "GET", "/function/kiosk", None, 200),
    ("dan", "PUT", "/v1/functions/kiosk", SPEC, 200),
    ("dan", "PUT", "/v1/functions/second", SPEC, 409),
    ("dan", "PUT", "/v1/accounts/store/members/dan", {"role": "manager"}, 403),
    ("dan", "GET", "/function/echo", None, 403),
    ("vera", "GET", "/function/kiosk", None, 200),
    ("vera", "PUT", "/v1/functions/kiosk", SPEC, 403),
    ("former", "GET", "/function/kiosk", None, 403),
]


class Team:
    def __init__(self, node: Node) -> None:
        self.node = node
        self.keys: dict[str, str] = {}
        self.members: object = None

    def create(self) -> None:
        self.node.call("POST", "/v1/accounts", {"name": "store", "role": "developer"})
        self.node.call("PUT", "/v1/accounts/store/limits", {"functions": 1})
        for person, role in ROLES.items():
            self.keys[person] = self.node.create_account(person)
            self.node.call("PUT", f"/v1/accounts/store/members/{person}", {"role": role})
        self.node.call("PUT", "/v1/functions/kiosk", SPEC, self.keys["former"], Muster_As="store")
        self.node.call("DELETE", "/v1/accounts/store/members/former")
        self.members = self.node.get("/v1/accounts/store/members")

    def verify(self) -> None:
        members = self.node.get("/v1/accounts/store/members")
        check(members == self.members, f"the team has the members {members}, not {self.members}")
        for person, method, path, body, expected in ACCESS:
            response = self.node.request(method, path, body, self.keys[person], Muster_As="store")
            check(response.status == expected, f"{method} {path} by {person}: {response.status} {response.body!r}, not {expected}")
