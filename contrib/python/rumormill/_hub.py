"""The streams of messages of a client. A hub is one stream, with its thread and its subscriptions.

Subscriptions that want the same messages share a hub, so each message is read once. The others are spread over a few
hubs, because a stream that falls behind delays all of its topics. A further hub begins only when those have as many
topics as a request can name. A subscription is on one hub at a time, which keeps the order between its topics.

A stream that falls far behind also has gaps. So in a flood the busy subscriptions leave the quiet ones. They move
together to a new hub, which resumes where the old one was, and takes only further subscriptions that want the flood.

The peer filters the stream, and a request cannot be changed. So a new subscription ends the connection, and the thread
resumes the stream with the new topics. The peer first sends what the older subscriptions still lack, and then the event
`synced`. The new subscription begins there. It never ends a connection before that event, so the older ones make
progress however many come and go.
"""

from __future__ import annotations

import contextlib
import copy
import functools
from base64 import b64decode
from collections import Counter, defaultdict, deque
from typing import Any

from ._backlogs import Backlogs, bytes_of
from ._budget import RESERVE, Share
from ._connection import Connection
from ._data import BinaryMessage, Gap, Message
from ._errors import log
from ._events import Event
from ._fanout import Fanout, Ids
from ._peer import Peer, Query
from ._process import Worker
from ._stream import failure_of
from ._subscription import MessageFeed
from ._topics import Topics, filter_for
from ._traffic import Flood, Traffic
from ._waiting import Wakeup, backoff, now

# Number of hubs over which the subscriptions are spread. A hub for each would cost thousands of idle threads.
_FEW_HUBS = RESERVE
# The part of a request up to which a hub takes further topics. The rest is for threads that choose it at the same time.
_FULL = 0.9
# Bytes that a stream reads ahead of its fastest subscription. Further messages wait at the peer.
_READ_AHEAD_BYTES = 4 << 20
# Number of busy topics that a shortened filter leaves out, although they begin like wanted ones.
_MOST_AVOIDED = 16
# Number of unwanted messages after which their busiest topic is left out, if it has sent a sixteenth of them.
_SAMPLE = 256

# Gives one object for equal texts. Otherwise each unread message would keep a topic and an origin of its own.
_shared_text = functools.lru_cache(maxsize=4096)(str)


