"""A copy of the keys with a prefix, and its changes."""

from __future__ import annotations

import contextlib
import sys
import threading
from collections import deque
from collections.abc import Iterator
from typing import Any

from ._connection import Connection, Silence
from ._data import Change
from ._errors import Refused, Unavailable, log
from ._events import Event
from ._peer import Peer
from ._process import PerProcess, file_limit
from ._steps import Steps, run, until
from ._stream import Feed, Stream, failure_of
from ._waiting import backoff, now

# Silence in seconds after which the values are no longer taken for current. A quiet stream has a comment every 3 s.
_SILENCE = 5.0
# Bytes of the changes that wait for the program, as many as the peer keeps. Later changes of one key are merged.
_QUEUE_BYTES = 16 << 20
# Bytes that are counted for the objects of a change, beside those of its JSON.
_CHANGE_BYTES = 400
# Bytes within one time limit that show a fetch under way. An idle peer receives fewer.
_FETCH_BYTES = 32 << 10
# Number of files that watches leave to the program and its requests. They may always take a quarter of the files.
_OTHER_FILES = 192

# The open watches of all clients.
_open: PerProcess[set[KeyFeed]] = PerProcess(set)


def _is_same(one: Change, other: Change | None) -> bool:
    """None stands for an absent key."""
    if other is None:
        return one.value is None
    # Python takes 1 and True for equal.
    return one == other and repr(one) == repr(other)


