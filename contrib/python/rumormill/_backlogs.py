"""The limits on the unread messages of a client.

The backlog of a subscription is its unread items, except the first few. A stream with one subscription pauses while
that backlog is large, so further messages wait at the peer. A shared stream cannot, and drops messages. So does the
stream of a subscription that has left it, if the peer would keep too few. A reader takes an item in one step, and keeps
no account. So the threads of the streams count the bytes that arrive, and measure the backlogs once those bytes could
have filled the room that was left. Above the limit, the largest backlog loses its older half, until the rest fits.
"""

from __future__ import annotations

import heapq
import itertools
import sys
import threading
from collections import Counter, deque

from ._data import Gap, Message
from ._subscription import ALWAYS_KEPT, MessageFeed

# Bytes of unread messages at which a stream with one subscription pauses.
_READ_AHEAD_BYTES = 16 << 20
# Bytes of all other backlogs above which messages are dropped. Half of it is what a peer keeps.
_MOST_BYTES = 128 << 20
# Share of that limit that arrives between two measurements at least, because each one visits all unread items.
_LEAST_ROOM = 1 / 8
# Bytes that are counted for an item beside its payload, and for its place in each queue.
_ITEM_BYTES = 512
_PLACE_BYTES = 8


def bytes_of(item: Message | Gap) -> int:
    return _ITEM_BYTES + (sys.getsizeof(item.payload, len(item.payload)) if isinstance(item, Message) else 0)


class ReadAhead:
    """The sizes of the last messages of a stream with one subscription. Only its thread uses this."""

    def __init__(self) -> None:
        self._sizes: deque[int] = deque()
        self._bytes = 0

    def count(self, message: Message, _places: int) -> None:
        self._sizes.append(bytes_of(message))
        self._bytes += self._sizes[-1]

    def is_full(self, feed: MessageFeed) -> bool:
        while len(self._sizes) > len(feed.items):
            self._bytes -= self._sizes.popleft()
        return self._bytes >= _READ_AHEAD_BYTES and len(self._sizes) >= ALWAYS_KEPT


class Backlogs:
    """Only the threads of the streams take the mutex, so no signal handler can wait for it."""

    def __init__(self) -> None:
        self.feeds: set[MessageFeed] = set()
        self._room, self._measuring = _MOST_BYTES, threading.Lock()

    def count(self, message: Message, places: int) -> None:
        """Counts a message that was added to this many queues, and keeps the limit."""
        size = bytes_of(message) + _PLACE_BYTES * places
        self._room -= size
        if self._room < 0:
            with self._measuring:
                if self._room < 0:
                    self._room = max(_MOST_BYTES - self._trim(), int(_MOST_BYTES * _LEAST_ROOM))

    def _trim(self) -> int:
        """Returns the bytes that remain. A message in several backlogs is one object, and counts once."""
        backlogs = {feed: backlog for feed in self.feeds.copy() if (backlog := feed.backlog())}
        items = {id(item): item for backlog in backlogs.values() for item in backlog}
        sizes = {key: bytes_of(item) for key, item in items.items()}
        total = sum(sizes.values()) + _PLACE_BYTES * sum(map(len, backlogs.values()))
        if total <= _MOST_BYTES:
            return total

        def rank(feed: MessageFeed) -> tuple[int, int, MessageFeed]:
            return -sum(sizes[id(item)] for item in backlogs[feed]), id(feed), feed

        places = Counter(map(id, itertools.chain.from_iterable(backlogs.values())))
        largest_first, dropped = sorted(map(rank, backlogs)), Counter[MessageFeed]()
        while total > _MOST_BYTES:
            *_, feed = heapq.heappop(largest_first)
            half = (len(backlogs[feed]) + 1) // 2
            for key in map(id, backlogs[feed][:half]):
                places[key] -= 1
                total -= _PLACE_BYTES + (0 if places[key] else sizes[key])
            del backlogs[feed][:half]
            dropped[feed] += half
            heapq.heappush(largest_first, rank(feed))
        for feed, count in dropped.items():
            feed.drop_oldest(count)
        return total
