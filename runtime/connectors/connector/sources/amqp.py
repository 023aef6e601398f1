"""AMQP 0-9-1, as RabbitMQ speaks it. The consumer is exclusive, because a second one would overtake the first."""

from __future__ import annotations

import contextlib
import re
import time
from collections import deque
from typing import Any

import pika
import pika.data

from ..message import Message, fingerprint, short
from ..settings import Settings
from . import (
    HEARTBEAT_SECONDS,
    TIMEOUT_SECONDS,
    WINDOW,
    WINDOW_BYTES,
    Inbox,
    Resubscribe,
    Unsupported,
)
from .amqp_stream import OFFSET, Position, entry_id, is_stream

#: How long the connection may stay unread. No heartbeat is sent meanwhile, and RabbitMQ gives up a write after 30 s.
UNREAD_MAX_SECONDS = 5
#: The prefetch for a slow target. What is prefetched returns as a redelivery after an interruption, and a republished copy
#: then looks like its original.
SLOW_PREFETCH = 32
#: A target is fast while it takes so many messages within so many seconds.
FAST_MESSAGES, FAST_SECONDS = 128, 5
#: Headers that differ between the deliveries of one message.
DELIVERY_HEADERS = ("x-delivery-count", "x-acquired-count")


class Consumer:
    #: The most messages that the broker may send ahead. It outlasts a connection, and is lower while messages are large.
    prefetch = WINDOW

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._inbox = Inbox(self._read)
        self._unacknowledged = 0
        self._acknowledged_at: deque[float] = deque(maxlen=FAST_MESSAGES)
        #: The unacknowledged messages of a subscription that was replaced.
        self._inherited = 0
        self._small_in_a_row = 0
        self._read_at = time.monotonic()
        self._position: Position | None = None
        self._connections = contextlib.ExitStack()

    def open(self) -> None:
        settings, tls = self._settings, self._settings.tls_context()
        parameters = pika.ConnectionParameters(
            settings.host,
            settings.port,
            settings.options.get("vhost", "/"),
            pika.PlainCredentials(settings.user or "guest", settings.password or "guest"),
            ssl_options=tls and pika.SSLOptions(tls, settings.tls_name),
            heartbeat=HEARTBEAT_SECONDS,
            socket_timeout=TIMEOUT_SECONDS,
            blocked_connection_timeout=TIMEOUT_SECONDS,
            client_properties={"connection_name": settings.group},
        )
        self._connection = self._connections.enter_context(pika.BlockingConnection(parameters))
        # On the first connection, a response would come after all prefetched messages, which may not fit into memory.
        for_requests = self._connections.enter_context(pika.BlockingConnection(parameters))
        self._for_lag = for_requests.channel()
        how: dict[str, object] = {"exclusive": True}
        if is_stream(for_requests, settings.path):
            self._position = Position(for_requests, settings)
            how = {"arguments": {OFFSET: self._position.resume()}}
        elif settings.starts_at_newest:
            raise Unsupported("`start=newest` is not supported for this queue, only for a stream queue: purge the queue instead")
        self._channel = self._connection.channel()
        self._subscribe(**how)

    def fetch(self) -> list[Message]:
        if Consumer.prefetch < WINDOW <= self._small_in_a_row:
            resubscribe(WINDOW)
        return self._inbox.take()

    def acknowledge(self, messages: list[Message]) -> None:
        self._adapt_prefetch()
        accepted = None
        for message in messages:
            if message.is_set_aside and not self._position:
                # It goes to the queue's dead letter exchange, if there is one.
                self._channel.basic_reject(message.receipt, requeue=False)
            else:
                accepted = message
        if accepted:
            if self._position and accepted.id:
                self._position.save(accepted.id)
            self._channel.basic_ack(accepted.receipt, multiple=True)
        self._unacknowledged -= len(messages)
        self._inherited = max(0, self._inherited - len(messages))
        self._acknowledged_at.extend([time.monotonic()] * len(messages))

    def keep_alive(self) -> None:
        self._inbox.fill()
        if time.monotonic() > self._read_at + UNREAD_MAX_SECONDS:
            resubscribe(max(1, len(self._inbox) // 2))

    def lag(self) -> int:
        self._inbox.fill()
        length: int = self._for_lag.queue_declare(self._settings.path, passive=True).method.message_count
        return max(self._position.lag(length), self._unacknowledged) if self._position else length + self._unacknowledged

    def close(self) -> None:
        self._connections.close()

    def _subscribe(self, **how: object) -> None:
        self._prefetch, self._inherited = self._wanted_prefetch(), self._unacknowledged
        self._channel.basic_qos(prefetch_count=self._prefetch)
        self._tag = self._channel.basic_consume(self._settings.path, self._on_message, **how)

    def _wanted_prefetch(self) -> int:
        times = self._acknowledged_at
        is_fast = len(times) == FAST_MESSAGES and time.monotonic() < times[0] + FAST_SECONDS
        return Consumer.prefetch if is_fast or self._position else min(Consumer.prefetch, SLOW_PREFETCH)

    def _adapt_prefetch(self) -> None:
        """Only while the prefetch is used up, because the library would requeue a message that is on its way."""
        if self._wanted_prefetch() != self._prefetch and not self._inherited:
            self._inbox.fill()
            if self._unacknowledged == self._prefetch:
                self._channel.basic_cancel(self._tag)
                self._subscribe(exclusive=True)

    def _read(self, seconds: float) -> None:
        self._connection.process_data_events(seconds)
        self._read_at = time.monotonic()
        if not self._channel.is_open or not self._channel.consumer_tags:
            raise ConnectionError("the broker has cancelled the consumer: the queue was deleted, or `consumer_timeout` has passed")

    def _on_message(self, _channel: Any, method: Any, properties: Any, body: bytes) -> None:
        key = method.routing_key or self._settings.path
        self._unacknowledged += 1
        self._small_in_a_row = self._small_in_a_row + 1 if len(body) < WINDOW_BYTES // WINDOW // 2 else 0
        self._inbox.add(
            Message(
                id=entry_id(properties, body) if self._position else message_id(key, properties, body),
                key=key,
                subject=short(key),
                data=body,
                receipt=method.delivery_tag,
                content_type=properties.content_type,
                time=properties.timestamp,
                headers=properties.headers or {},
                properties={
                    "contentencoding": properties.content_encoding,
                    "replyto": properties.reply_to,
                    "correlationid": properties.correlation_id,
                    "messageid": properties.message_id,
                    "messagetype": properties.type,
                    "appid": properties.app_id,
                    "userid": properties.user_id,
                    "priority": properties.priority,
                    "expiration": properties.expiration,
                    "exchange": method.exchange,
                },
                is_first_delivery=not self._position and not method.redelivered,
            )
        )


def resubscribe(prefetch: int) -> None:
    """RabbitMQ cannot change the limit of a consumer."""
    Consumer.prefetch = prefetch
    raise Resubscribe(f"the size of the messages allows {prefetch} unacknowledged ones")


def message_id(key: str | bytes, properties: Any, body: bytes) -> str | None:
    """Delivery tags begin again with each channel, so only the publisher can give an id."""
    if not properties.message_id:
        return None
    headers = sorted(repr(pair) for pair in (properties.headers or {}).items() if pair[0] not in DELIVERY_HEADERS)
    rest = repr((properties.timestamp, properties.correlation_id, properties.reply_to))
    return f"{short(properties.message_id)}-{fingerprint(key, body, rest, *headers)}"


def decode_table(encoded: bytes, offset: int, strictly: Any = pika.data.decode_table) -> Any:
    """The library closes the connection at headers that it cannot decode, such as deeply nested ones. This omits them."""
    try:
        return strictly(encoded, offset)
    except Exception:  # noqa: BLE001 - the errors differ between the library's versions
        end = offset + 4 + int.from_bytes(encoded[offset : offset + 4], "big")
        position = re.search(OFFSET.encode() + b"l(.{8})", encoded[offset:end], re.DOTALL)
        return {OFFSET: int.from_bytes(position[1], "big")} if position else {}, end


pika.data.decode_table = decode_table