class KeyFeed(Feed[Change]):
    """Each connection begins with all keys. A resumed stream would not show from when on the copy is current again."""

    def __init__(self, peer: Peer, prefix: str, retry_for: float, keeps_last_values: bool) -> None:
        super().__init__(f"the watch of {prefix!r}", retry_for)
        self._peer, self._query = peer, {"watch": True, "initial": True, "changed": True, "prefix": prefix}
        self._connection: Connection | None = None
        self._pauses = backoff()
        self._keeps_last_values, self._has_warned = keeps_last_values, False
        self._is_synced, self._heard_at, self._broken_at = False, now(), now()
        # It guards the fields below. A signal handler may enter it again, and no holder waits for anything.
        self._mutex = threading.RLock()
        self._known: dict[str, Change] = {}
        self._values: dict[str, Any] = {}
        # Whether the program has got that dict, and the number of its references while the program has none.
        self._is_lent, self._own_references = False, self._references()
        # The size of each change in `items`, and their sum.
        self._sizes: deque[int] = deque()
        self._queued_bytes = 0
        # The keys that have changed since the queue was full, each with its last state before that.
        self._merged: dict[str, Change | None] = {}

    def _connect(self) -> None:
        files, watches = file_limit(), _open.get()
        watches.add(self)
        if len(watches) > (most := max(files - _OTHER_FILES, files // 4)):
            raise Refused(
                f"too many watches: at most {most} in a process that may open {files} files; "
                "watch a prefix that they share, or raise ulimit -n"
            )
        threading.Thread(target=self._run, name=f"rumormill: {self.owner.what}", daemon=True).start()

    def _disconnect(self) -> None:
        _open.get().discard(self)
        if connection := self._connection:
            connection.hang_up()

    def _opened(self, connection: Connection) -> None:
        self._connection = connection
        if self.is_closed:
            connection.hang_up()

    def _run(self) -> None:
        while self._is_wanted():
            try:
                with contextlib.closing(self._peer.events("/kvs", self._query, None, self._opened)) as arrivals:
                    self._read(arrivals)
            except Exception as error:
                self.fail(failure_of(error, self._peer))
                if self._is_wanted():
                    log.info("%s has broken, and connects again: %s", self.owner.what, self.failure)
                    self.wakeup.wait_for(lambda: self.is_closed, now() + next(self._pauses))

    def values(self) -> Steps[dict[str, Any]]:
        yield from self._wait_until_current()
        if self.is_closed and not self._has_warned:
            text = f"{self.owner.what} is closed, so its values may be old; read them while it is open"
            if not self._keeps_last_values:
                raise Refused(text)
            log.warning("%s", text)
            self._has_warned = True
        with self._mutex:
            self._is_lent = True
            return self._values

    def _wait_until_current(self) -> Steps[None]:
        """Waits until `retry_for` has passed since the stream broke. Returns early if the watch is closed."""

        def is_done() -> bool:
            self.owner.check()
            return self.is_closed or (self._is_synced and now() - self._heard_at < _SILENCE)

        since = now() if self._is_synced else self._broken_at
        if not (yield from until(self.wakeup, is_done, since + self._retry_for)):
            reason = self.failure or f"{self._peer.address} is silent, or still sends the keys"
            raise Unavailable(f"{self.owner.what} is not current, and keeps trying: {reason}")

    def prepare_item(self) -> bool:
        if self._merged and not self.items:
            with self._mutex:
                if not self.items:
                    # One statement, so that an exception cannot come between the two.
                    self.items, self._merged = deque(self._state_of(key) for key in self._merged), {}
        return bool(self.items)

    def _state_of(self, key: str) -> Change:
        return self._known.get(key) or Change(key, None, [])

    def _read(self, arrivals: Iterator[list[Event]]) -> None:
        # The first keys, until `synced`.
        listed: dict[str, tuple[Change, int]] = {}
        # The changes of a batch, until its last one has arrived. They are dropped if the stream breaks before that.
        step: list[tuple[Change, int]] = []
        listing, fetched = Silence(), 0
        try:
            for events in arrivals:
                if not self._is_wanted():
                    return

                # Only the first key of the list has an id. A peer that waits for the data goes on to send comments, and
                # the changes of its own clients with an id each. Those are no progress.
                is_progress = bool(events) and (not listed or any("id" not in event for event in events))
                for event in events:
                    kind = event.get("event")
                    if kind is None and "data" in event:
                        self._take_change(event, listed, step)
                    elif kind == "synced":
                        self._begin(listed)
                    elif kind == "missed":
                        return

                if self._is_synced:
                    self._heard_at = now()
                    self.wakeup.notify()
                elif is_progress:
                    listing.note_progress()
                elif now() > listing.end:
                    before, fetched = fetched, run(self._peer.bytes_while_fetching())
                    if fetched < before + _FETCH_BYTES:
                        self._note_lack_of_data()
                    listing.note_progress()
        finally:
            if self._is_synced:
                self._broken_at, self._is_synced = now(), False
                # Changes may have arrived together with the end of the stream.
                self.wakeup.notify()

    def _take_change(self, event: Event, listed: dict[str, tuple[Change, int]], step: list[tuple[Change, int]]) -> None:
        data, size = event["data"], event["size"] + _CHANGE_BYTES
        change = Change(data["key"], data["value"], data.get("siblings", []))
        if not self._is_synced:
            # The program gets each of the first keys, however many there are.
            listed[change.key] = change, size if self.has_begun else 0
            return

        step.append((change, size))
        if not data.get("more"):
            self._apply_all(step)
            step.clear()

    def _begin(self, listed: dict[str, tuple[Change, int]]) -> None:
        """Replaces the copy by the listed keys, and empties `listed`."""
        deleted = [(Change(key, None, []), _CHANGE_BYTES) for key in self._known if key not in listed]
        self._apply_all([*listed.values(), *deleted])
        listed.clear()

        self._heard_at, self._is_synced = now(), True
        self._pauses = backoff()
        self.mark_working()

    def _note_lack_of_data(self) -> None:
        self.failure = Unavailable(
            f"the peer at {self._peer.address} has not got the data of the network yet; its /ready gives the reason"
        )
        if not self.has_begun:
            raise self.failure

    def _apply_all(self, changes: list[tuple[Change, int]]) -> None:
        """The program sees all of these changes or none, because `values` takes the mutex too."""
        with self._mutex:
            for change, size in changes:
                self._apply(change, size)

    def _apply(self, change: Change, size: int) -> None:
        before = self._known.get(change.key)
        if _is_same(change, before):
            return

        values = self._values_to_change() if self._is_lent else self._values
        if change.value is None:
            self._known.pop(change.key, None)
            values.pop(change.key, None)
        else:
            self._known[change.key], values[change.key] = change, change.value
        self._enqueue(change, before, size)

    def _references(self) -> int | None:
        return sys.getrefcount(self._values) if hasattr(sys, "getrefcount") else None

    def _values_to_change(self) -> dict[str, Any]:
        """A dict that the program still has must not change.

        After `watch.values[key]` it has none, so no copy is made.
        """
        if self._own_references is None or self._references() != self._own_references:
            self._values = self._values.copy()
        self._is_lent = False
        return self._values

    def _enqueue(self, change: Change, before: Change | None, size: int) -> None:
        while len(self._sizes) > len(self.items):
            self._queued_bytes -= self._sizes.popleft()
        if not self._merged and self._queued_bytes < _QUEUE_BYTES:
            self.items.append(change)
            self._sizes.append(size)
            self._queued_bytes += size
        elif _is_same(change, self._merged.setdefault(change.key, before)):
            # Without this, keys that come and go would fill the memory of a program that never iterates.
            del self._merged[change.key]


class Watch(Stream[Change]):
    """Yields each key under a prefix, and then each change to their values. Renewing a registration is not a change.

    If the peer is new and still fetching the network's data, the watch waits for it before starting. Such a peer is
    considered hung if it receives less than about 2 kB a second. Detecting that takes up to 18 s, or 36 s if the peer
    had started to fetch the store.
    """

    _feed: KeyFeed

    def __init__(self, peer: Peer, prefix: str, retry_for: float, keeps_last_values: bool) -> None:
        super().__init__(KeyFeed(peer, prefix, retry_for, keeps_last_values))

    def __enter__(self) -> Watch:
        return self

    @property
    def values(self) -> dict[str, Any]:
        """The current value of each key, whether or not you iterate. The returned dict never changes.

        While the stream is disconnected, this waits for up to `retry_for`, and then raises `Unavailable`. Later in a
        long outage, it raises immediately. A closed watch raises `Refused`.

        Any thread can read this. If you keep a reference to an old dict, the next change has to copy all keys.
        """
        return run(self._feed.values())
