"""The connections of one client in one process: how many each kind of work may use, and the idle ones."""

from __future__ import annotations

import contextlib
import weakref
from collections import deque

from ._connection import Connection, Limit
from ._line import Lane, Waiters
from ._process import PerProcess, Worker, file_limit
from ._renewals import Renewals
from ._steps import pause, run
from ._waiting import LONGEST_SLEEP, now

# Connections for each kind of the program's requests, and for each kind of work that keeps or frees a lease. All
# kinds together have to leave a program 100 of the 256 files that macOS allows.
_WIDE = 16
_NARROW = 8
# Connections for the renewals of locks while those are late: one for so many files of the process, up to a limit.
_FILES_PER_RENEWER = 16
_MOST_RENEWERS = 256
# Time in seconds after which the idle connections of a burst are closed.
_SPARE = 5.0


def _most_renewers() -> int:
    return min(file_limit() // _FILES_PER_RENEWER, _MOST_RENEWERS)


def _close_all(connections: deque[Connection]) -> None:
    for connection in connections:
        connection.close()


class Pool:
    """Each kind of work has a lane of its own, so that no kind waits behind another."""

    def __init__(self) -> None:
        # The last one was used last.
        self._idle: deque[Connection] = deque()
        weakref.finalize(self, _close_all, self._idle).atexit = False
        self.reads, self.writes, self.copied_writes, self.fenced = (Lane(_WIDE) for _ in range(4))
        #: Writes that wait for copies enter this lane before `fenced`, so they leave other holders some turns.
        self.fenced_copies = Lane(_WIDE - _NARROW // 2)
        self.tries, self.releases, self.unregistrations = (Lane(_NARROW) for _ in range(3))
        # One request renews many registrations, but only one lock.
        self.locks, self.registrations = Renewals(_NARROW, _most_renewers), Renewals(1)
        #: The line of each lock that has waiters.
        self.waiters: dict[str, Waiters] = {}
        #: The limit of each request that waits for a lock at the peer.
        self.waits: set[Limit] = set()
        self.has_warned_of_waits = False

    def spare(self) -> int:
        """The number of idle connections beyond one for each thread of renewals.

        Only renewals and releases may take those. A new connection would fail once the program has used up its files.
        """
        return len(self._idle) - self.locks.threads() - self.registrations.threads()

    def take(self, is_urgent: bool = False) -> Connection | None:
        try:
            return self._idle.pop() if is_urgent or self.spare() > 0 else None
        except IndexError:
            return None

    def keep(self, connection: Connection) -> None:
        connection.last_used = now()
        self._idle.append(connection)
        # A program that makes one request at a time gets no thread, so it can still fork safely.
        if self.spare() > 1:
            _closer.get().add(self)

    def close_unused(self) -> None:
        # Other threads may take any connection at any time.
        with contextlib.suppress(IndexError):
            while self.spare() > 0 and now() - self._idle[0].last_used > _SPARE:
                self._idle.popleft().close()


class _Closer:
    """One thread that closes the unused connections of all clients. It keeps no dropped client alive."""

    def __init__(self) -> None:
        self._pools: set[weakref.ref[Pool]] = set()
        self._worker = Worker("idle connections")

    def add(self, pool: Pool) -> None:
        self._pools.add(weakref.ref(pool))
        # No thread starts while the interpreter ends. The request has succeeded all the same.
        with contextlib.suppress(RuntimeError):
            self._worker.ensure(self._pools, self._step)

    def _step(self) -> None:
        run(pause(LONGEST_SLEEP))
        for reference in self._pools.copy():
            self._pools.discard(reference)
            if pool := reference():
                pool.close_unused()
                if pool.spare() > 1:
                    self._pools.add(reference)


_closer = PerProcess(_Closer)