class Hubs:
    """The hubs of one client, and the limits that they share."""

    def __init__(self, peer: Peer) -> None:
        self.peer, self.ids = peer, Ids()
        self.share = share = Share[Hub](peer.pool)
        self.backlogs = Backlogs(lambda: {feed for hub in share.users.copy() for feed in hub.feeds.copy()})

    def hub_for(self, topics: Topics) -> Hub:
        # The hubs with the least traffic come first. Among those that differ by less than a read-ahead, the emptiest.
        hubs = sorted(self.share.users.copy(), key=lambda hub: (hub.received // _READ_AHEAD_BYTES, hub.topics.size))
        suitable = [hub for hub in hubs if hub.suits(topics)]
        with_room = [hub for hub in suitable if hub.topics.size + topics.size <= _FULL]
        covering = [hub for hub in suitable if hub.topics.covers(topics)]
        if related := covering or [hub for hub in with_room if hub.topics.overlaps(topics)]:
            return related[0]

        if with_room and len(hubs) >= _FEW_HUBS:
            return with_room[0]
        return Hub(self) if self.share.has_room() else (suitable or hubs)[0]


class Hub:
    """The part that the program's threads share with the thread of the stream."""

    def __init__(self, hubs: Hubs) -> None:
        self.hubs, self.worker, self.wakeup = hubs, Worker("subscriptions"), Wakeup()
        self.feeds: set[MessageFeed] = set()
        #: The topics of `feeds`, and the bytes of their messages so far. A new subscription chooses its hub by these.
        self.topics, self.received = Topics(), 0
        #: The last flood, if all of `feeds` have wanted it.
        self.flood: Flood | None = None
        #: The changes of `feeds` that the thread has yet to take.
        self.joined: deque[MessageFeed] = deque()
        self.left: deque[MessageFeed] = deque()
        #: The id of the event after which the next connection goes on.
        self.last_id: str | None = None
        self.connection: Connection | None = None
        #: The last connection that has had `synced`, and the last one that was ended on purpose.
        self.synced: Connection | None = None
        self.interrupted: Connection | None = None

    def suits(self, topics: Topics) -> bool:
        """Whether a subscription would get no flood here that it does not want."""
        flood = self.flood
        return not flood or flood.is_wanted_by(topics)

    def join(self, *feeds: MessageFeed) -> None:
        self.feeds.update(feeds)
        self.topics = Topics.union([self.topics, *(feed.topics for feed in feeds)])
        self.hubs.share.add(self)

        self.joined.extend(feeds)
        self._interrupt(self.synced)
        self.worker.ensure(self.feeds, lambda: _Reader(self).run())

    def leave(self, feed: MessageFeed) -> None:
        if feed in self.feeds:
            self.left.append(feed)
            self.feeds.discard(feed)
        if not self.feeds:
            self.hubs.share.discard(self)
            self._interrupt(self.connection)

    def _interrupt(self, connection: Connection | None) -> None:
        self.wakeup.notify()
        if connection and connection is self.connection:
            self.interrupted = connection
            connection.hang_up()


class _Reader:
    """The state of the stream, from the first subscription until none is left."""

    def __init__(self, hub: Hub) -> None:
        self._hub, self._hubs, self._fanout, self._pauses = hub, hub.hubs, Fanout(), backoff()
        self._traffic = Traffic()
        # The value of `hub.received` at which the stream waits for its subscriptions.
        self._pause_at = _READ_AHEAD_BYTES
        # Whether a subscription has left since the last request, and whether that request has to be replaced.
        self._has_shrunk = self._needs_new_filter = False
        # The topics of the last messages that no subscription has wanted, and the busy ones among them.
        self._unwanted: list[str] = []
        self._avoided = deque[str](maxlen=_MOST_AVOIDED)

    def run(self) -> None:
        hub = self._hub
        while self._take_changes():
            try:
                self._read()
            except Exception as error:
                if not hub.connection or hub.connection is not hub.interrupted:
                    self._fail(error)
            hub.connection = None
        hub.last_id = None
        self._hubs.ids.forget(hub)

    def _take_changes(self) -> bool:
        """Returns whether any subscription is left."""
        while self._hub.joined:
            if (feed := self._hub.joined.popleft()).is_closed:
                self._hub.leave(feed)
            elif feed in self._hub.feeds:
                self._fanout.add(feed)
        self._remove_left()
        return bool(self._fanout.feeds) and self._hub.worker.is_here

    def _remove_left(self) -> None:
        hub = self._hub
        while hub.left:
            feed = hub.left.popleft()
            # An exception may have interrupted `leave`.
            hub.feeds.discard(feed)
            self._fanout.remove(feed)
            if feed.is_closed:
                feed.items.clear()
            if not hub.left:
                hub.topics, self._has_shrunk = Topics.union([feed.topics for feed in hub.feeds.copy()]), True

    def _read(self) -> None:
        """Reads one connection, until it fails or has to be replaced."""
        hub = self._hub
        self._has_shrunk = self._needs_new_filter = False
        topics = filter_for(Topics.union([feed.topics for feed in self._fanout.feeds]), tuple(self._avoided))
        query: Query = {"watch": True, "repeats": True, "clock": True, "batches": True, **topics.query()}
        with contextlib.closing(self._hubs.peer.events("/gossip", query, hub.last_id, self._opened)) as arrivals:
            for events in arrivals:
                # A sign of life is a chance to notice a change of the subscriptions too.
                for event in events or [{}]:
                    self._handle(event)
                    if hub.left:
                        self._remove_left()
                    has_newcomers = hub.joined and hub.synced is hub.connection
                    if self._needs_new_filter or not self._fanout.feeds or has_newcomers:
                        return
                    if hub.received >= self._pause_at:
                        hub.wakeup.wait_for(self._is_awaited)
                        self._pause_at = hub.received + _READ_AHEAD_BYTES

    def _is_awaited(self) -> bool:
        """Until then the stream pauses, so messages that nobody reads cost no time."""
        hub = self._hub
        return not hub.feeds or any(not feed.items for feed in hub.feeds.copy()) or not hub.worker.is_here

    def _opened(self, connection: Connection) -> None:
        self._hub.connection = connection

    def _handle(self, event: Event) -> None:
        kind = event.get("event")
        self._hub.last_id = event.get("id", self._hub.last_id)
        if kind == "missed":
            for feed in self._fanout.feeds:
                if feed.has_begun:
                    feed.has_lost_position |= event["data"]["missed"] is None
                    feed.add([Gap()])
        elif kind == "synced":
            self._begin(event["data"]["clock"])
        elif kind == "batch":
            self._deliver(event["data"])

    def _deliver(self, batch: dict[str, Any]) -> None:
        """Hands the messages of one event to their subscriptions. They have one origin and time, but any topics."""
        messages, feeds_of = self._select(batch)
        if not messages:
            return

        # A subscription gets all its messages in one step, in the order of the batch.
        shares: dict[MessageFeed, list[Message]] = defaultdict(list)
        bytes_by_topic: dict[str, int] = defaultdict(int)
        for message in self._hubs.ids.add(self._hub, batch["origin"], batch["published"], messages):
            bytes_by_topic[message.topic] += bytes_of(message)
            for feed in feeds_of[message.topic]:
                shares[feed].append(message)
        for feed, share in shares.items():
            feed.add(share)

        size = sum(bytes_by_topic.values())
        self._hubs.backlogs.count(size, sum(map(len, shares.values())))
        self._hub.received += size

        # A new hub resumes behind this event, so subscriptions move only once they have all of it.
        if flood := self._traffic.count(bytes_by_topic, batch["clock"]):
            self._separate(flood)

    def _select(self, batch: dict[str, Any]) -> tuple[list[Message], dict[str, list[MessageFeed]]]:
        """The messages of a batch that any subscription gets, and those subscriptions for each topic."""
        origin, incomplete = _shared_text(batch["origin"]), batch.get("incomplete", False)
        messages: list[Message] = []
        feeds_of: dict[str, list[MessageFeed]] = {}
        for item in batch["messages"]:
            topic = _shared_text(item.get("topic", ""))
            if topic not in feeds_of:
                feeds_of[topic] = self._receivers_of(batch, topic)

            if feeds_of[topic]:
                fields = item["id"], item["message"], origin, incomplete, False, topic
                is_text = "base64" not in item
                messages.append(Message(*fields) if is_text else BinaryMessage(*fields, b64decode(item["base64"])))
            elif not self._fanout.feeds_of(topic):
                self._note_unwanted(topic)
        return messages, feeds_of

    def _receivers_of(self, batch: dict[str, Any], topic: str) -> list[MessageFeed]:
        origin, clock, published = batch["origin"], batch["clock"], batch["published"]
        feeds = [feed for feed in self._fanout.feeds_of(topic) if feed.is_after_start(origin, clock, published)]
        if not batch.get("incomplete") or not self._hubs.ids.may_have_evicted(self._hub, origin, published):
            return feeds

        # A restarted peer flags each message that it may be sending again. Without the id the client cannot check
        # that, and prefers a gap to a repeat.
        for feed in feeds:
            if feed.has_lost_position:
                feed.note_skipped()
        return [feed for feed in feeds if not feed.has_lost_position]

    def _separate(self, flood: Flood) -> None:
        """Moves the subscriptions that want a flood to a new hub, if there are others."""
        feeds = self._hub.feeds.copy()
        busy = [feed for feed in feeds if flood.is_wanted_by(feed.topics)]
        self._hub.flood = flood if len(busy) == len(feeds) else None
        if not busy or self._hub.flood or not self._hubs.share.has_room():
            return

        target = Hub(self._hubs)
        target.flood = flood
        target.last_id = self._hub.last_id
        self._hubs.ids.copy(self._hub, target, Topics.union([feed.topics for feed in busy]))
        for feed in busy:
            feed.source = target
        try:
            target.join(*busy)
        except RuntimeError:
            # The process can start no further thread.
            self._hubs.ids.forget(target)
            for feed in busy:
                feed.source = self._hub
                target.leave(feed)
                if feed.is_closed:
                    self._hub.leave(feed)
            return

        for feed in busy:
            self._hub.leave(feed)
        self._needs_new_filter = True

    def _note_unwanted(self, topic: str) -> None:
        self._needs_new_filter |= self._has_shrunk
        self._unwanted.append(topic)
        if len(self._unwanted) >= _SAMPLE:
            [(busiest, count)] = Counter(self._unwanted).most_common(1)
            self._unwanted.clear()
            if count * _MOST_AVOIDED >= _SAMPLE:
                # A batch may hold several samples of one topic, which must not displace the other avoided ones.
                if busiest in self._avoided:
                    self._avoided.remove(busiest)
                self._avoided.append(busiest)
                self._needs_new_filter = True

    def _begin(self, clock: int) -> None:
        self._hub.synced, self._pauses = self._hub.connection, backoff()
        for feed in self._fanout.feeds:
            # The peer's clock may have been set back at a restart.
            if not feed.has_begun or clock < feed.since:
                feed.since = clock
            if not feed.has_begun or feed.failure:
                feed.mark_working()

    def _fail(self, error: Exception) -> None:
        hub, failure = self._hub, failure_of(error, self._hubs.peer)
        if self._take_changes():
            for feed in self._fanout.feeds:
                # Each reader that raises a shared exception would add to its traceback.
                feed.fail(copy.copy(failure))
            if hub.feeds:
                log.info("a stream of subscriptions has broken, and connects again: %s", failure)
            hub.wakeup.wait_for(lambda: hub.joined or not hub.feeds, now() + next(self._pauses))
