"""The limit on the unread messages of a client. Those of one subscription are its backlog.

A reader takes an item in one step, and keeps no account. So the threads of the streams count the bytes that arrive, and
measure the backlogs once those bytes could have filled the room that was left. Above the limit, the largest backlog
loses its older half, until the rest fits.
"""

from __future__ import annotations

import heapq
import itertools
import sys
import threading
from collections import Counter
from collections.abc import Callable

from ._data import BinaryMessage, Gap, Message
from ._subscription import MessageFeed

# Bytes of all backlogs above which messages are dropped. Half of it is what a peer keeps.
_MOST_BYTES = 128 << 20
# Share of that limit that arrives between two measurements at least, because each one visits all unread items.
_LEAST_ROOM = 1 / 8
# Bytes that are counted for an item beside its payload, and for its place in each queue.
_ITEM_BYTES = 320
_PLACE_BYTES = 8


def bytes_of(item: Message | Gap) -> int:
    if isinstance(item, Gap):
        return _ITEM_BYTES

    size = _ITEM_BYTES + sys.getsizeof(item.payload, len(item.payload))
    return size + len(item.data) if isinstance(item, BinaryMessage) else size


class Backlogs:
    """Only the threads of the streams take the mutex, so no signal handler can wait for it."""

    def __init__(self, feeds: Callable[[], set[MessageFeed]]) -> None:
        self._feeds = feeds
        self._room, self._measuring = _MOST_BYTES, threading.Lock()

    def count(self, size: int, places: int) -> None:
        """Counts new messages of this total size, which take this many places in queues, and keeps the limit."""
        self._room -= size + _PLACE_BYTES * places
        if self._room < 0:
            with self._measuring:
                if self._room < 0:
                    self._room = max(_MOST_BYTES - self._trim(), int(_MOST_BYTES * _LEAST_ROOM))

    def _trim(self) -> int:
        """Returns the bytes that remain. A message in several backlogs is one object, and counts once."""
        backlogs = {feed: backlog for feed in self._feeds() if (backlog := feed.backlog())}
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
