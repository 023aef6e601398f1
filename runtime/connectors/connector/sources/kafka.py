"""Kafka: reads all partitions, and commits the offsets to a group.

The consumer does not join the group. So a successor need not wait for a rebalance, and while two instances run, each reads
every partition without a gap.
"""

from __future__ import annotations

import contextlib
import time
from collections import defaultdict, deque
from collections.abc import Iterable
from typing import Any

import confluent_kafka
from confluent_kafka import (
    OFFSET_BEGINNING,
    OFFSET_END,
    KafkaError,
    KafkaException,
    TopicPartition,
)

from ..message import Message, fingerprint
from ..settings import Settings
from . import TIMEOUT_SECONDS, WAIT_SECONDS, WINDOW, WINDOW_BYTES
from .relay import relay_from_loopback

#: How often to look for new partitions, and for the ends of all. The library learns of new records only while it fetches.
REFRESH_SECONDS = 5
#: The offsets of a group without members expire `offsets.retention.minutes` after their last commit, which is at least 1.
RENEW_SECONDS = 20
#: The memory of a record besides its value, key and headers, and of a header besides its name and value.
OVERHEAD_BYTES = 1024
HEADER_OVERHEAD_BYTES = 128


class Consumer:
    def __init__(self, settings: Settings) -> None:
        self._settings, self._topic = settings, settings.path
        #: The first offset of each partition that is not acknowledged. Negative if none was committed.
        self._next: dict[int, int] = {}
        #: The offset after the last record that the library has delivered, and the last end that it has reached.
        self._delivered: dict[int, int] = {}
        self._reached: dict[int, int] = {}
        #: The offsets at which the partitions began and ended at the last refresh.
        self._starts: dict[int, int] = {}
        self._ends: dict[int, int] = {}
        self._unread: defaultdict[int, deque[Message]] = defaultdict(deque)
        self._unread_bytes = 0
        self._renewal_due = 0.0
        self._last_error: Any = None
        self._failure: Any = None

    def open(self) -> None:
        for host in self._settings.hosts:
            if host.host.endswith(".internal"):
                relay_from_loopback(host.host, host.port)
        callbacks = {"error_cb": self._on_error, "on_commit": self._on_commit}
        self._client = confluent_kafka.Consumer({**configuration(self._settings), **callbacks})
        # A request only times out. The callback learns the cause, such as a wrong password, and does so sooner.
        for seconds in (1, TIMEOUT_SECONDS):
            try:
                return self._assign(seconds)
            except KafkaException as error:
                self._client.poll(0)
                if self._failure or seconds == TIMEOUT_SECONDS:
                    raise ConnectionError((self._last_error or error.args[0]).str()) from None

    def fetch(self) -> list[Message]:
        self.keep_alive()
        self._receive()
        # The library delivers long runs of one partition, whose records may all have one key. So partitions take turns.
        messages: list[Message] = []
        while self._unread and len(messages) < WINDOW:
            for partition, records in list(self._unread.items()):
                self._unread_bytes -= memory_of(records[0])
                messages.append(records.popleft())
                if not records:
                    del self._unread[partition]
        return messages

    def acknowledge(self, messages: list[Message]) -> None:
        offsets = dict(message.receipt for message in messages)
        self._client.commit(offsets=[TopicPartition(self._topic, *offset) for offset in offsets.items()], asynchronous=True)
        self._next.update(offsets)

    def keep_alive(self) -> None:
        if time.monotonic() > self._refresh_due:
            self._assign(TIMEOUT_SECONDS)
        if time.monotonic() > self._renewal_due:
            self._renewal_due = time.monotonic() + RENEW_SECONDS
            if offsets := [TopicPartition(self._topic, *position) for position in self._next.items() if position[1] >= 0]:
                self._client.commit(offsets=offsets, asynchronous=False)

    def lag(self) -> int:
        lag = 0
        for partition, offset in self._next.items():
            delivered = self._delivered.get(partition, offset)
            _, fetched_end = self._client.get_watermark_offsets(TopicPartition(self._topic, partition), cached=True)
            end = max(fetched_end, self._ends.get(partition, -1))
            # The markers of transactions have offsets too, but are never delivered.
            position = max(offset, self._starts.get(partition, 0), self._reached.get(partition, 0) if delivered == offset else 0)
            # A partition whose end is unknown may have records.
            lag += max(end - position, int(end < 0 or delivered != offset))
        return lag

    def close(self) -> None:
        self._client.close()

    def _assign(self, seconds: int) -> None:
        topic = self._client.list_topics(self._topic, seconds).topics[self._topic]
        if topic.error:
            raise LookupError(f"{self._topic}: {topic.error.str()}")
        new = [TopicPartition(self._topic, partition) for partition in topic.partitions if partition not in self._next]
        if new:
            committed = self._client.committed(new, TIMEOUT_SECONDS)
            # All records of a partition that is added later are new.
            if self._settings.starts_at_newest and not self._next and all(position.offset < 0 for position in committed):
                ends = self._offsets(topic.partitions, OFFSET_END, TIMEOUT_SECONDS)
                committed = [TopicPartition(self._topic, partition, ends[partition]) for partition in topic.partitions]
                self._client.commit(offsets=committed, asynchronous=False)
            self._client.incremental_assign(committed)
            self._next.update((position.partition, position.offset) for position in committed)
        # A partition without a leader must not stop the others.
        led = [number for number, partition in topic.partitions.items() if partition.leader >= 0]
        with contextlib.suppress(KafkaException):
            self._starts.update(self._offsets(led, OFFSET_BEGINNING, 1))
            self._ends.update(self._offsets(led, OFFSET_END, 1))
        self._refresh_due = time.monotonic() + REFRESH_SECONDS

    def _offsets(self, partitions: Iterable[int], which: int, seconds: int) -> dict[int, int]:
        found = self._client.offsets_for_times([TopicPartition(self._topic, partition, which) for partition in partitions], seconds)
        return {position.partition: position.offset for position in found if not position.error}

    def _receive(self) -> None:
        while self._unread_bytes < WINDOW_BYTES:
            record = self._client.poll(0 if self._unread else WAIT_SECONDS)
            if self._failure:
                raise ConnectionError(self._failure.str())
            if record is None:
                return
            if not record.error():
                message = convert(record)
                self._unread[record.partition()].append(message)
                self._unread_bytes += memory_of(message)
                self._delivered[record.partition()] = record.offset() + 1
            elif record.error().code() == KafkaError._PARTITION_EOF:
                self._reached[record.partition()] = record.offset()
            else:
                raise ConnectionError(record.error().str())

    def _on_error(self, error: Any) -> None:
        """The library recovers from the loss of single brokers."""
        if error.code() != KafkaError._ALL_BROKERS_DOWN:
            self._last_error = error
        if error.fatal() or error.code() in (KafkaError._ALL_BROKERS_DOWN, KafkaError._AUTHENTICATION):
            self._failure = self._last_error or error

    def _on_commit(self, error: Any, _partitions: Any) -> None:
        self._failure = self._failure or error


