"""The line in which the requests of a session wait for each other."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any

from ._connection import Limit, Silence
from ._errors import Unavailable
from ._gevent import thread_id
from ._steps import Steps, until
from ._waiting import Wakeup, now

# Longest wait for a turn while the peer is silent, in seconds. The rest of the request's limit is for the answer: a
# write without time for its answer would be uncertain.
_LONGEST_WAIT = 10.0


class _Place(Silence):
    """A request in the line, and its limit. Its progress also counts for the threads that wait for it."""

    def __init__(self, line: dict[_Place, None]) -> None:
        super().__init__()
        self.process, self.thread, self.wakeup = os.getpid(), thread_id(), Wakeup()
        self._line = line

    @property
    def last_turn(self) -> float:
        """The time at which this request stops waiting for its turn."""
        return self.since + _LONGEST_WAIT

    def note_progress(self) -> None:
        for place in self._line.copy():
            # Another place of this thread may be one that an exception has left behind, which has to expire.
            if place is self or place.thread != self.thread:
                Silence.note_progress(place)


class Turns:
    """Runs requests one at a time, in the order of their arrival.

    A mutex would stay locked in a forked child, and would block a signal handler that has interrupted its holder. Here
    a place counts only in its own process, and only for the time of one request. The turn belongs to a thread, so a
    handler runs in the turn of the request that it has interrupted.
    """

    def __init__(self) -> None:
        # A set that keeps its order.
        self._line: dict[_Place, None] = {}

    def __reduce__(self) -> tuple[type[Turns], tuple[()]]:
        """A copy of a client has a line of its own."""
        return Turns, ()

    def run(self, request: Callable[[Limit], Steps[Any]]) -> Steps[Any]:
        own = _Place(self._line)
        try:
            self._line[own] = None
            while not (yield from until(own.wakeup, lambda: self._first_thread() == own.thread, own.last_turn)):
                if now() >= own.last_turn:
                    raise Unavailable(
                        f"other requests of this Client have waited for the peer for {_LONGEST_WAIT:.0f} s; "
                        "those of rumormill.connect() run side by side"
                    )
            return (yield from request(own))
        finally:
            self._line.pop(own, None)
            first = self._first_thread()
            for place in self._line.copy():
                if place.thread == first:
                    place.wakeup.notify()

    def _first_thread(self) -> int | None:
        for place in self._line.copy():
            if place.process == os.getpid() and now() < place.end:
                return place.thread
            self._line.pop(place, None)
        return None
