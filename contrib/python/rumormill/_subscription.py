"""The messages of some topics, for one reader."""

from __future__ import annotations

import contextlib
import dataclasses
import threading
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from ._data import Gap, Message
from ._stream import Feed, Stream
from ._topics import Topics
from ._waiting import Wakeup

if TYPE_CHECKING:
    import typing_extensions

    # With the default, a plain `Subscription` is one of messages. Python has that only from 3.13 on.
    Item = typing_extensions.TypeVar("Item", default=Message)
else:
    Item = TypeVar("Item")

# Microseconds by which two runs of a peer may differ about the time of a message. It lacks the message's time on links.
_CLOCK_ERROR = 300_000_000


class Source(Protocol):
    """The stream that fills a feed."""

    wakeup: Wakeup

    def join(self, feed: MessageFeed) -> None: ...

    def leave(self, feed: MessageFeed) -> None: ...


class MessageFeed(Feed[Any]):
    """The threads of the streams change only the end of `items`, and the program only the front."""

    def __init__(self, choose: Callable[[Topics], Source], topics: Topics, wants_gaps: bool, retry_for: float) -> None:
        super().__init__(f"the subscription to {topics}", retry_for)
        self.topics = topics
        self._wants_gaps = wants_gaps
        self._choose_source = choose
        #: The thread of that stream replaces it when the feed moves to another one.
        self.source: Source | None = None
        #: The time of its start by the peer's clock. Earlier messages are not for it.
        self.since = 0
        #: Whether its stream has gone on in another run of the peer, or at another peer.
        self.has_lost_position = False
        # The time of its first message of each origin, by that origin's clock.
        self._first_published: dict[str, str] = {}
        self._after_gap = False
        # Guards the end of `items`, because the thread of any stream may drop some. The program never takes it.
        self._writing = threading.Lock()

    def _connect(self) -> None:
        self.topics.check()
        self.source = self._choose_source(self.topics)
        self.source.join(self)

    def _disconnect(self) -> None:
        if self.source:
            self.source.leave(self)

    def prepare_item(self) -> bool:
        # The stream may have paused until this reader has caught up.
        if not self.items and self.source:
            self.source.wakeup.notify()
        return bool(self.items)

    def is_after_start(self, origin: str, clock: int, published: str) -> bool:
        """Whether a message is for this feed. `clock` is its time by the peer's clock, `published` by its origin's."""
        if not self.has_begun or clock < self.since:
            return False
        if clock > self.since + _CLOCK_ERROR:
            return True

        # A restarted peer fetches old messages, and may take one from just before the start for a later one.
        first = self._first_published.setdefault(origin, published)
        return not self.has_lost_position or published >= first

    def add(self, items: Sequence[Message] | Sequence[Gap]) -> None:
        """Adds some messages, or a gap."""
        with self._writing:
            # Only the first message can follow a gap.
            self._append(items[0])
            self.items.extend(items[1:])
            # A reader waits only while there is no item. Its wake-up is slow, and many further items come meanwhile.
            may_have_waited = len(self.items) <= len(items)
        if may_have_waited:
            self.wakeup.notify()

    def note_skipped(self) -> None:
        """Reports a gap, unless no message has followed the last one."""
        if not self._after_gap:
            self.add([Gap()])

    def backlog(self) -> list[Message | Gap]:
        """The unread items, oldest first."""
        # Without the GIL, a copy of `items` would fail as soon as the program takes one.
        with self._writing:
            backlog = self._take_backlog()
            self.items.extend(backlog)
        if backlog:
            self.wakeup.notify()
        return backlog

    def drop_oldest(self, count: int) -> None:
        """Replaces this many items of the backlog by a gap."""
        with self._writing:
            after_gap = self._after_gap
            # The reader may have caught up.
            if backlog := self._take_backlog():
                for item in [Gap(), *backlog[count:]]:
                    self._append(item)
            self._after_gap |= after_gap
        self.wakeup.notify()

    def _take_backlog(self) -> list[Message | Gap]:
        newest_first = []
        with contextlib.suppress(IndexError):
            while self.items:
                newest_first.append(self.items.pop())
        return newest_first[::-1]

    def _append(self, item: Message | Gap) -> None:
        if isinstance(item, Gap):
            self._after_gap = True
            if not self._wants_gaps or self._ends_with_gap():
                return
        elif self._after_gap:
            item, self._after_gap = dataclasses.replace(item, after_gap=True), False
        self.items.append(item)

    def _ends_with_gap(self) -> bool:
        try:
            return isinstance(self.items[-1], Gap)
        except IndexError:
            return False


class Subscription(Stream[Item]):
    """Yields each message that is published to its topics after it starts, once."""

    def __enter__(self) -> Subscription[Item]:
        return self
