"""The streams of messages of a client. A hub is one stream, with its thread and its subscriptions.

A stream that falls too far behind the peer loses messages of all its topics, also of the quiet ones. But a stream for
each subscription would cost thousands of idle threads. So subscriptions share one hub once the reserve of the budget is
used. If some of those become busy, they move to a hub of their own, which resumes where the shared one was.

The peer filters the stream, and a request cannot be changed. So a new subscription ends the connection, and the thread
resumes the stream with the new topics. The peer first sends what the older subscriptions still lack, and then the event
`synced`. The new subscription begins there. A connection is never replaced before that event, so the older ones make
progress however many come and go.
"""

from __future__ import annotations

import contextlib
import copy
import json
from collections import deque

from ._backlogs import Backlogs, ReadAhead
from ._budget import RESERVE, Share
from ._connection import Connection
from ._data import Gap
from ._errors import log
from ._fanout import Fanout
from ._peer import Peer, Query
from ._process import Worker
from ._stream import failure_of
from ._subscription import MessageFeed
from ._topics import Topics
from ._waiting import FOR_EVER, Wakeup, backoff, now

# Time in seconds after which the topics of closed subscriptions are taken out of the filter, all at once.
_NARROW_AFTER = 1.0
# Number of hubs up to which even a quiet subscription gets its own. It then keeps its connection when others begin or a
# flood comes. Behind a balancer, a new connection may reach another peer, which reports a gap.
_OWN_STREAMS = RESERVE
# Time in seconds after which a paused stream looks whether the program has read on. A reader wakes no thread.
_LOOK_AGAIN = 0.1


class Hubs:
    """The hubs of one client."""

    def __init__(self, peer: Peer) -> None:
        self._shared = Hub(peer, Share(peer.pool), Backlogs(), may_pause=False)

    def join(self, feed: MessageFeed) -> None:
        has_own = len(self._shared.share.users) < _OWN_STREAMS
        hub = self._shared.sibling(may_pause=True) if has_own else self._shared
        hub.join([feed])

    def leave(self, feed: MessageFeed) -> None:
        if feed.leave_hub:
            feed.leave_hub(feed)
        self._shared.backlogs.feeds.discard(feed)


class Hub:
    """The part that the program's threads share with the thread of the stream."""

    def __init__(self, peer: Peer, share: Share[Hub], backlogs: Backlogs, may_pause: bool) -> None:
        self.peer, self.share, self.backlogs = peer, share, backlogs
        self.unread = ReadAhead() if may_pause else backlogs
        self.worker, self.wakeup = Worker("subscriptions"), Wakeup()
        self.feeds: set[MessageFeed] = set()
        #: The changes of `feeds` that the thread has yet to take.
        self.joined: deque[MessageFeed] = deque()
        self.left: deque[MessageFeed] = deque()
        self.connection: Connection | None = None
        #: The last connection that has had `synced`, and the last one that was ended on purpose.
        self.synced: Connection | None = None
        self.interrupted: Connection | None = None

    def sibling(self, may_pause: bool) -> Hub:
        return Hub(self.peer, self.share, self.backlogs, may_pause)

    def join(self, feeds: list[MessageFeed], reader: _Reader | None = None) -> None:
        for feed in feeds:
            feed.leave_hub = self.leave
        self.feeds.update(feeds)
        self.share.add(self)
        if self.unread is self.backlogs:
            self.backlogs.feeds.update(feeds)
        else:
            self.backlogs.feeds.difference_update(feeds)

        self.joined.extend(feeds)
        self._interrupt(self.synced)
        self.worker.ensure(self.feeds, lambda: (reader or _Reader(self, Fanout(self.unread))).run())

        # A subscription may be closed while it moves between two hubs.
        for feed in feeds:
            if feed.is_closed:
                feed.close()

    def leave(self, feed: MessageFeed) -> None:
        if feed in self.feeds:
            self.left.append(feed)
            self.feeds.discard(feed)
        if not self.feeds:
            self.share.discard(self)
            self._interrupt(self.connection)

    def _interrupt(self, connection: Connection | None) -> None:
        self.wakeup.notify()
        if connection and connection is self.connection:
            self.interrupted = connection
            connection.hang_up()


