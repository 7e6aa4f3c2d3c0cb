"""The topics of a subscription, and the filter that a stream requests for many subscriptions."""

from __future__ import annotations

import bisect
import functools
from collections.abc import Iterable
from dataclasses import dataclass, field
from urllib.parse import urlencode

from ._errors import Refused

# Longest topic in bytes, and the most topics and prefixes in one request. Both are limits of the peer.
_LONGEST_TOPIC = 255
_MOST_FILTERS = 256
# Bytes of a filter in a URL. nginx accepts a request line of 8 KiB.
_LONGEST_QUERY = 6000


@dataclass(frozen=True)
class Topics:
    """The name "" stands for the messages without a topic. No prefix selects those."""

    names: frozenset[str] = frozenset()
    prefixes: frozenset[str] = frozenset()
    #: The part of a request that these topics take. Above 1 they do not fit.
    size: float = field(init=False, compare=False)

    def __post_init__(self) -> None:
        query = self.query()
        size = sum(map(len, query.values())) / _MOST_FILTERS
        if size <= 1:
            size = max(size, len(urlencode(query, True)) / _LONGEST_QUERY)
        object.__setattr__(self, "size", size)

    @classmethod
    def of(cls, topic: str | Iterable[str] | None, prefix: str | Iterable[str]) -> Topics:
        topics = cls(_texts(topic), _texts(prefix))
        if not topics.names and not topics.prefixes:
            if topic is None:
                return _EVERYTHING
            raise ValueError('a subscription needs a topic or a prefix; prefix="" selects all topics')
        return topics

    @classmethod
    def union(cls, parts: list[Topics]) -> Topics:
        names = frozenset().union(*(part.names for part in parts))
        return cls(names, frozenset().union(*(part.prefixes for part in parts)))

    def __str__(self) -> str:
        if self == _EVERYTHING:
            return "all messages"
        first, *others = [*map(repr, sorted(self.names)), *(f"the prefix {text!r}" for text in sorted(self.prefixes))]
        return f"{first} and {len(others)} more" if others else first

    def check(self) -> None:
        """Raises the peer's refusal here, because there it would hit all subscriptions of the stream."""
        is_too_long = any(len(text.encode()) > _LONGEST_TOPIC for text in self.names | self.prefixes)
        if is_too_long or ("" in self.names and self != _EVERYTHING):
            text = f"a topic has 1 to {_LONGEST_TOPIC} bytes"
            raise Refused(text, 400, {"code": "invalid_request", "error": text})

    def selects(self, topic: str) -> bool:
        return topic in self.names or (topic != "" and topic.startswith(tuple(self.prefixes)))

    def covers(self, other: Topics) -> bool:
        prefixes = tuple(self.prefixes)
        return all(text.startswith(prefixes) for text in (other.names - self.names) | other.prefixes)

    def overlaps(self, other: Topics) -> bool:
        """Whether both select some message."""
        return not self.names.isdisjoint(other.names) or self._has_prefix_of(other) or other._has_prefix_of(self)

    def _has_prefix_of(self, other: Topics) -> bool:
        prefixes = tuple(self.prefixes)
        return bool(prefixes) and any(text.startswith(prefixes) for text in other.names | other.prefixes)

    def query(self) -> dict[str, list[str]]:
        return {} if "" in self.names else {"topic": sorted(self.names), "topic-prefix": sorted(self.prefixes)}


_EVERYTHING = Topics(frozenset([""]), frozenset([""]))


@functools.lru_cache(maxsize=8)
def filter_for(topics: Topics, avoided: tuple[str, ...]) -> Topics:
    """A filter that covers the topics and fits into a request. "room/1" to "room/999" may become "room/".

    Its prefixes leave out the `avoided` topics, or as many of the last ones as there is room for.
    """
    if topics.size <= 1:
        return topics
    stems = {topic[:length] for topic in avoided for length in range(len(topic) + 1)}

    def cut(length: int) -> Topics:
        names, prefixes = set(), set()
        for text in topics.names | topics.prefixes:
            end = length
            while end <= len(text) and text[:end] in stems:
                end += 1
            if end <= len(text) or text in topics.prefixes:
                prefixes.add(text[:end])
            else:
                names.add(text)
        return Topics(frozenset(names), frozenset(prefixes))

    if cut(0).size > 1:
        return filter_for(topics, avoided[1:])
    lengths = range(1, max(map(len, topics.names | topics.prefixes)))
    return cut(bisect.bisect_left(lengths, True, key=lambda length: cut(length).size > 1))


def _texts(given: object) -> frozenset[str]:
    """Released programs may name a topic by bytes, a number or a UUID."""
    if given is None:
        return frozenset()
    if isinstance(given, str | bytes):
        # This also gives the plain value of an enum's member.
        return frozenset([(given.encode() if isinstance(given, str) else given).decode()])
    return frozenset().union(*map(_texts, given)) if isinstance(given, Iterable) else frozenset([str(given)])