def configuration(settings: Settings) -> dict[str, object]:
    transport = "ssl" if settings.tls else "plaintext"
    config = {
        "bootstrap.servers": ",".join(map(str, settings.hosts)),
        "client.id": settings.group,
        "group.id": settings.group,
        "enable.auto.commit": False,
        "auto.offset.reset": "earliest",
        "enable.partition.eof": True,
        # Other requests to a broker wait behind a fetch.
        "fetch.wait.max.ms": 100,
        "queued.max.messages.kbytes": WINDOW_BYTES >> 10,
        "fetch.max.bytes": WINDOW_BYTES,
        "fetch.queue.backoff.ms": 10,
        # It limits how long `close` waits for a commit.
        "session.timeout.ms": 6000,
        "socket.keepalive.enable": True,
        "enable.metrics.push": False,
        # Errors arrive through the callback, and are logged once.
        "log_level": 0,
        "security.protocol": f"sasl_{transport}" if settings.user else transport,
        "sasl.mechanism": settings.user and settings.options.get("mechanism", "PLAIN"),
        "sasl.username": settings.user,
        "sasl.password": settings.password,
        "ssl.ca.location": settings.ca_file,
        "ssl.certificate.location": settings.cert_file,
        "ssl.key.location": settings.cert_file,
    }
    return {name: value for name, value in config.items() if value is not None}


def convert(record: Any) -> Message:
    partition, offset, data = record.partition(), record.offset(), record.value() or b""
    _, time_ms = record.timestamp()
    return Message(
        # Offsets begin again in a new topic with the same name, and a publisher may set the time.
        id=f"{partition}-{offset}-{fingerprint(str(time_ms), record.key() or b'', data)}",
        key=record.key() or f"partition-{partition}",
        subject=record.topic(),
        data=data,
        receipt=(partition, offset + 1),
        time=time_ms / 1000,
        headers=headers_of(record),
        properties={"tombstone": "true" if record.value() is None else None, "partition": partition, "offset": offset, "key": record.key()},
    )


def headers_of(record: Any) -> dict[str, bytes | None]:
    """The library fails at a name that is not UTF-8. Such a record passes without its headers."""
    try:
        return dict(record.headers() or ())
    except (UnicodeDecodeError, SystemError):
        return {}


def memory_of(message: Message) -> int:
    headers = sum(len(name) + len(value or b"") + HEADER_OVERHEAD_BYTES for name, value in message.headers.items())
    return len(message.data) + len(message.key) + headers + OVERHEAD_BYTES
