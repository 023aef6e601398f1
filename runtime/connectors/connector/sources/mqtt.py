"""MQTT 5 or 3.1.1: a persistent session with QoS 1. The broker sends again, in order, what was not acknowledged."""

from __future__ import annotations

import os
import select
import socket
import ssl
import time
from collections.abc import Callable
from typing import Any

from paho.mqtt import client as paho
from paho.mqtt import properties as paho_properties
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.subscribeoptions import SubscribeOptions

from ..message import Message, fingerprint
from ..settings import Settings
from . import HEARTBEAT_SECONDS, TIMEOUT_SECONDS, WAIT_SECONDS, Inbox

#: How long the broker collects messages for a connector that is away.
SESSION_SECONDS = 7 * 24 * 3600
#: The library holds a packet several times over. The broker drops a larger one, which could exhaust the memory at each start.
PACKET_MAX_BYTES = 32 << 20
#: Unacknowledged messages. They do not count for the limit at which a broker drops a backlog, and small ones fit the inbox.
RECEIVE_MAX = 10_000
UNSUPPORTED_VERSION = 0x84


class Consumer:
    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        #: With those of earlier versions, whose backlog may still be in the session.
        self._filters = {settings.path, *(url.split("/", 3)[-1] for url in settings.earlier_urls if url.startswith("mqtt"))}
        self._inbox = Inbox(self._read)
        self._client: Any = None
        self._connack: Any = None
        self._suback: Any = None
        self._had_session = False
        self._skips_retained = False
        self._heartbeat_seconds = HEARTBEAT_SECONDS
        self._pinged_at = time.monotonic()
        #: How long the connector has waited for data in vain. While it does not read, it cannot expect any.
        self._silent_seconds = 0.0

    def open(self) -> None:
        # A session gets the retained messages once. MQTT 3.1.1 repeats them, and they look like those that are still due.
        settings = self._settings
        retained = SubscribeOptions.RETAIN_DO_NOT_SEND if settings.starts_at_newest else SubscribeOptions.RETAIN_SEND_IF_NEW_SUB
        how: dict[str, Any] = {"options": SubscribeOptions(qos=1, retainHandling=retained)}
        try:
            self._connect(paho.MQTTv5)
        except ConnectionError:
            # A broker that knows only 3.1.1 says so, or just closes the connection.
            if self._connack not in (None, UNSUPPORTED_VERSION):
                raise
            self._skips_retained = settings.starts_at_newest
            self._connect(paho.MQTTv311)
            how = {"qos": 1}
        self._client.subscribe(settings.path, **how)
        earlier = self._filters - {settings.path}
        if earlier and self._had_session:
            self._client.unsubscribe(sorted(earlier))
        # In an old session the response comes after the backlog, which may not fit into memory.
        self._wait(lambda: self._had_session or self._suback is not None)

    def fetch(self) -> list[Message]:
        self._ping()
        return self._inbox.take()

    def acknowledge(self, messages: list[Message]) -> None:
        for message in messages:
            self._check(self._client.ack(*message.receipt))

    def keep_alive(self) -> None:
        self._ping()
        self._inbox.fill()

    def lag(self) -> None:
        return None

    def close(self) -> None:
        """Closing a socket with unread data resets it, and the broker would then discard the last acknowledgements."""
        with socket.socket(fileno=os.dup(self._client.socket().fileno())) as connection:
            self._client.disconnect()
            deadline = time.monotonic() + TIMEOUT_SECONDS / 2
            while select.select([connection], [], [], max(0, deadline - time.monotonic()))[0]:
                if not connection.recv(1 << 16) or time.monotonic() > deadline:
                    return

    def _connect(self, version: int) -> None:
        settings, self._connack = self._settings, None
        # A session keeps its subscriptions, so another topic needs another session.
        name = settings.options.get("group", f"{settings.group}-{fingerprint(settings.path)[:6]}")
        session = {} if version == paho.MQTTv5 else {"clean_session": False}
        client = self._client = paho.Client(
            paho.CallbackAPIVersion.VERSION2, name, protocol=version, manual_ack=True, reconnect_on_failure=False, **session
        )
        client.on_connect, client.on_subscribe, client.on_message = self._on_connect, self._on_subscribe, self._on_message
        if settings.user or settings.password:
            client.username_pw_set(settings.user or "", settings.password)
        if settings.tls:
            client.tls_set_context(settings.tls_context())
        properties = Properties(PacketTypes.CONNECT)
        properties.SessionExpiryInterval, properties.ReceiveMaximum = SESSION_SECONDS, RECEIVE_MAX
        properties.MaximumPacketSize = PACKET_MAX_BYTES
        start = {"clean_start": False, "properties": properties} if version == paho.MQTTv5 else {}
        client.connect(settings.verified_host(), settings.port, HEARTBEAT_SECONDS, **start)
        self._wait(lambda: self._connack is not None)

    def _wait(self, is_done: Callable[[], bool]) -> None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not is_done():
            if time.monotonic() > deadline:
                raise TimeoutError("the broker does not respond")
            self._read(WAIT_SECONDS)

    def _read(self, seconds: float) -> None:
        """Not the library's loop, which gives up if the response to a ping waits behind a backlog."""
        connection = self._client.socket()
        if connection is None:
            raise ConnectionError("the connection was lost")
        is_buffered = isinstance(connection, ssl.SSLSocket) and connection.pending()
        if is_buffered or select.select([connection], [], [], seconds)[0]:
            self._silent_seconds = 0
            self._check(self._client.loop_read())
        else:
            self._silent_seconds += seconds
        if self._silent_seconds > HEARTBEAT_SECONDS:
            raise TimeoutError("the broker does not respond")
        if self._client.want_write():
            self._check(self._client.loop_write())

    def _ping(self) -> None:
        if time.monotonic() > self._pinged_at + self._heartbeat_seconds / 4:
            self._pinged_at = time.monotonic()
            self._check(self._client._send_pingreq())

    def _is_foreign(self, topic: str) -> bool:
        """A session with a given name may have the subscriptions of a deleted connector. Brokers rewrite filters with `$`."""
        matches = (own.startswith("$") or paho.topic_matches_sub(own, topic) for own in self._filters)
        return "group" in self._settings.options and not any(matches)

    def _check(self, code: int) -> None:
        if self._connack is not None and self._connack.is_failure:
            raise ConnectionError(f"the broker refuses the connection: {self._connack}")
        if self._suback is not None and self._suback.is_failure:
            raise ConnectionError(f"the broker refuses the subscription: {self._suback}")
        if code != paho.MQTT_ERR_SUCCESS:
            raise ConnectionError(paho.error_string(code))

    def _on_connect(self, _client: Any, _user: Any, flags: Any, reason: Any, properties: Any) -> None:
        self._connack, self._had_session = reason, flags.session_present
        self._heartbeat_seconds = min(getattr(properties, "ServerKeepAlive", 0) or HEARTBEAT_SECONDS, HEARTBEAT_SECONDS)

    def _on_subscribe(self, _client: Any, _user: Any, _id: int, reasons: Any, _properties: Any) -> None:
        self._suback = reasons[0]

    def _on_message(self, _client: Any, _user: Any, message: Any) -> None:
        is_foreign = self._is_foreign(message.topic)
        self._inbox.add(
            Message(
                # Packet ids are used again at once.
                id=None,
                key=message.topic,
                subject=message.topic,
                data=bytes(message.payload),
                receipt=(message.mid, message.qos),
                content_type=getattr(message.properties, "ContentType", None),
                headers=dict(getattr(message.properties, "UserProperty", ())),
                properties={
                    "replyto": getattr(message.properties, "ResponseTopic", None),
                    "correlationid": bytes(getattr(message.properties, "CorrelationData", b"")) or None,
                    "retained": "true" if message.retain else None,
                },
                is_skipped=is_foreign or (self._skips_retained and message.retain),
                skip_reason="no version of this connector has subscribed to its topic" if is_foreign else None,
            )
        )


def read_string(buffer: bytes | memoryview, _available: int) -> tuple[str, int]:
    """The library fails at a byte order mark in a property, which MQTT allows."""
    end = 2 + int.from_bytes(buffer[:2], "big")
    return str(buffer[2:end], "utf-8", "replace"), end


paho_properties.readUTF = read_string
