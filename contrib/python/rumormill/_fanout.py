"""Passes each message of a shared stream to the subscriptions that want it, once."""

from __future__ import annotations

import itertools
import json
from collections import Counter

from ._backlogs import Backlogs, ReadAhead, bytes_of
from ._data import Message
from ._subscription import MessageFeed
from ._topics import Topics

# Number of messages whose ids are kept. A restarted peer may send its messages again.
_KEPT_IDS = 200_000
# Bytes of messages within one second from which a subscription is busy. Those are about 800 small ones.
_BUSY_BYTES = 512 << 10
# That second in the unit of the peer's clock. By its own clock, a starved thread would take a flood for a trickle.
_SECOND = 1_000_000


class _Ids:
    """The latest messages of each origin. As at the peer, a busy origin does not displace those of a quiet one."""

    def __init__(self) -> None:
        self._of: dict[str, dict[str, None]] = {}
        self._count = 0

    def copy(self) -> _Ids:
        ids = _Ids()
        ids._of = {origin: of_origin.copy() for origin, of_origin in self._of.items()}
        ids._count = self._count
        return ids

    def add(self, message: Message) -> bool:
        """Returns whether the message is new."""
        ids = self._of.setdefault(message.origin, {})
        if message.id in ids:
            return False
        ids[message.id] = None
        self._count += 1
        if self._count > _KEPT_IDS:
            origin, ids = max(self._of.items(), key=lambda entry: len(entry[1]))
            for oldest in list(itertools.islice(ids, len(ids) // 16 + 1)):
                del ids[oldest]
                self._count -= 1
            if not ids:
                del self._of[origin]
        return True


class Fanout:
    """Only the thread of the stream uses it."""

    def __init__(self, unread: Backlogs | ReadAhead) -> None:
        self.feeds: set[MessageFeed] = set()
        self._by_name: dict[str, set[MessageFeed]] = {}
        self._by_prefix: dict[str, set[MessageFeed]] = {}
        self._unfiltered: set[MessageFeed] = set()
        self._had, self._unread = _Ids(), unread
        #: The busy subscriptions of the last message, if there are others that they could hold up.
        self.busy: list[MessageFeed] = []
        self._second_began, self._bytes = 0, Counter[MessageFeed]()

    def successor(self, unread: Backlogs | ReadAhead) -> Fanout:
        """One without subscriptions, which repeats no message of this one."""
        fanout = Fanout(unread)
        fanout._had = self._had.copy()
        return fanout

    def add(self, feed: MessageFeed) -> None:
        self.feeds.add(feed)
        if feed.topics.is_everything:
            self._unfiltered.add(feed)
        for index, texts in [(self._by_name, feed.topics.names), (self._by_prefix, feed.topics.prefixes)]:
            for text in texts:
                index.setdefault(text, set()).add(feed)

    def remove(self, feed: MessageFeed) -> None:
        if feed in self.feeds:
            self.feeds.remove(feed)
            self._unfiltered.discard(feed)
            for index, texts in [(self._by_name, feed.topics.names), (self._by_prefix, feed.topics.prefixes)]:
                for text in texts:
                    index[text].remove(feed)
                    if not index[text]:
                        del index[text]

    def topics(self) -> Topics:
        if self._unfiltered:
            return Topics(is_everything=True)
        return Topics(frozenset(self._by_name), frozenset(self._by_prefix))

    def deliver(self, text: str) -> None:
        data = json.loads(text)
        topic, clock = data.get("topic", ""), data.get("clock")
        feeds = [feed for feed in self._feeds_of(topic) if feed.has_begun and (clock is None or clock >= feed.since)]
        message = Message(data["id"], data["message"], data["origin"], data.get("incomplete", False), False, topic)
        if feeds and self._had.add(message):
            for feed in feeds:
                feed.add(message)
            self._unread.count(message, len(feeds))
            if clock is not None and len(feeds) < len(self.feeds):
                self._find_busy(feeds, bytes_of(message), clock)

    def _find_busy(self, feeds: list[MessageFeed], size: int, clock: int) -> None:
        if abs(clock - self._second_began) > _SECOND:
            self._second_began = clock
            self._bytes.clear()
        for feed in feeds:
            self._bytes[feed] += size
        self.busy = [feed for feed in feeds if self._bytes[feed] >= _BUSY_BYTES]

    def _feeds_of(self, topic: str) -> set[MessageFeed]:
        feeds = self._unfiltered.union(self._by_name.get(topic, ()))
        if topic and self._by_prefix:
            return feeds.union(*(self._by_prefix.get(topic[:length], ()) for length in range(len(topic) + 1)))
        return feeds
