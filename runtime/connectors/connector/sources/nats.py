"""NATS JetStream: a durable pull consumer in each stream that has a matching subject.

JetStream delivers new messages while older ones wait for their redelivery. So messages are held back until all that are
not acknowledged have arrived here, and are then sorted.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
from typing import Any

import nats

from ..message import Message
from ..settings import Settings
from . import TIMEOUT_SECONDS, WAIT_SECONDS, WINDOW, Unsupported

#: How long a successor waits for the messages of an instance that has crashed. A redelivery is harmless.
ACK_WAIT_SECONDS = 3
#: The held messages fit into this even if all are as large as the server allows.
HELD_MAX_BYTES = 100 << 20
CONSUMER_NOT_FOUND = 10014
FILTER_IS_NO_SUBSET = 10093


class ApiError(Exception):
    def __init__(self, subject: str, error: dict[str, Any]) -> None:
        super().__init__(f"{error.get('description')} ({subject})")
        self.code = error.get("err_code")


class Client(nats.NATS):  # type: ignore[misc]
    """The library stops reading at a header or a subject that it cannot parse, although the server passes both on."""

    async def _process_headers(self, headers: bytes | None) -> dict[bytes, bytes]:
        pairs = (line.partition(b":") for line in bytes(headers or b"").split(b"\r\n")[1:])
        return {name.strip(): value.strip() for name, colon, value in pairs if colon}

    def _build_message(self, sid: int, subject: bytes, *rest: Any) -> Any:
        return super()._build_message(sid, subject.decode(errors="backslashreplace").encode(), *rest)

    async def api(self, subject: str, /, **request: object) -> Any:
        response = await self.request(f"$JS.API.{subject}", json.dumps(request).encode() if request else b"", TIMEOUT_SECONDS)
        if not response.data:
            raise Unsupported("NATS without JetStream is not supported, because it keeps no messages")
        found = json.loads(response.data)
        if "error" in found:
            raise ApiError(subject, found["error"])
        return found


class Consumer:
    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._loop = asyncio.new_event_loop()
        self._client = Client()
        self._error: Exception | None = None
        self._streams: dict[str, Stream] = {}
        self._reads: dict[str, asyncio.Task[list[Message]]] = {}

    def open(self) -> None:
        try:
            self._loop.run_until_complete(self._open())
        except nats.errors.NoServersError as error:
            raise self._error or error from None

    def fetch(self) -> list[Message]:
        return self._loop.run_until_complete(self._fetch())

    def acknowledge(self, messages: list[Message]) -> None:
        self._loop.run_until_complete(self._acknowledge([message.receipt for message in messages]))

    def keep_alive(self) -> None:
        self._loop.run_until_complete(asyncio.sleep(0.001))

    def lag(self) -> int:
        return self._loop.run_until_complete(self._lag())

    def close(self) -> None:
        try:
            self._loop.run_until_complete(self._close())
        finally:
            self._loop.close()

    async def _open(self) -> None:
        settings = self._settings
        credentials = {"user": settings.user, "password": settings.password} if settings.user else {"token": settings.password}
        await self._client.connect(
            f"{'tls' if settings.tls else 'nats'}://{settings.hosts[0]}",
            name=settings.group,
            allow_reconnect=False,
            max_reconnect_attempts=1,
            reconnect_time_wait=0,
            connect_timeout=TIMEOUT_SECONDS,
            error_cb=self._on_error,
            tls=settings.tls_context(),
            tls_hostname=settings.tls_name,
            **credentials,
        )
        self._window = max(1, min(WINDOW, HELD_MAX_BYTES // self._client.max_payload))
        await self._find_streams()

    async def _on_error(self, error: Exception) -> None:
        self._error = error

    async def _find_streams(self) -> None:
        subject = self._settings.path
        names: list[str] = []
        while True:
            page = await self._client.api("STREAM.NAMES", subject=subject, offset=len(names))
            names += page["streams"] or []
            if not page["streams"] or len(names) >= page["total"]:
                break
        if not names:
            raise LookupError(f"no stream has the subject {subject}")
        new = {name: Stream(self._client, name, self._settings.group) for name in names if name not in self._streams}
        configs = {name: await stream.config() for name, stream in new.items()}
        # All messages of a stream that appears later are new.
        skips = self._settings.starts_at_newest and not self._streams and not any(configs.values())
        for name, stream in new.items():
            await stream.open(configs[name] or {"deliver_policy": "new" if skips else "all"}, subject, self._window)
        self._streams.update(new)

    async def _fetch(self) -> list[Message]:
        for name in self._streams.keys() - self._reads.keys():
            self._reads[name] = asyncio.create_task(self._streams[name].read(max(1, self._window // len(self._streams))))
        await asyncio.wait(self._reads.values(), timeout=WAIT_SECONDS, return_when=asyncio.FIRST_COMPLETED)
        done = [name for name, read in self._reads.items() if read.done()]
        return [message for name in done for message in self._reads.pop(name).result()]

    async def _acknowledge(self, messages: list[Any]) -> None:
        last = {message.metadata.stream: message for message in messages}
        for message in messages:
            await (message.ack_sync(TIMEOUT_SECONDS) if message is last[message.metadata.stream] else message.ack())

    async def _lag(self) -> int:
        await self._find_streams()
        infos = [await stream.info() for stream in self._streams.values()]
        return sum(info["num_pending"] + info["num_ack_pending"] for info in infos)

    async def _close(self) -> None:
        for read in self._reads.values():
            read.cancel()
        await asyncio.gather(*self._reads.values(), return_exceptions=True)
        await asyncio.wait_for(self._client.close(), TIMEOUT_SECONDS)


class Stream:
    """The consumer in one stream. It pulls by itself, because the library takes any header `Status` for the server's."""

    def __init__(self, client: Client, name: str, group: str) -> None:
        self._client, self._name, self._group = client, name, group
        self._inbox = client.new_inbox()
        #: By their sequence numbers in the stream.
        self._held: dict[int, Any] = {}
        self._awaited = 0
        self._is_pulled = asyncio.Event()

    async def info(self) -> Any:
        return await self._client.api(f"CONSUMER.INFO.{self._name}.{self._group}")

    async def config(self) -> Any:
        """`None` if the consumer does not exist."""
        try:
            return (await self.info())["config"]
        except ApiError as error:
            if error.code != CONSUMER_NOT_FOUND:
                raise
            return None

    async def open(self, config: dict[str, Any], subject: str, window: int) -> None:
        own = {"durable_name": self._group, "ack_policy": "explicit", "ack_wait": ACK_WAIT_SECONDS * 10**9, "max_ack_pending": window}
        if (before := config.get("filter_subject", subject)) != subject:
            # A consumer has passed what its filter left out. Servers such as 2.9.10 even skip everything once it gains a wildcard.
            if any(intersection(before, wanted) != wanted for wanted in await self._matching(subject)):
                raise Unsupported(
                    f"the consumer {self._group} of the stream {self._name} has the filter {before}, and would skip messages of "
                    f"{subject}: choose another `group`, or delete the consumer"
                )
            subject = intersection(before, subject) or subject
        try:
            await self._create({**config, **own, "filter_subject": subject})
        except ApiError as error:
            if error.code != FILTER_IS_NO_SUBSET:
                raise
            # Older servers refuse `*.new` for a stream with `orders.*`, but take `orders.new`.
            common = await self._matching(subject)
            if len(common) != 1:
                raise Unsupported(f"this version of NATS cannot filter the stream {self._name} by {subject}") from error
            await self._create({**config, **own, "filter_subject": common[0]})
        await self._client.subscribe(self._inbox, cb=self._on_message)

    async def read(self, most: int) -> list[Message]:
        info = await self.info()
        # A larger request would wait until it is full. What another instance has left must arrive in any case.
        missing = info["num_ack_pending"] - len(self._held)
        await self._pull(max(1, missing, min(most, info["num_pending"] + missing)))
        if not self._held:
            return []
        arrived = set(self._held)
        info = await self.info()
        # Another instance may have acknowledged some.
        self._held = {number: held for number, held in self._held.items() if number > info["ack_floor"]["stream_seq"]}
        if len(arrived & self._held.keys()) < info["num_ack_pending"]:
            return []
        held, self._held = self._held, {}
        return [convert(held[number]) for number in sorted(held)]

    async def _matching(self, subject: str) -> list[str]:
        """The parts of the stream's subjects that a filter selects."""
        subjects = (await self._client.api(f"STREAM.INFO.{self._name}"))["config"]["subjects"]
        return [both for other in subjects if (both := intersection(subject, other))]

    async def _create(self, config: dict[str, Any]) -> None:
        await self._client.api(f"CONSUMER.DURABLE.CREATE.{self._name}.{self._group}", stream_name=self._name, config=config)

    async def _pull(self, count: int) -> None:
        self._awaited = count
        self._is_pulled.clear()
        request = json.dumps({"batch": count, "expires": int(WAIT_SECONDS * 1e9)}).encode()
        await self._client.publish(f"$JS.API.CONSUMER.MSG.NEXT.{self._name}.{self._group}", request, self._inbox)
        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(self._is_pulled.wait(), 2 * WAIT_SECONDS)

    async def _on_message(self, message: Any) -> None:
        # Only the server's own messages, such as the end of a request, cannot be acknowledged.
        if message.reply:
            self._held[message.metadata.sequence.stream] = message
            self._awaited -= 1
        if not message.reply or self._awaited <= 0:
            self._is_pulled.set()


def intersection(one: str, other: str) -> str | None:
    """The filter for the subjects that match both."""
    if not one or not other:
        return None
    if ">" in (one, other):
        return other if one == ">" else one
    (word, _, rest), (other_word, _, other_rest) = one.partition("."), other.partition(".")
    if word != other_word and "*" not in (word, other_word):
        return None
    word = other_word if word == "*" else word
    if not rest and not other_rest:
        return word
    common = intersection(rest, other_rest)
    return common and f"{word}.{common}"


def convert(message: Any) -> Message:
    metadata = message.metadata
    stored_at = metadata.timestamp.timestamp()
    return Message(
        # The numbers begin again in a new stream with the same name, but the time of storing does not.
        id=f"{metadata.stream}-{metadata.sequence.stream}-{round(stored_at * 1e6)}",
        key=message.subject,
        subject=message.subject,
        data=message.data,
        receipt=message,
        time=stored_at,
        headers=message.headers,
    )
