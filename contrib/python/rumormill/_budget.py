"""The files that all clients of a process may use for their connections.

One rule divides them: a kind of work may take a further connection while it has fewer than are free. So one kind alone
gets half of the budget, two busy kinds get a third each, and some are always left for a further kind. For example, if
the budget has 120 files and slow writes have taken 60, reads get 30 at once. Each write that ends is then not replaced,
until both have 40.

Connections that are kept for long can still fill the budget. So each kind also has a reserve, which it gets in any
case. That keeps the renewals, the releases and the holders going, which free all others.
"""

from __future__ import annotations

import contextlib
import sys
import weakref
from typing import Generic, Protocol, TypeVar

from ._process import PerProcess, Worker, file_limit, free_files
from ._steps import pause, run
from ._waiting import LONGEST_SLEEP, now

_User = TypeVar("_User")

# Connections that each kind of work gets even if the budget is used up, and the files that are set aside for those.
RESERVE = 8
_RESERVED_FILES = 32
# Files that are left to the program, even if it has fewer open so far.
_PROGRAM_FILES = 100
# Most files of the budget. More would be no faster, and one kind could take all the waits for locks that a peer admits.
_MOST_FILES = 1024
# Most sockets that the selector loop of Windows can watch. One more ends the loop, whatever the limit of files is.
_SOCKETS_OF_WINDOWS = 512
# Time in seconds after which the free files of the process are counted again.
_COUNT_AFTER = 1.0


class Idle(Protocol):
    """The idle connections of one client."""

    def spare(self) -> int: ...

    def close_unused(self) -> None: ...


class Budget:
    """Counts the connections of a process. Its thread closes the unused ones, and keeps no dropped client alive."""

    def __init__(self) -> None:
        #: The requests, streams and threads of renewals that have a connection each.
        self.users: set[object] = set()
        self._idle: set[weakref.ref[Idle]] = set()
        self._closer = Worker("idle connections")
        self._size, self._count_at = 0, 0.0

    def free(self, own: Idle | None) -> int:
        """The number of further connections for a client. Its own idle ones are among them."""
        if now() >= self._count_at:
            limit = _SOCKETS_OF_WINDOWS if sys.platform == "win32" else file_limit()
            most = min(max(limit - _PROGRAM_FILES, limit // 2), _MOST_FILES)
            self._size = min(most, self._used() + free_files(most)) - _RESERVED_FILES
            self._count_at = now() + _COUNT_AFTER

        return self._size - self._used(own)

    def _used(self, left_out: Idle | None = None) -> int:
        """The number of connections that are in use or idle."""
        count = len(self.users)
        for reference in self._idle.copy():
            if (idle := reference()) and idle is not left_out:
                count += max(idle.spare(), 0)
        return count

    def add_idle(self, idle: Idle) -> None:
        self._idle.add(weakref.ref(idle))
        # No thread starts while the interpreter ends. The request has succeeded all the same.
        with contextlib.suppress(RuntimeError):
            self._closer.ensure(self._idle, self._close_unused)

    def _close_unused(self) -> None:
        run(pause(LONGEST_SLEEP))
        for reference in self._idle.copy():
            if idle := reference():
                idle.close_unused()
            self._idle.discard(reference)
            if idle and idle.spare() > 1:
                self._idle.add(reference)


budget = PerProcess(Budget)


class Share(Generic[_User]):
    """The part of the budget that one kind of work of one client uses."""

    def __init__(self, idle: Idle) -> None:
        self.users: set[_User] = set()
        self._budget, self._idle = budget.get(), weakref.ref(idle)

    def has_room(self) -> bool:
        return len(self.users) < RESERVE or len(self.users) < self._budget.free(self._idle())

    def add(self, user: _User) -> None:
        self.users.add(user)
        self._budget.users.add(user)

    def discard(self, user: _User) -> None:
        self._budget.users.discard(user)
        self.users.discard(user)
