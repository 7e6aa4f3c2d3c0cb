"""The line in which the requests of a session wait for each other."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from typing import Any

from ._connection import TimeLeft
from ._errors import Unavailable
from ._peer import TIMEOUT
from ._waiting import Wakeup, now

# Longest wait for a turn, in seconds. The rest of `TIMEOUT` is for the answer: a write without time for its answer
# would be uncertain.
_LONGEST_WAIT = 10.0


class _Place:
    def __init__(self) -> None:
        self.process, self.thread, self.start = os.getpid(), threading.get_ident(), now()
        self.wakeup = Wakeup()

    def time_left(self) -> float:
        return self.start + TIMEOUT - now()


class Turns:
    """Runs requests one at a time, in the order of their arrival.

    A mutex would stay locked in a forked child, and would block a signal handler that has interrupted its holder. Here
    a place counts only in its own process, and only for the time of one request. The turn belongs to a thread, so a
    handler runs in the turn of the request that it has interrupted.
    """

    def __init__(self) -> None:
        # A set that keeps its order.
        self._line: dict[_Place, None] = {}

    def run(self, request: Callable[[TimeLeft], Any]) -> Any:
        own = _Place()
        try:
            self._line[own] = None
            if not own.wakeup.wait_for(lambda: self._first_thread() == own.thread, own.start + _LONGEST_WAIT):
                raise Unavailable(
                    f"other requests of this Client have waited for the peer for {_LONGEST_WAIT:.0f} s; "
                    "those of rumormill.connect() run side by side"
                )
            return request(own.time_left)
        finally:
            self._line.pop(own, None)
            first = self._first_thread()
            for place in self._line.copy():
                if place.thread == first:
                    place.wakeup.notify()

    def _first_thread(self) -> int | None:
        for place in self._line.copy():
            if place.process == os.getpid() and place.time_left() > 0:
                return place.thread
            self._line.pop(place, None)
        return None
