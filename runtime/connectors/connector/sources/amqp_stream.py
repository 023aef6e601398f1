"""The position in one of RabbitMQ's stream queues.

Over AMQP 0-9-1 the broker remembers no offset, and an acknowledgement only asks for more. So the offset is kept as the
only message of a second queue. RabbitMQ's stream protocol would need a plugin, another port and another library.
"""

from __future__ import annotations

import json
import re
import time
from datetime import datetime, timezone
from typing import Any

import pika
from pika.exceptions import ChannelClosedByBroker

from ..message import fingerprint
from ..settings import Settings
from . import TIMEOUT_SECONDS, WAIT_SECONDS

OFFSET = "x-stream-offset"
PRECONDITION_FAILED = 406


def is_stream(connection: Any, queue: str) -> bool:
    """No method tells the type of a queue, but the other types refuse an offset."""
    server = connection._impl.server_properties
    version = tuple(map(int, re.findall(r"\d+", str(server.get("version")))))
    if "RabbitMQ" not in str(server.get("product")) or version < (3, 9):
        return False
    try:
        peek(connection, queue, "next", 0)
    except ChannelClosedByBroker as error:
        if error.reply_code != PRECONDITION_FAILED:
            raise
        return False
    return True


def entry_id(properties: Any, body: bytes) -> str:
    """Offsets begin again in a new stream with the same name."""
    return f"{properties.headers[OFFSET]}-{fingerprint(properties.message_id or '', str(properties.timestamp), body)}"


def offset_of(entry: str) -> int:
    return int(entry.partition("-")[0])


def peek(connection: Any, queue: str, offset: object, seconds: float) -> str | None:
    """The id of the first entry from this offset on."""
    found: list[str] = []
    # It stays open: closing would reject an entry that is on its way, which a stream answers by closing the connection.
    channel = connection.channel()
    channel.basic_qos(prefetch_count=1)
    channel.basic_consume(queue, lambda _, __, *entry: found.append(entry_id(*entry)), arguments={OFFSET: offset})
    deadline = time.monotonic() + seconds
    while not found and time.monotonic() < deadline:
        connection.process_data_events(WAIT_SECONDS)
    return found[0] if found else None


class Position:
    def __init__(self, connection: Any, settings: Settings) -> None:
        self._connection, self._stream = connection, settings.path
        self._queue = f"{settings.group}.offset.{fingerprint(settings.path)[:6]}"
        self._starts_at_newest = settings.starts_at_newest
        self._channel = connection.channel()
        self._channel.confirm_delivery()
        self._channel.queue_declare(self._queue, durable=True, arguments={"x-queue-type": "classic", "x-max-length": 1})
        self._first = 0
        #: `None` until a connector that skips the old entries has got a new one.
        self._next: int | None = None

    def resume(self) -> object:
        """Where to begin, as a value of `OFFSET`."""
        saved = self._load()
        length = self._channel.queue_declare(self._stream, passive=True).method.message_count
        first = peek(self._connection, self._stream, "first", TIMEOUT_SECONDS) if length else None
        self._first = offset_of(first) if first else 0
        if "since" in saved:
            return datetime.fromtimestamp(saved["since"], timezone.utc)  # noqa: UP017 - `UTC` needs Python 3.11
        if not saved and self._starts_at_newest:
            self._store({"since": time.time()})
            return "next"
        self._next = offset_of(saved["last"]) + 1 if saved and self._continues(saved["last"], length) else self._first
        return self._next

    def save(self, last: str) -> None:
        self._store({"last": last})
        self._next = offset_of(last) + 1

    def lag(self, length: int) -> int:
        """Too low by the entries that have expired since `resume`."""
        return 0 if self._next is None else self._first + length - self._next

    def _continues(self, last: str, length: int) -> bool:
        """Whether the stream still has this entry. If not, it has expired or the stream is a new one."""
        found = peek(self._connection, self._stream, offset_of(last), TIMEOUT_SECONDS)
        if found is None and offset_of(last) < self._first + length:
            raise TimeoutError("the stream does not deliver")
        return found == last

    def _load(self) -> Any:
        method, _, body = self._channel.basic_get(self._queue)
        if method is None:
            return {}
        self._channel.basic_reject(method.delivery_tag, requeue=True)
        return json.loads(body)

    def _store(self, position: dict[str, object]) -> None:
        self._channel.basic_publish("", self._queue, json.dumps(position), pika.BasicProperties(delivery_mode=2), mandatory=True)