class _Reader:
    """The state of the stream, from the first subscription until none is left."""

    def __init__(self, hub: Hub, fanout: Fanout, last_id: str | None = None) -> None:
        self._hub, self._fanout, self._last_id = hub, fanout, last_id
        self._filter, self._narrow_at, self._pauses = Topics(), FOR_EVER, backoff()

    def run(self) -> None:
        hub = self._hub
        while self._take_changes():
            try:
                self._read()
            except Exception as error:
                if not hub.connection or hub.connection is not hub.interrupted:
                    self._fail(error)
            hub.connection = None

    def _take_changes(self) -> bool:
        """Returns whether any subscription is left."""
        is_covered = True
        while self._hub.joined:
            if (feed := self._hub.joined.popleft()).is_closed:
                self._hub.feeds.discard(feed)
            else:
                self._fanout.add(feed)
                is_covered = is_covered and self._filter.covers(feed.topics)
        self._remove_closed()
        if not is_covered:
            self._update_filter()
        return bool(self._fanout.feeds) and self._hub.worker.is_here

    def _remove_closed(self) -> None:
        while self._hub.left:
            feed = self._hub.left.popleft()
            # An exception may have interrupted `leave`.
            self._hub.feeds.discard(feed)
            self._fanout.remove(feed)
            self._narrow_at = min(self._narrow_at, now() + _NARROW_AFTER)

    def _update_filter(self) -> bool:
        """Returns whether it has changed."""
        before, self._filter, self._narrow_at = self._filter, self._fanout.topics().shortened(), FOR_EVER
        return self._filter != before

    def _read(self) -> None:
        """Reads one connection, until it fails or has to be replaced."""
        hub = self._hub
        query: Query = {"watch": True, "repeats": True, "clock": True, **self._filter.query()}
        events = hub.peer.events("/gossip", query, self._last_id, self._opened)
        with contextlib.closing(events):
            for event in events:
                self._handle(event)
                if self._fanout.busy and hub.share.has_room():
                    self._move_busy()
                    return
                self._wait_for_room()
                self._remove_closed()
                if not self._fanout.feeds:
                    return
                if hub.synced is hub.connection and (hub.joined or (now() > self._narrow_at and self._update_filter())):
                    return

    def _move_busy(self) -> None:
        """Lets a new hub go on from here for the busy subscriptions, so they lose and repeat no message."""
        feeds = self._fanout.take_busy()
        # A paused stream spends no time on messages that nobody reads, but leaves them to the peer.
        hub = self._hub.sibling(may_pause=len(feeds) == 1)
        try:
            hub.join(feeds, _Reader(hub, self._fanout.successor(feeds, hub.unread), self._last_id))
        except RuntimeError:
            # The process can start no further thread.
            hub.share.discard(hub)
            self._hub.join(feeds)
            return

        for feed in feeds:
            self._hub.leave(feed)
        self._remove_closed()
        self._update_filter()

    def _wait_for_room(self) -> None:
        hub = self._hub
        if isinstance(hub.unread, ReadAhead):
            while any(map(hub.unread.is_full, self._fanout.feeds)) and not hub.left and hub.worker.is_here:
                hub.wakeup.wait_for(lambda: hub.left, now() + _LOOK_AGAIN)

    def _opened(self, connection: Connection) -> None:
        self._hub.connection = connection

    def _handle(self, event: dict[str, str]) -> None:
        kind = event.get("event")
        if kind == "missed":
            for feed in self._fanout.feeds:
                if feed.has_begun:
                    feed.add(Gap())
        elif kind == "synced":
            self._begin(json.loads(event["data"])["clock"])
        elif kind is None and "data" in event:
            self._fanout.deliver(event["data"])
        self._last_id = event.get("id", self._last_id)

    def _begin(self, clock: int) -> None:
        self._hub.synced, self._pauses = self._hub.connection, backoff()
        for feed in self._fanout.feeds:
            # The peer's clock may have been set back at a restart.
            if not feed.has_begun or clock < feed.since:
                feed.since = clock
            if not feed.has_begun or feed.failure:
                feed.mark_working()

    def _fail(self, error: Exception) -> None:
        hub, failure = self._hub, failure_of(error, self._hub.peer)
        if self._take_changes():
            for feed in self._fanout.feeds:
                # Each reader that raises a shared exception would add to its traceback.
                feed.fail(copy.copy(failure))
            if hub.feeds:
                log.info("a stream of subscriptions has broken, and connects again: %s", failure)
            hub.wakeup.wait_for(lambda: hub.joined or not hub.feeds, now() + next(self._pauses))
