"""Finds the subscriptions of a stream that want a message, and recognises the messages that come again."""

from __future__ import annotations

import functools
import itertools
import threading

from ._data import Message
from ._subscription import MessageFeed
from ._topics import Topics

# Number of messages whose ids a client keeps. A restarted peer may send its messages again.
_KEPT_IDS = 200_000


class Ids:
    """The latest messages of all streams. As at the peer, a busy origin does not displace those of a quiet one."""

    def __init__(self) -> None:
        # The ids of each stream and origin with their topics, oldest first.
        self._of: dict[tuple[object, str], dict[str, str]] = {}
        self._count, self._mutex = 0, threading.Lock()

    def add(self, stream: object, message: Message) -> bool:
        """Returns whether the message is new to the stream."""
        with self._mutex:
            ids = self._of.setdefault((stream, message.origin), {})
            if message.id in ids:
                return False
            ids[message.id] = message.topic
            self._count += 1

            if self._count > _KEPT_IDS:
                key, ids = max(self._of.items(), key=lambda entry: len(entry[1]))
                for oldest in list(itertools.islice(ids, len(ids) // 16 + 1)):
                    del ids[oldest]
                    self._count -= 1
                if not ids:
                    del self._of[key]
            return True

    def copy(self, stream: object, target: object, topics: Topics) -> None:
        """Lets a new stream recognise the messages of these topics that another one has had."""
        is_wanted = functools.cache(topics.selects)
        with self._mutex:
            for (owner, origin), ids in list(self._of.items()):
                if owner is stream and (wanted := {key: topic for key, topic in ids.items() if is_wanted(topic)}):
                    self._of[target, origin] = wanted
                    self._count += len(wanted)

    def forget(self, stream: object) -> None:
        with self._mutex:
            for key in [key for key in self._of if key[0] is stream]:
                self._count -= len(self._of.pop(key))


class Fanout:
    """The subscriptions of one stream. Only its thread uses this."""

    def __init__(self) -> None:
        self.feeds: set[MessageFeed] = set()
        self._by_name: dict[str, set[MessageFeed]] = {}
        self._by_prefix: dict[str, set[MessageFeed]] = {}

    def add(self, feed: MessageFeed) -> None:
        self.feeds.add(feed)
        for index, texts in [(self._by_name, feed.topics.names), (self._by_prefix, feed.topics.prefixes)]:
            for text in texts:
                index.setdefault(text, set()).add(feed)

    def remove(self, feed: MessageFeed) -> None:
        if feed in self.feeds:
            self.feeds.remove(feed)
            for index, texts in [(self._by_name, feed.topics.names), (self._by_prefix, feed.topics.prefixes)]:
                for text in texts:
                    index[text].remove(feed)
                    if not index[text]:
                        del index[text]

    def feeds_of(self, topic: str) -> set[MessageFeed]:
        feeds = self._by_name.get(topic, set())
        if topic and self._by_prefix:
            return feeds.union(*(self._by_prefix.get(topic[:length], ()) for length in range(len(topic) + 1)))
        return feeds
