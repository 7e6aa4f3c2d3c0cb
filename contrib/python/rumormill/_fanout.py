"""Passes each message of a shared stream to the subscriptions that want it, once."""

from __future__ import annotations

import functools
import itertools
import json
from collections import Counter
from collections.abc import Callable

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

# Gives one object for equal topics. Otherwise each kept id would keep a text of its own.
_shared_text = functools.lru_cache(maxsize=4096)(str)


class _Ids:
    """The latest messages of each origin. As at the peer, a busy origin does not displace those of a quiet one."""

    def __init__(self) -> None:
        # The topic of each id, by origin.
        self._of: dict[str, dict[str, str]] = {}
        self._count = 0

    def of_topics(self, is_wanted: Callable[[str], bool]) -> _Ids:
        ids, is_wanted = _Ids(), functools.cache(is_wanted)
        for origin, topics in self._of.items():
            ids._of[origin] = {key: topic for key, topic in topics.items() if is_wanted(topic)}
        ids._count = sum(map(len, ids._of.values()))
        return ids

    def add(self, message: Message) -> bool:
        """Returns whether the message is new."""
        ids = self._of.setdefault(message.origin, {})
        if message.id in ids:
            return False
        ids[message.id] = _shared_text(message.topic)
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

    def take_busy(self) -> list[MessageFeed]:
        """Their count begins anew, so a move that fails is not repeated for each message."""
        feeds, self.busy = self.busy, []
        self._bytes.clear()
        return feeds

    def successor(self, feeds: list[MessageFeed], unread: Backlogs | ReadAhead) -> Fanout:
        """One without subscriptions, which repeats no message that `feeds` have had."""
        fanout = Fanout(unread)
        fanout._had = self._had.of_topics(lambda topic: not self._feeds_of(topic).isdisjoint(feeds))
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
