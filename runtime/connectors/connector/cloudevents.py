"""Finds the CloudEvent that a publisher has put into a message, in the structured or the binary mode."""

from __future__ import annotations

import base64
import json
import re
from urllib.parse import quote, unquote

from .message import DECODER, MEDIA_TYPE, Message, as_text, extensions, guess_type

#: The prefixes of the bindings for NATS, Kafka and AMQP. MQTT has none.
PREFIX = re.compile(r"ce[-_]|cloudevents[_:]")
NAME = re.compile(r"[a-z0-9]+")
#: Muster takes 64, and the connector adds some. All become headers.
ATTRIBUTES_MAX = 48
ATTRIBUTES_MAX_BYTES = 4096
#: What stands before a name or a value of a JSON object.
SEPARATOR = re.compile(r"\s*[{,:]\s*")


def unwrap(message: Message, kind: str) -> tuple[dict[str, str], bytes] | None:
    """The attributes and the data. `None` unless the message is a valid event, so that it arrives like any other."""
    attributes, data = from_headers(message, kind), message.data
    content_type = message.media_type() or ""
    if "specversion" in attributes and not content_type.lower().startswith("application/cloudevents"):
        attributes.setdefault("datacontenttype", content_type or guess_type(data))
    else:
        try:
            # MQTT 3.1.1 and Redis have no content type that could announce the structured mode.
            attributes, data = structured(data) if b'"specversion"' in data else ({}, data)
        except (ValueError, TypeError, RecursionError):
            return None
    if not is_valid(attributes):
        return None
    others = {name: value for name, value in message.text_headers().items() if not PREFIX.match(name) and name not in attributes}
    whole = {**extensions(others), **attributes}
    # The other headers must not push the event over the limits.
    return (whole if is_valid(whole) else attributes), data


def from_headers(message: Message, kind: str) -> dict[str, str]:
    headers = message.text_headers()
    if kind == "mqtt" and "specversion" in headers:
        return {name: value for name, value in headers.items() if NAME.fullmatch(name)}
    prefixed = {name[found.end() :]: value for name, value in headers.items() if (found := PREFIX.match(name))}
    return {name: unquote(value) for name, value in prefixed.items()} if kind == "nats" else prefixed


def structured(body: bytes) -> tuple[dict[str, str], bytes]:
    fields = {name: raw for name, raw in members(body.decode()).items() if raw != "null"}
    data, encoded = fields.pop("data", ""), fields.pop("data_base64", None)
    attributes = {name: as_text(json.loads(raw)) if raw[0] in '"{[' else raw for name, raw in fields.items()}
    if None in attributes.values() or (data and encoded):
        raise ValueError("not an event")
    found = {name: value for name, value in attributes.items() if value}
    if encoded:
        decoded = base64.b64decode(json.loads(encoded), validate=True)
        return {"datacontenttype": guess_type(decoded), **found}, decoded
    is_json = found.setdefault("datacontenttype", "application/json").split(";")[0].strip().lower().endswith(("/json", "+json"))
    return found, (json.loads(data) if data.startswith('"') and not is_json else data).encode()


def members(text: str) -> dict[str, str]:
    """The values of a JSON object as they are written, because parsing and writing them would round their numbers."""
    # It keeps no objects, which could need many times the memory of the text.
    skimmer = json.JSONDecoder(object_pairs_hook=len, parse_constant=int)
    if not text.lstrip().startswith("{"):
        raise ValueError("not an object")
    parts: list[str] = []
    end = 0
    for _ in range(2 * skimmer.decode(text)):
        start = found.end() if (found := SEPARATOR.match(text, end)) else end
        end = skimmer.raw_decode(text, start)[1]
        parts.append(text[start:end])
    return {DECODER.decode(parts[at]): parts[at + 1] for at in range(0, len(parts), 2)}


def is_valid(attributes: dict[str, str]) -> bool:
    return (
        attributes.get("specversion") == "1.0"
        and all(attributes.get(name) for name in ("id", "source", "type"))
        and all(NAME.fullmatch(name) and name != "data" for name in attributes)
        and MEDIA_TYPE.fullmatch(attributes["datacontenttype"]) is not None
        and len(attributes) <= ATTRIBUTES_MAX
        and sum(len(name) + len(quote(value)) for name, value in attributes.items()) <= ATTRIBUTES_MAX_BYTES
    )
