"""Passes each message of a shared stream to the subscriptions that want it, once."""

from __future__ import annotations

import itertools
import json

from ._backlogs import Backlogs, ReadAhead
from ._data import Message
from ._subscription import MessageFeed
from ._topics import Topics

# Number of messages whose ids are kept. A restarted peer may send its messages again.
_KEPT_IDS = 200_000


class _Ids:
    """The latest messages of each origin. As at the peer, a busy origin does not displace those of a quiet one."""

    def __init__(self) -> None:
        self._of: dict[str, dict[str, None]] = {}
        self._count = 0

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

    def _feeds_of(self, topic: str) -> set[MessageFeed]:
        feeds = self._unfiltered.union(self._by_name.get(topic, ()))
        if topic and self._by_prefix:
            return feeds.union(*(self._by_prefix.get(topic[:length], ()) for length in range(len(topic) + 1)))
        return feeds
