"""The results of calls."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True)
class Entry:
    """A key and its value. After concurrent writes, `siblings` holds all values, and `value` is normally the latest."""

    key: str
    value: Any
    siblings: list[Any]
    #: Identifies these versions for a conditional write. Set only on an entry from `read`.
    etag: str | None = field(default=None, compare=False, repr=False)


@dataclass(frozen=True)
class Change(Entry):
    """The new values of a key. `value` is None if the key was deleted."""


@dataclass(frozen=True)
class Member:
    """A peer in the network. `status` is "alive" or "suspect"."""

    address: str
    status: str
    tags: dict[str, str]


@dataclass(frozen=True)
class Message:
    """A published message, either a string or bytes.

    `payload` is always a string, with any invalid UTF-8 replaced. `data` holds the original bytes.

    If `incomplete` is set, earlier writes or messages from the publisher have not arrived. If `after_gap` is set,
    messages before this one may have been missed.
    """

    id: str
    payload: str
    origin: str
    incomplete: bool
    after_gap: bool
    # The id covers the topic, so a message that a program has made without one still compares equal.
    topic: str = field(default="", compare=False)

    @property
    def data(self) -> bytes:
        """The payload exactly as it was published. A string is encoded as UTF-8."""
        return self.payload.encode()

    @property
    def is_text(self) -> bool:
        """Whether `data` is valid UTF-8. If not, `payload` contains replacement characters."""
        return True


@dataclass(frozen=True)
class BinaryMessage(Message):
    """A message whose payload is not UTF-8. Only it has a field for the bytes, so a string is stored once."""

    _data: bytes = b""

    @property
    def data(self) -> bytes:
        return self._data

    @property
    def is_text(self) -> bool:
        return False


@dataclass(frozen=True)
class Gap:
    """Messages may have been missed at this point. Only a subscription with `gaps=True` yields it."""
