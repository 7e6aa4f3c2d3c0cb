"""The connections of one client in one process: the work that uses them, and the idle ones."""

from __future__ import annotations

import contextlib
import weakref
from collections import deque
from collections.abc import Hashable

from ._budget import Share, budget
from ._connection import Connection, Limit
from ._errors import log
from ._line import Requests, Waiters
from ._renewals import Renewals
from ._waiting import now

# Time in seconds after which the idle connections of a burst are closed.
_SPARE = 5.0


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
        return len(self._idle) - max(threads - len(self._lent), 0)

    def take(self, is_urgent: bool = False) -> Connection | None:
        try:
            connection = self._idle.pop() if is_urgent or self.spare() > 0 else None
        except IndexError:
            return None
        if connection and is_urgent:
            self._lent.add(connection)
        return connection

    def keep(self, connection: Connection) -> None:
        connection.last_used = now()
        self._lent.discard(connection)
        self._idle.append(connection)
        # A program that makes one request at a time gets no thread, so it can still fork safely.
        if self.spare() > 1:
            budget.get().add_idle(self)

    def close_unused(self) -> None:
        # Other threads may take any connection at any time.
        with contextlib.suppress(IndexError):
            while self.spare() > 0 and now() - self._idle[0].last_used > _SPARE:
                self._idle.popleft().close()
