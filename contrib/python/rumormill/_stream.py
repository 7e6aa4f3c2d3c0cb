"""What watches and subscriptions share.

A stream has two halves. A thread reads the peer's events, connects again after a failure, and puts items into the
queue of the `Feed`. The program has the `Stream`, which only takes items from that queue. So an exception that
interrupts the program, such as KeyboardInterrupt, leaves no event half read.
"""

from __future__ import annotations

import weakref
from collections import deque
from collections.abc import Iterator
from typing import Generic, TypeVar, overload

from ._errors import Error, Refused, Unavailable
from ._owner import Owner
from ._peer import Peer
from ._steps import Steps, run, until
from ._waiting import Wakeup, deadline, now

_Item = TypeVar("_Item")


def failure_of(error: Exception, peer: Peer) -> Error:
    """The thread of a stream must outlast any answer, such as that of another program at the peer's port."""
    return error if isinstance(error, Error) else Unavailable(f"the stream of {peer.address} cannot be read: {error!r}")


class Feed(Generic[_Item]):
    def __init__(self, what: str, retry_for: float) -> None:
        self.owner, self.wakeup = Owner(what), Wakeup(is_calm=True)
        self.items: deque[_Item] = deque()
        self.has_begun = self.is_closed = False
        #: Why the last connection has failed. It is None once a new one works.
        self.failure: Error | None = None
        #: The same, if the program has to correct something, and until `Stream.next` has raised it.
        self.refusal: Refused | None = None
        self._retry_for, self._first_end = retry_for, 0.0

    def _connect(self) -> None:
        """Lets a thread fill this feed. It calls `mark_working` or `fail` for each connection."""
        raise NotImplementedError

    def _disconnect(self) -> None:
        raise NotImplementedError

    def prepare_item(self) -> bool:
        """Whether `items` has one. The program's thread calls this before it takes an item."""
        return bool(self.items)

    def has_news(self) -> object:
        """Whether the program's wait for an item is over."""
        self.owner.check()
        return self.is_closed or self.prepare_item() or self.refusal

    def raise_refusal(self) -> None:
        """Raises each refusal once."""
        refusal, self.refusal = self.refusal, None
        if refusal:
            raise refusal

    def start(self) -> Steps[None]:
        """Returns once the first connection works."""
        try:
            self._first_end = deadline(self._retry_for)
            self._connect()
            yield from until(self.wakeup, lambda: self.has_begun or not self._is_wanted())
            if not self.has_begun:
                raise self.failure or Unavailable(f"{self.owner.what} has not begun")
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        if self.owner.is_here:
            self.is_closed = True
            self.wakeup.notify()
            self._disconnect()

    def _is_wanted(self) -> bool:
        return not self.is_closed and self.owner.is_here

    def mark_working(self) -> None:
        self.failure = self.refusal = None
        self.has_begun = True
        self.wakeup.notify()

    def fail(self, error: Error) -> None:
        self.failure = error
        self.refusal = error if isinstance(error, Refused) else None
        if not self.has_begun and (isinstance(error, Refused) or now() > self._first_end):
            self.close()
        if self.refusal:
            self.wakeup.notify()


class FeedOwner(Generic[_Item]):
    """The program's half of a stream, for threads or for asyncio."""

    def __init__(self, feed: Feed[_Item]) -> None:
        self._feed = feed
        # The thread has no reference to this half, so a stream that the program has dropped is closed.
        weakref.finalize(self, feed.close).atexit = False

    def close(self) -> None:
        """Stops the iteration. Safe to call from any thread or signal handler. Does nothing in a forked child."""
        self._feed.close()


class Stream(FeedOwner[_Item]):
    """An iterator over one of the peer's streams. It keeps reconnecting for as long as necessary."""

    def __init__(self, feed: Feed[_Item]) -> None:
        super().__init__(feed)
        run(feed.start())

    def __exit__(self, *_: object) -> None:
        self.close()

    def __iter__(self) -> Iterator[_Item]:
        return self

    @overload
    def next(self, timeout: None = None) -> _Item: ...

    @overload
    def next(self, timeout: float) -> _Item | None: ...

    def next(self, timeout: float | None = None) -> _Item | None:
        """Returns the next item, or None if none arrives within `timeout`. Raises StopIteration once closed.

        If the peer rejects the stream, for example after the HTTP token has changed, this raises `Refused` and can be
        called again. An exception that interrupts the wait, such as Ctrl-C or `gevent.Timeout`, leaves the stream
        intact.
        """
        feed, end = self._feed, deadline(timeout)
        while feed.has_news() or feed.wakeup.wait_for(feed.has_news, end):
            if feed.is_closed:
                raise StopIteration
            try:
                # After a plain call of `popleft`, Python runs signal handlers, whose exception would lose the item.
                for item in map(deque.popleft, [feed.items]):
                    return item
            except IndexError:
                pass
            feed.raise_refusal()
        return None

    # Not a method that calls `next`: Python 3.10 would run signal handlers after that call too.
    __next__ = next
