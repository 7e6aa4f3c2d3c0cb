"""The topics of a subscription, and the filter that a stream requests for many subscriptions."""

from __future__ import annotations

import bisect
from collections.abc import Iterable
from dataclasses import dataclass
from urllib.parse import urlencode

from ._errors import Refused

# Longest topic in bytes, and the most topics and prefixes in one request. Both are limits of the peer.
_LONGEST_TOPIC = 255
_MOST_FILTERS = 256
# Bytes of a filter in a URL. nginx accepts a request line of 8 KiB.
_LONGEST_QUERY = 6000


@dataclass(frozen=True)
class Topics:
    names: frozenset[str] = frozenset()
    prefixes: frozenset[str] = frozenset()
    #: Selects all messages. Unlike the prefix "", that includes those without a topic.
    is_everything: bool = False

    @classmethod
    def of(cls, topic: str | Iterable[str] | None, prefix: str | Iterable[str]) -> Topics:
        topics = cls(_texts(topic), _texts(prefix))
        if not topics.names and not topics.prefixes:
            if topic is None:
                return cls(is_everything=True)
            raise ValueError('a subscription needs a topic or a prefix; prefix="" selects all topics')
        return topics

    def __str__(self) -> str:
        if self.is_everything:
            return "all messages"
        first, *others = [*map(repr, sorted(self.names)), *(f"the prefix {text!r}" for text in sorted(self.prefixes))]
        return f"{first} and {len(others)} more" if others else first

    def check(self) -> None:
        """Raises the peer's refusal here, because there it would hit all subscriptions of the stream."""
        if "" in self.names or any(len(text.encode()) > _LONGEST_TOPIC for text in self.names | self.prefixes):
            text = f"a topic has 1 to {_LONGEST_TOPIC} bytes"
            raise Refused(text, 400, {"error": text})

    def covers(self, other: Topics) -> bool:
        if self.is_everything or other.is_everything:
            return self.is_everything
        prefixes = tuple(self.prefixes)
        return all(text.startswith(prefixes) for text in (other.names - self.names) | other.prefixes)

    def query(self) -> dict[str, list[str]]:
        return {"topic": sorted(self.names), "topic-prefix": sorted(self.prefixes)}

    def shortened(self) -> Topics:
        """A filter that covers these topics and fits into a request. "room/1" to "room/999" may become "room/"."""
        if not self._is_too_long():
            return self
        lengths = range(1, max(map(len, self.names | self.prefixes)))
        return self._cut(bisect.bisect_left(lengths, True, key=lambda length: self._cut(length)._is_too_long()))

    def _cut(self, length: int) -> Topics:
        names = frozenset(name for name in self.names if len(name) < length)
        return Topics(names, frozenset(text[:length] for text in (self.names - names) | self.prefixes))

    def _is_too_long(self) -> bool:
        count = len(self.names) + len(self.prefixes)
        return count > _MOST_FILTERS or len(urlencode(self.query(), True)) > _LONGEST_QUERY


def _texts(given: object) -> frozenset[str]:
    """Released programs may name a topic by bytes, a number or a UUID."""
    if given is None:
        return frozenset()
    if isinstance(given, str | bytes):
        # This also gives the plain value of an enum's member.
        return frozenset([(given.encode() if isinstance(given, str) else given).decode()])
    return frozenset().union(*map(_texts, given)) if isinstance(given, Iterable) else frozenset([str(given)])
