"""Sends messages to `/events`, one request at a time, so that Muster accepts them in their order."""

from __future__ import annotations

import base64
import http.client
import json
from collections import deque
from dataclasses import dataclass
from itertools import islice
from typing import Any
from urllib.parse import quote, urlsplit

from .cloudevents import unwrap
from .message import Message
from .settings import Settings
from .sources import Resubscribe
from .status import Status, log

#: Muster's limit for one request.
BODY_MAX_BYTES = 6 << 20
BATCH_MAX = 500
#: A batch has twice as many events as Muster took last, but at least this many.
BATCH_MIN = 32
#: The data of one batch. Base64 and the attributes of `BATCH_MAX` events still fit into a request.
BATCH_DATA_MAX_BYTES = 1 << 20
#: Shorter than the heartbeats of brokers, which get none meanwhile.
TIMEOUT_SECONDS = 30
#: These say that the request itself is at fault, so repeating it cannot help.
PERMANENT = (400, 413, 415)
#: The target is missing, has another owner, or is full or broken. The node and this instance are well.
ABOUT_TARGET = (403, 404, 429)
BATCH_HEADERS = {"Content-Type": "application/cloudevents-batch+json"}


class Refused(Exception):
    """Muster has not confirmed a request. `status` is `None` without a response."""

    def __init__(self, problem: str, status: int | None = None) -> None:
        super().__init__(problem)
        self.status = status
        self.is_about_target = status in ABOUT_TARGET


@dataclass
class Event:
    message: Message
    #: Made once, so that even a random id is the same in each attempt.
    attributes: dict[str, str]
    data: bytes


class Sender:
    def __init__(self, url: str, key: str, settings: Settings, status: Status) -> None:
        self._connection = http.client.HTTPConnection(urlsplit(url).netloc, timeout=TIMEOUT_SECONDS)
        self._headers = {"Authorization": f"Bearer {key}", "Muster-Partial": "true"}
        if settings.alias:
            self._headers["Muster-Alias"] = settings.alias
        self._common = {"specversion": "1.0", "source": settings.source, "type": f"dev.muster.{settings.kind}.message.v1"}
        self._settings, self._status = settings, status
        self._batch_length = BATCH_MAX
        self._is_checked = False
        self._has_begun_unchecked = False
        self.earlier_urls: list[str] = []

    def check(self) -> str | None:
        """Raises `Refused` unless this instance may read from the broker. Returns what is wrong with the target."""
        try:
            self._check()
        except Refused as refused:
            if not refused.is_about_target:
                raise
            self._has_begun_unchecked = not self._is_checked
            return str(refused)
        return None

    def events(self, messages: list[Message]) -> deque[Event]:
        return deque(map(self._event, messages))

    def send(self, events: deque[Event]) -> tuple[list[Message], bool]:
        """Sends one batch. Removes and returns the messages that can be acknowledged, and tells whether the target is full."""
        if not self._is_checked:
            self._check()
        batch = self._batch(events)
        if batch:
            taken, is_full = self._commit(batch)
        else:
            taken, is_full = 1, False
            if reason := events[0].message.skip_reason:
                self._set_aside(events[0], reason)
            elif not events[0].message.is_skipped:
                self._set_aside(events[0], f"it is too large: {len(events[0].data)} bytes, and the limit is {BODY_MAX_BYTES}")
        return [events.popleft().message for _ in range(taken)], is_full

    def _check(self) -> None:
        response = self._post(b"[]", BATCH_HEADERS)
        if response.get("alias") != self._settings.alias:
            raise Refused("the cluster cannot send to an alias before all its nodes are upgraded")
        self.earlier_urls, self._is_checked = response.get("sources", []), True
        is_late, self._has_begun_unchecked = self._has_begun_unchecked, False
        # The source has subscribed without knowing the earlier topics. Nothing has been acknowledged yet.
        if is_late and self._settings.kind == "mqtt" and len(self.earlier_urls) > 1:
            raise Resubscribe("the topics of the earlier versions are known now")

    def _event(self, message: Message) -> Event:
        options = self._settings.options
        own = unwrap(message, self._settings.kind) if options.get("cloudevents") == "pass" else None
        attributes, data = own or ({**self._common, **message.attributes()}, message.data)
        attributes = {**message.envelope(), **attributes}
        if options.get("order") == "none":
            del attributes["partitionkey"]
        return Event(message, attributes, data)

    def _batch(self, events: deque[Event]) -> list[Event]:
        """It ends before an event that cannot be sent."""
        batch: list[Event] = []
        room = BATCH_DATA_MAX_BYTES
        for event in islice(events, self._batch_length):
            if event.message.is_skipped or len(event.data) > (room if batch else BODY_MAX_BYTES):
                break
            batch.append(event)
            room -= len(event.data)
        return batch

    def _commit(self, batch: list[Event]) -> tuple[int, bool]:
        try:
            response = self._post(*(binary(batch[0]) if len(batch) == 1 else batched(batch)))
        except Refused as refused:
            if refused.status not in PERMANENT:
                self._batch_length = BATCH_MIN
                raise
            if len(batch) > 1:
                return self._commit(batch[: len(batch) // 2])
            self._set_aside(batch[0], str(refused))
            return 1, False
        taken = len(response.get("invocations", batch))
        is_full = taken < len(batch)
        self._status.sent += taken
        self._batch_length = max(BATCH_MIN, min(2 * (taken if is_full else self._batch_length), BATCH_MAX))
        return taken, is_full

    def _set_aside(self, event: Event, why: str) -> None:
        event.message.is_set_aside = True
        self._status.set_aside += 1
        log(f"set aside message {event.attributes['id']} of {event.message.subject}: {why}")

    def _post(self, body: bytes, headers: dict[str, str]) -> dict[str, Any]:
        was_open = self._connection.sock is not None
        try:
            self._connection.request("POST", "/events", body, {**self._headers, **headers})
            response = self._connection.getresponse()
            content = response.read()
        except (OSError, http.client.HTTPException) as error:
            self._connection.close()
            if was_open and isinstance(error, ConnectionError):
                # The node closes idle connections.
                return self._post(body, headers)
            raise Refused(f"the node does not respond: {error}") from error
        if response.status != 202:
            raise Refused(f"Muster returns {response.status}: {detail(content)}", response.status)
        return dict(json.loads(content or "{}"))


def batched(events: list[Event]) -> tuple[bytes, dict[str, str]]:
    """Even JSON is sent as base64, so that the function gets exactly the publisher's bytes."""
    objects = [{**event.attributes, "data_base64": base64.b64encode(event.data).decode()} for event in events]
    return json.dumps(objects, ensure_ascii=False).encode(), BATCH_HEADERS


def binary(event: Event) -> tuple[bytes, dict[str, str]]:
    """Without base64, a single message may be as large as a request."""
    attributes = dict(event.attributes)
    content_type = attributes.pop("datacontenttype")
    headers = {f"ce-{name}": quote(value) for name, value in attributes.items()}
    return event.data, {**headers, "Content-Type": content_type}


def detail(problem: bytes) -> str:
    try:
        return str(json.loads(problem)["detail"])
    except (ValueError, LookupError, TypeError):
        return problem[:200].decode(errors="replace")
