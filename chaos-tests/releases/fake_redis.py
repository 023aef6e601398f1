"""Takes the place of the library `redis` in a connector, so that golden files hold no code of other projects.

It has no connection. Its only stream has the same two entries in each process.
"""

import time
from typing import Any

Entry = tuple[bytes, dict[bytes, bytes]]


class ResponseError(Exception):
    pass


class Redis:
    def __init__(self, *_: object, **__: object) -> None:
        self.entries = {b"1-0": {b"item": b"tea"}, b"2-0": {b"item": b"milk"}}
        self.groups: list[dict[str, Any]] = []

    def execute_command(self, *_: object) -> None:
        raise ResponseError

    def xgroup_create(self, _stream: str, group: str, *_: object, **__: object) -> None:
        self.groups.append({"name": group.encode(), "last-delivered-id": b"2-0", "lag": 0, "pending": 0})

    def xinfo_groups(self, _stream: str) -> list[dict[str, Any]]:
        return self.groups

    def xpending(self, *_: object) -> dict[str, Any]:
        return {"consumers": [], "min": None}

    def xreadgroup(self, *_: object) -> list[tuple[bytes, list[Entry]]]:
        time.sleep(0.1)  # like a blocking read
        return [(b"orders", list(self.entries.items()))]

    def xack(self, _stream: str, _group: str, *ids: bytes) -> None:
        for entry in ids:
            del self.entries[entry]

    def close(self) -> None:
        pass
