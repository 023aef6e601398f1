"""A broker's message, and the CloudEvent that it becomes."""

from __future__ import annotations

import base64
import hashlib
import json
import re
import uuid
from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal
from time import gmtime, strftime
from typing import Any
from urllib.parse import quote

#: Attributes become headers, and many servers refuse more than 8 KiB of them. Percent-encoding can triple a length.
TEXT_MAX_BYTES = 255
HEADERS_MAX_BYTES = 1024
HEADERS_MAX = 16
#: The key and the properties, after their encoding.
PROPERTIES_MAX_BYTES = 2048
#: Headers that stand for a property where the protocol has none.
PROPERTY_HEADERS = ("contentencoding", "replyto", "correlationid")
#: Parsed JSON needs many times the memory of its text. Longer data is judged by its first and last character.
PARSED_MAX_BYTES = 1 << 20
#: Not the types of CloudEvents: a receiver would take the data for the event, and with it another id and key.
MEDIA_TYPE = re.compile(r"(?!application/cloudevents)[\w.+-]{1,60}/[\w.+-]{1,100}(;[ -~]{0,90})?", re.ASCII | re.IGNORECASE)


@dataclass
class Message:
    #: The same in each redelivery, and different for each message. `None` if the broker has no such id.
    id: str | None
    #: Messages with the same key run in their order.
    key: str | bytes
    subject: str
    data: bytes
    #: What the source needs to acknowledge it.
    receipt: Any
    content_type: object = None
    #: Seconds since 1970.
    time: float | None = None
    headers: dict[Any, Any] = field(default_factory=dict)
    #: What the protocol itself says about a message, by the names of their attributes.
    properties: dict[str, object] = field(default_factory=dict)
    #: The broker has never delivered it before, so it is no duplicate even if its id is known.
    is_first_delivery: bool = False
    #: It becomes no event, and is only acknowledged.
    is_skipped: bool = False
    #: With a reason, a skipped message is logged and counted as set aside.
    skip_reason: str | None = None
    #: Muster will never accept it.
    is_set_aside: bool = False

    def attributes(self) -> dict[str, str]:
        """Those that differ between messages. Without a stable id, each call makes another one."""
        media_type = self.media_type()
        attributes = {
            "id": short(self.id) if self.id else str(uuid.uuid4()),
            "subject": short(self.subject),
            "datacontenttype": media_type if media_type and MEDIA_TYPE.fullmatch(media_type) else guess_type(self.data),
            **extensions(self.headers),
        }
        if self.id and self.is_first_delivery:
            attributes["deliveryid"] = uuid.uuid4().hex[:16]
        # A publisher can set any time, and RFC 3339 ends with the year 9999.
        if self.time and 0 < self.time < 253_402_300_800:
            seconds, ms = divmod(round(self.time * 1000), 1000)
            attributes["time"] = f"{strftime('%Y-%m-%dT%H:%M:%S', gmtime(seconds))}.{ms:03}Z"
        return attributes

    def envelope(self) -> dict[str, str]:
        """The attributes that a publisher's own CloudEvent gets too. A value that is not text is `NAMEbase64`."""
        properties = {name: value for key, value in self.headers.items() if (name := attribute_name(key)) in PROPERTY_HEADERS}
        properties.update((name, value) for name, value in self.properties.items() if value is not None)
        found, room = {"partitionkey": short(self.key or "-")}, PROPERTIES_MAX_BYTES
        for name, value in properties.items():
            text, suffix = as_text(value), ""
            if isinstance(value, (str, bytes)) and not (text and text.isprintable()):
                text, suffix = base64.b64encode(as_bytes(value)).decode(), "base64"
            if text and (size := len(quote(text, "/+="))) <= room:
                room -= size
                found[name + suffix] = text
        return found

    def media_type(self) -> str | None:
        return as_text(self.content_type) or self.text_headers().get("content-type")

    def text_headers(self) -> dict[str, str]:
        """By their names in lower case."""
        return {name.lower(): text for key, value in self.headers.items() if (name := as_text(key)) and (text := as_text(value))}


def fingerprint(*parts: str | bytes) -> str:
    """For ids that a publisher chooses: if it uses one again for other content, that message is no duplicate."""
    digest = hashlib.sha256()
    for part in map(as_bytes, parts):
        digest.update(len(part).to_bytes(8, "big"))
        digest.update(part)
    return digest.hexdigest()[:16]


def as_bytes(value: str | bytes) -> bytes:
    return value if isinstance(value, bytes) else value.encode("utf-8", "surrogatepass")


def as_text(value: object) -> str | None:
    """`None` unless the value is a number, a time, or text in UTF-8."""
    if isinstance(value, datetime):
        return value.isoformat()
    if isinstance(value, (int, float, Decimal)):
        return str(value)
    try:
        return as_bytes(value).decode() if isinstance(value, (str, bytes)) else None
    except UnicodeDecodeError:
        return None


def short(value: str | bytes) -> str:
    """The value itself if it suits a header, and otherwise its digest."""
    text, raw = as_text(value), as_bytes(value)
    if text is not None and text.isprintable() and len(raw) <= TEXT_MAX_BYTES:
        return text
    return "sha256:" + hashlib.sha256(raw).hexdigest()


def attribute_name(header: object) -> str:
    return re.sub("[^a-z0-9]", "", (as_text(header) or "").lower())


def extensions(headers: dict[Any, Any]) -> dict[str, str]:
    """`Order-Type` becomes `headerordertype`, so that no publisher can replace an attribute such as `id`."""
    found: dict[str, str] = {}
    room = HEADERS_MAX_BYTES
    for key, value in headers.items():
        name, text = attribute_name(key), as_text(value)
        if name and text and text.isprintable() and len(found) < HEADERS_MAX:
            size = len(name) + len(text.encode())
            if size <= room:
                room -= size
                found[name if name in ("traceparent", "tracestate") else "header" + name] = text
    return found


def guess_type(data: bytes) -> str:
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return "application/octet-stream"
    return "application/json" if is_json(text) else "text/plain; charset=utf-8"


def is_json(text: str) -> bool:
    if len(text) > PARSED_MAX_BYTES:
        return text.lstrip()[:1] + text.rstrip()[-1:] in ("{}", "[]")
    try:
        DECODER.decode(text)
    except (ValueError, RecursionError):
        return False
    return True


#: `int` refuses `NaN` and `Infinity`, which are not JSON.
DECODER = json.JSONDecoder(parse_constant=int)
