"""The results of calls."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True)
class Entry:
    """A key with its value. After concurrent writes `siblings` has all values, and `value` is the latest."""

    key: str
    value: Any
    siblings: list[Any]
    #: Names these versions in the condition of a write. Only an entry from `read` has it.
    etag: str | None = field(default=None, compare=False, repr=False)


@dataclass(frozen=True)
class Change(Entry):
    """The new values of a key. `value` is None if the key was deleted."""


@dataclass(frozen=True)
class Member:
    """A peer of the network. `status` is "alive" or "suspect"."""

    address: str
    status: str
    tags: dict[str, str]


@dataclass(frozen=True)
class Message:
    """A published text.

    With `incomplete`, earlier writes or messages of its origin have not arrived. With `after_gap`, messages before it
    may have been missed. Bytes of a payload that are not UTF-8 are replaced.
    """

    id: str
    payload: str
    origin: str
    incomplete: bool
    after_gap: bool
    # The id covers the topic, so a message that a program has made without one still compares equal.
    topic: str = field(default="", compare=False)


@dataclass(frozen=True)
class Gap:
    """Messages may have been missed at this point. Only a subscription with `gaps=True` yields it."""
