"""Finds the subscriptions of a stream that want a message, and recognises the messages that come again."""

from __future__ import annotations

import functools
import itertools
import threading
from collections import defaultdict
from dataclasses import dataclass, field

from ._data import Message
from ._subscription import MessageFeed
from ._topics import Topics

# Number of messages whose ids a client keeps. They take about 30 MB.
_KEPT_IDS = 100_000


@dataclass
class _History:
    """The messages of one origin that a stream has had."""

    #: The topic and the time of publication for each id, oldest first.
    ids: dict[str, tuple[str, str]] = field(default_factory=dict)
    #: The latest time of publication among the evicted ids.
    evicted_until: str = ""


class Ids:
    """The latest messages of all streams. As at the peer, a busy origin does not displace those of a quiet one.

    A restarted peer sends its messages again, and may have a million of them. Older ones than those kept here are
    recognised by their time of publication. That time is a string by the origin's clock, which sorts like the time.
    """

    def __init__(self) -> None:
        self._of = defaultdict[tuple[object, str], _History](_History)
        self._count, self._mutex = 0, threading.Lock()

    def add(self, stream: object, origin: str, published: str, messages: list[Message]) -> list[Message]:
        """Returns those messages of a batch that are new to the stream."""
        with self._mutex:
            ids, new = self._of[stream, origin].ids, []
            label = ("", published)
            for message in messages:
                if message.id not in ids:
                    # Consecutive messages of a topic share one tuple.
                    if message.topic != label[0]:
                        label = (message.topic, published)
                    ids[message.id] = label
                    new.append(message)

            self._count += len(new)
            while self._count > _KEPT_IDS:
                self._evict()
            return new

    def _evict(self) -> None:
        key, history = max(self._of.items(), key=lambda entry: len(entry[1].ids))
        oldest = list(itertools.islice(history.ids, len(history.ids) // 16 + 1))
        labels = set(map(history.ids.pop, oldest))
        history.evicted_until = max(history.evicted_until, *(published for _, published in labels))

        self._count -= len(oldest)
        if not history.ids:
            del self._of[key]

    def may_have_evicted(self, stream: object, origin: str, published: str) -> bool:
        """Whether a batch is so old that `add` could take a repeated message for a new one."""
        history = self._of.get((stream, origin))
        return history is not None and published <= history.evicted_until

    def copy(self, stream: object, target: object, topics: Topics) -> None:
        """Lets a new stream recognise the messages of these topics that another one has had."""
        is_wanted = functools.cache(topics.selects)
        with self._mutex:
            for (owner, origin), history in list(self._of.items()):
                if owner is stream:
                    wanted = {key: label for key, label in history.ids.items() if is_wanted(label[0])}
                    self._of[target, origin] = _History(wanted, history.evicted_until)
                    self._count += len(wanted)

    def forget(self, stream: object) -> None:
        with self._mutex:
            for key in [key for key in self._of if key[0] is stream]:
                self._count -= len(self._of.pop(key).ids)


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
