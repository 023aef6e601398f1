"""One module for each kind of broker, with a class `Consumer` that is a `Source`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from ..message import Message

#: Messages that are fetched at once, or that a broker may send ahead of their acknowledgement.
WINDOW = 500
#: A source stops reading once it holds this much.
WINDOW_BYTES = 16 << 20
#: How long `fetch` waits for a first message.
WAIT_SECONDS = 0.5
#: How long a broker may take to respond.
TIMEOUT_SECONDS = 10
HEARTBEAT_SECONDS = 60


class Unsupported(Exception):
    """No connector can read this broker with these settings."""


class Resubscribe(Exception):
    """Nothing has failed, but the source needs a new connection."""


class Source(Protocol):
    """One connection. After any exception it is closed, and another one is made."""

    def open(self) -> None:
        """Connects and subscribes."""

    def fetch(self) -> list[Message]:
        """The next messages, if any. None may overtake one that is not acknowledged, even if another instance got that."""

    def acknowledge(self, messages: list[Message]) -> None:
        """Takes the messages of the last `fetch` in their order, at once or in parts."""

    def keep_alive(self) -> None:
        """Is called often while fetched messages wait for Muster."""

    def lag(self) -> int | None:
        """The messages that are not acknowledged, if the broker tells."""

    def close(self) -> None:
        """Is called even if `open` has failed."""


class Inbox:
    """The messages that a broker has pushed. `read` serves the connection once, and waits at most the given seconds."""

    #: The memory of a message besides its data.
    OVERHEAD_BYTES = 1024

    def __init__(self, read: Callable[[float], None]) -> None:
        self._read = read
        self._messages: list[Message] = []
        self._bytes = 0

    def __len__(self) -> int:
        return len(self._messages)

    def add(self, message: Message) -> None:
        self._messages.append(message)
        self._bytes += len(message.data) + self.OVERHEAD_BYTES

    def fill(self, seconds: float = 0) -> None:
        """Reads what has arrived. When the inbox is full, TCP holds the broker back."""
        while self._bytes < WINDOW_BYTES:
            before = len(self)
            self._read(0 if before else seconds)
            if len(self) in (before, WINDOW):
                return

    def take(self) -> list[Message]:
        self.fill(WAIT_SECONDS)
        messages, self._messages, self._bytes = self._messages, [], 0
        return messages
