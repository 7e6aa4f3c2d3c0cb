"""What watches and subscriptions share."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from typing import Any, Generic, TypeVar

from ._connection import Connection
from ._errors import Error, Refused, log
from ._peer import Peer, Query
from ._waiting import backoff, now

_Item = TypeVar("_Item")


class Stream(Generic[_Item]):
    """An iterator over a stream of the peer, which connects again for as long as it takes."""

    def __init__(self, peer: Peer, path: str, query: Query) -> None:
        self._peer, self._path, self._query = peer, path, query
        self._last_id: str | None = None
        self._events: Iterator[dict[str, str]] | None = None
        self._connection: Connection | None = None
        self._closed = threading.Event()

    def close(self) -> None:
        """Ends the iteration. Any thread may call this."""
        self._closed.set()
        if self._connection is not None:
            self._connection.hang_up()

    def __exit__(self, *_: object) -> None:
        self.close()

    def __iter__(self) -> Iterator[_Item]:
        return self

    def __next__(self) -> _Item:
        raise NotImplementedError

    def _opened(self, opened: Connection) -> None:
        self._connection = opened
        if self._closed.is_set():
            self.close()

    def _next_event(self, retry_for: float = float("inf")) -> tuple[str, Any]:
        """The kind and data of the next event. The data is None if the event has only an id."""
        end, pauses = now() + retry_for, backoff()
        while not self._closed.is_set():
            self._events = self._events or self._peer.events(self._path, self._query, self._last_id, self._opened)
            try:
                event = next(self._events)
            except Error as error:
                self._events = None
                if isinstance(error, Refused) or now() > end:
                    raise
                name = self._query.get("prefix", self._query.get("topic"))
                log.info("the stream of %r has broken, and connects again: %s", name, error)
                self._closed.wait(next(pauses))
                continue
            if not event:
                continue
            self._last_id = event.get("id", self._last_id)
            return event.get("event", ""), json.loads(event.get("data", "null"))
        self._events = None
        raise StopIteration
