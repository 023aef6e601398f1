"""Redis Streams: a consumer group with one consumer, whose name all instances share."""

from __future__ import annotations

import base64
import contextlib
import json
import time
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from ..message import Message, as_text, fingerprint
from ..settings import Settings
from ..status import log
from . import TIMEOUT_SECONDS, WAIT_SECONDS, WINDOW, WINDOW_BYTES, Unsupported

CONSUMER = "muster"
#: Another consumer of the group may still work on an entry that it has had for less than this.
ABANDONED_SECONDS = 5
CLAIM_EVERY_SECONDS = 1
Entry = tuple[bytes, dict[bytes, bytes]]


class Consumer:
    #: Whether any connection of this process has had the group.
    has_read = False

    def __init__(self, settings: Settings) -> None:
        self._settings, self._stream, self._group = settings, settings.path, settings.group
        self._has_pending = True
        self._opened_at = self._claim_due = time.monotonic()
        # Redis limits a response by entries, not by bytes. So this begins small, and grows while the entries are small too.
        self._count = 1

    def open(self) -> None:
        settings = self._settings
        self._client = redis.Redis(
            settings.verified_host(),
            settings.port,
            int(settings.options.get("db", 0)),
            username=settings.user,
            password=settings.password,
            socket_timeout=TIMEOUT_SECONDS,
            socket_connect_timeout=TIMEOUT_SECONDS,
            retry=Retry(NoBackoff(), 0),
            protocol=2,
            ssl=settings.tls,
            ssl_check_hostname=True,
            ssl_ca_certs=settings.ca_file,
            ssl_certfile=settings.cert_file,
        )
        self._check_server()
        # At `maxmemory`, Redis refuses to create a group even if it exists, but still lets it read.
        if self._group_info() is None:
            self._create_group()
        Consumer.has_read = True

    def fetch(self) -> list[Message]:
        if time.monotonic() >= self._claim_due:
            # The entries of a consumer that has just stopped come first. One that keeps running must not stop this one.
            if not self._claim() and time.monotonic() < self._opened_at + ABANDONED_SECONDS:
                time.sleep(WAIT_SECONDS)
                return []
            self._claim_due = time.monotonic() + CLAIM_EVERY_SECONDS
        entries: list[Entry] = []
        if not self._has_pending:
            entries = self._read(">", int(WAIT_SECONDS * 1000))
            # Another instance, such as the one that this replaces, may have got older entries meanwhile.
            self._has_pending = bool(entries) and self._client.xpending(self._stream, self._group)["min"] != entries[0][0]
        if self._has_pending:
            entries = self._read("0", None)
            self._has_pending = bool(entries)
        messages = [self._message(*entry) for entry in entries]
        if messages:
            largest = max(len(message.data) for message in messages)
            self._count = max(1, min(2 * self._count, WINDOW, WINDOW_BYTES // (largest + 1)))
        return messages

    def acknowledge(self, messages: list[Message]) -> None:
        self._client.xack(self._stream, self._group, *(message.receipt for message in messages))

    def keep_alive(self) -> None:
        pass

    def lag(self) -> int:
        group = self._group_info()
        if group is None:
            raise LookupError("the stream or its group was deleted")
        # Redis counts entries that were trimmed unread. It has no count before version 7, or after a deletion in the middle.
        last, counted = group["last-delivered-id"], group.get("lag")
        if counted == 0:
            return int(group["pending"])
        following = self._client.xrange(self._stream, last, count=2 if counted else self._count + 1)
        seen = sum(entry_id != last for entry_id, _ in following)
        return int(group["pending"] + (max(seen, counted or 0) if seen else 0))

    def close(self) -> None:
        self._client.close()

    def _check_server(self) -> None:
        server: dict[bytes, Any] = {}
        # Any user may send `HELLO`, but Redis 5 does not know it.
        with contextlib.suppress(redis.ResponseError):
            words = self._client.execute_command("HELLO", 2)
            server = {words[at]: words[at + 1] for at in range(0, len(words), 2)}
        if server.get(b"mode") in (b"cluster", b"sentinel"):
            raise Unsupported(f"Redis {server[b'mode'].decode().title()} is not supported, only a primary and its replicas")
        if server.get(b"role") == b"replica":
            raise ConnectionError(f"{self._settings.hosts[0]} is a replica")

    def _group_info(self) -> Any:
        try:
            groups = self._client.xinfo_groups(self._stream)
        except redis.ResponseError as error:
            if "no such key" not in str(error):
                raise
            return None
        return next((group for group in groups if as_text(group["name"]) == self._group), None)

    def _create_group(self) -> None:
        start, read = "0", None
        # A group that vanishes went with its stream, so all entries of the next stream are new.
        if self._settings.starts_at_newest and not Consumer.has_read:
            with contextlib.suppress(redis.ResponseError):
                start = "$"
                stream = self._client.xinfo_stream(self._stream)
                # Without the number of skipped entries, Redis cannot tell the lag.
                start, read = stream["last-generated-id"], stream.get("entries-added")
        self._client.xgroup_create(self._stream, self._group, start, mkstream=True, entries_read=read)

    def _claim(self) -> bool:
        """Takes over what other consumers have left pending. Returns whether that was all."""
        for other in self._client.xpending(self._stream, self._group)["consumers"]:
            if as_text(other["name"]) == CONSUMER:
                continue
            for _ in range(0, other["pending"], WINDOW):
                pending = self._client.xpending_range(self._stream, self._group, "-", "+", WINDOW, other["name"])
                if ids := [entry["message_id"] for entry in pending]:
                    self._client.xclaim(self._stream, self._group, CONSUMER, ABANDONED_SECONDS * 1000, ids, justid=True)
                    self._has_pending = True
        return all(as_text(other["name"]) == CONSUMER for other in self._client.xpending(self._stream, self._group)["consumers"])

    def _read(self, after: str, block_ms: int | None) -> list[Entry]:
        streams = self._client.xreadgroup(self._group, CONSUMER, {self._stream: after}, self._count, block_ms)
        return list(streams[0][1]) if streams else []

    def _message(self, entry_id: bytes, fields: dict[bytes, bytes]) -> Message:
        options, name = self._settings.options, entry_id.decode()
        if not fields:
            log(f"entry {name} was deleted from the stream before it was acknowledged")
        data = fields.get(options["field"].encode()) if "field" in options else None
        key, content_type = fields.get(options.get("key", "key").encode()), None
        others = {} if data is None else {field: value for field, value in fields.items() if field != options["field"].encode()}
        if data is None:
            pairs = {field.decode(errors="backslashreplace"): json_value(value) for field, value in fields.items()}
            data, content_type = json.dumps(pairs, ensure_ascii=False).encode(), "application/json"
        return Message(
            # A publisher may number the entries itself, and begin again in a new stream.
            id=f"{name}-{fingerprint(data)}",
            key=key or self._stream,
            subject=self._stream,
            data=data,
            receipt=entry_id,
            content_type=content_type,
            headers=others,
            properties={"key": key},
            is_skipped=not fields,
        )


def json_value(value: bytes) -> Any:
    text = as_text(value)
    return {"base64": base64.b64encode(value).decode()} if text is None else text
