"""The connections of one client in one process: the work that uses them, and the idle ones."""

from __future__ import annotations

import contextlib
import weakref
from collections import deque
from collections.abc import Hashable

from ._budget import RESERVE, Share, budget
from ._connection import Connection, Limit
from ._errors import log
from ._line import Requests, Waiters, running_loop
from ._process import file_limit
from ._renewals import Renewals
from ._waiting import FOR_EVER, now

# Time in seconds after which an idle connection is closed, and within which a burst counts as repeated.
_SPARE = 5.0
# Idle connections that stay after a single burst.
_KEPT = 16
# Share of the process's files that may stay idle between repeated bursts. With new connections, each burst would take
# half as long again.
_KEPT_FOR_BURSTS = 1 / 4


def _close_all(connections: deque[Connection]) -> None:
    for connection in connections:
        connection.close()


class Pool:
    def __init__(self) -> None:
        # The last one was used last.
        self._idle: deque[Connection] = deque()
        weakref.finalize(self, _close_all, self._idle).atexit = False
        # The idle connections that urgent requests have taken, until they are kept again or dropped.
        self._lent: weakref.WeakSet[Connection] = weakref.WeakSet()
        self._requests: dict[Hashable, Requests] = {}
        self._burst_ended = -FOR_EVER
        # A registration waits for the peer's disk, which must not delay a lock.
        self.locks, self.registrations = Renewals(Share(self)), Renewals(Share(self))
        #: The line of each lock that has waiters.
        self.waiters: dict[str, Waiters] = {}
        #: The limit of each request that waits for a lock at the peer.
        self.waits: Share[Limit] = Share(self)
        self._warnings: set[str] = set()

    def requests(self, kind: Hashable) -> Requests:
        return self._requests.get(kind) or self._requests.setdefault(kind, Requests(Share(self)))

    def warn_once(self, text: str, name: str) -> None:
        if text not in self._warnings:
            self._warnings.add(text)
            log.warning(text, name)

    def spare(self) -> int:
        """The number of idle connections beyond one for each thread of renewals that has none at present.

        Only renewals and releases may take those. A new connection would fail once the program has used up its files.
        """
        threads = self.locks.threads() + self.registrations.threads()
        return len(self._idle) - (threads and max(threads - len(self._lent), 0))

    def take(self, is_urgent: bool = False) -> Connection | None:
        try:
            connection = self._idle.pop() if is_urgent or self.spare() > 0 else None
        except IndexError:
            return None
        if connection and is_urgent:
            self._lent.add(connection)
        return connection

    def reuse(self, limit: Limit, is_urgent: bool = False) -> Connection | None:
        """Takes an idle connection that still leads to the peer, for a request with this limit."""
        while connection := self.take(is_urgent):
            if connection.is_reusable():
                connection.limit = limit
                return connection
            connection.close()
        return None

    def keep(self, connection: Connection) -> None:
        connection.last_used = now()
        self._lent.discard(connection)
        self._idle.append(connection)
        # A program that makes one request at a time gets no thread, so it can still fork safely.
        if len(self._idle) > 1 and self.spare() > 1:
            budget.get().add_idle(self)

    def after_request(self) -> None:
        """Gives the files of a burst back before its last call returns, because the program may need them next."""
        if not self._is_burst_over():
            return

        if loop := running_loop():
            # Tasks that got their answers together may all go on with a further call, and do that first. A task that
            # awaits their end comes later.
            loop.call_soon(self._end_burst)
        else:
            self._end_burst()

    def _is_burst_over(self) -> bool:
        if len(self._idle) <= _KEPT or self.spare() <= _KEPT:
            return False

        # Some calls may never pause. Calls wait in line only while the reserve is in use.
        return sum(requests.under_way() for requests in self._requests.copy().values()) < RESERVE

    def _end_burst(self) -> None:
        if not self._is_burst_over():
            return

        is_repeated = now() < self._burst_ended + _SPARE
        self._burst_ended = now()
        kept = _KEPT_FOR_BURSTS * file_limit() if is_repeated else _KEPT
        with contextlib.suppress(IndexError):
            while self.spare() > kept:
                self._idle.popleft().reset()

    def close_unused(self) -> None:
        # Other threads may take any connection at any time.
        with contextlib.suppress(IndexError):
            while self.spare() > 0 and now() - self._idle[0].last_used > _SPARE:
                self._idle.popleft().close()
