"""Recognises a flood on a stream, and the subscriptions that want it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass

from ._topics import Topics

# Bytes of messages within one second that make a flood. Those are about 1,400 small ones.
_FLOOD_BYTES = 512 << 10
# That second in the unit of the peer's clock. By its own clock, a starved thread would take a flood for a trickle.
_SECOND = 1_000_000
# Share of a flood from which a subscription is busy.
_BUSY_SHARE = 1 / 16


@dataclass(frozen=True)
class Flood:
    bytes_by_topic: Counter[str]

    def is_wanted_by(self, topics: Topics) -> bool:
        """Whether a subscription to these topics is busy."""
        # Hundreds of subscriptions may ask, and most of them have a single name.
        candidates = self.bytes_by_topic if topics.prefixes else topics.names
        wanted = sum(self.bytes_by_topic[topic] for topic in candidates if topics.selects(topic))
        return wanted >= _FLOOD_BYTES * _BUSY_SHARE


class Traffic:
    """The messages of a stream in the present second. Only its thread uses this."""

    def __init__(self) -> None:
        self._restart(0)

    def count(self, bytes_by_topic: Mapping[str, int], clock: int) -> Flood | None:
        """Returns the flood that the messages of one batch complete, if any."""
        if abs(clock - self._began) > _SECOND:
            self._restart(clock)
        for topic, size in bytes_by_topic.items():
            self._bytes_by_topic[topic] += size
            self._bytes += size
        if self._bytes < _FLOOD_BYTES:
            return None

        flood = Flood(self._bytes_by_topic)
        self._restart(clock)
        return flood

    def _restart(self, clock: int) -> None:
        self._began = clock
        self._bytes = 0
        self._bytes_by_topic = Counter[str]()
