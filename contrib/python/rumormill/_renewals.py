"""The threads that renew the locks and registrations of a client."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from ._budget import Share
from ._errors import log
from ._process import Worker
from ._waiting import FOR_EVER, LONGEST_PAUSE, LONGEST_SLEEP, Wakeup, now

# Share of its ttl by which a renewal may be early, so that many are done together.
_EARLY = 1 / 12
# Requests a second that one thread is given. Each may take a round trip to the seeds, and four waits for the GIL. Those
# add up to 0.2 s beside eight threads that compute, and to more on a busy machine. With this rate, each may take 0.5 s
# without delaying the next round, and about 1 s before a lock is lost.
_REQUESTS_A_SECOND = 2


class Lease:
    """A lock or registration, which ends unless it is renewed within `ttl`."""

    def __init__(self, what: str, ttl: float, size: float) -> None:
        self.what, self.ttl, self.is_over = what, ttl, False
        #: The part of a request that its renewal fills. With 0.01, one request renews 100 such leases.
        self.size = min(size, 1)
        #: The time between two renewals, and the time of the next one.
        self.period, self.due = ttl / 3, 0.0

    def renew_with(self, others: Sequence[Any]) -> None:
        """Renews this lease and others of its kind, which fit into one request. Calls `plan` for each."""
        raise NotImplementedError

    def plan(self, failure: Exception | None = None) -> None:
        if failure:
            log.info("%s is not renewed yet: %s", self.what, failure)
        self.due = now() + (min(self.ttl / 10, LONGEST_PAUSE) if failure else self.period)


def _companions(first: Lease, leases: set[Lease]) -> list[Lease]:
    """The other leases that are due soon, as far as they fit into the request of `first`."""
    time = now()
    due_soon = [lease for lease in leases - {first} if lease.due - _EARLY * lease.ttl <= time]

    companions, size = [], first.size
    for lease in sorted(due_soon, key=lambda lease: lease.due):
        if size + lease.size <= 1:
            companions.append(lease)
            size += lease.size
    return companions


class _Renewer:
    """One thread and its leases. It has a connection of the budget while it has leases, and so waits in no line.

    Starting or waking a thread costs more than the requests for a lock. So if short leases follow each other, the
    thread sleeps on between them. It ends once it wakes up and finds none, which takes at most `LONGEST_SLEEP`.
    """

    def __init__(self, share: Share[_Renewer]) -> None:
        self.leases: set[Lease] = set()
        self._share, self._worker, self._wakeup = share, Worker("renewals"), Wakeup()
        #: Whether its thread waits for the peer, perhaps for a lease that has been removed since.
        self.is_renewing = False
        self._has_news = False
        # The time at which the thread takes its next step by itself. It is `FOR_EVER` unless the thread sleeps.
        self._next_step = FOR_EVER
        self._emptied_at = -FOR_EVER

    def requests_a_second(self) -> float:
        return sum(lease.size / lease.period for lease in self.leases.copy())

    def add(self, lease: Lease) -> None:
        self.leases.add(lease)
        self._share.add(self)

        if lease.due < self._next_step:
            self._has_news = True
            self._wakeup.notify()
        self._worker.ensure(self.leases, self._step)

    def remove(self, lease: Lease) -> None:
        self.leases.discard(lease)
        if not self.leases:
            # A lease that another thread adds just now is renewed all the same.
            self._share.discard(self)

            # After a single lock the thread ends at once, so the program can fork without a warning about threads.
            before, self._emptied_at = self._emptied_at, now()
            if self._emptied_at > before + LONGEST_SLEEP:
                self._wakeup.notify()

    def _step(self) -> None:
        self._has_news = False
        self._next_step = FOR_EVER
        for lease in self.leases.copy():
            if lease.is_over:
                self.remove(lease)

        leases, time = self.leases.copy(), now()
        if due := [lease for lease in leases if lease.due <= time]:
            # The lease that would end first leads.
            first = min(due, key=lambda lease: lease.due + lease.ttl - lease.period)
            others = _companions(first, leases)
            try:
                self.is_renewing = True
                first.renew_with(others)
            except Exception as error:
                # The leases need this thread, whatever has answered at the peer's port.
                for lease in [first, *others]:
                    lease.plan(error)
            self.is_renewing = False
        elif leases:
            self._next_step = min(lease.due for lease in leases)
            self._wakeup.wait_for(lambda: self._has_news or not self.leases, self._next_step)


class Renewals:
    """Gives each thread the leases for `_REQUESTS_A_SECOND`, and more only if the budget has no room.

    Threads start with their leases. Once renewals are late, a busy process could not start further ones in time.
    """

    def __init__(self, share: Share[_Renewer]) -> None:
        self._share = share
        # Takes a lease while there is no other, because its thread may still be there.
        self._first = _Renewer(share)

    def threads(self) -> int:
        return len(self._share.users)

    def add(self, lease: Lease) -> None:
        lease.plan()
        self._assign(lease)

    def reassign(self, lease: Lease) -> None:
        """Finds a thread for a lease whose size has grown. The time of its next renewal stays."""
        self.remove(lease)
        self._assign(lease)

    def _assign(self, lease: Lease) -> None:
        renewer = min(self._share.users.copy(), key=_Renewer.requests_a_second, default=None)
        if renewer is None:
            if self._first.is_renewing:
                self._first = _Renewer(self._share)
            renewer = self._first
        elif renewer.requests_a_second() + lease.size / lease.period > _REQUESTS_A_SECOND and self._share.has_room():
            renewer = _Renewer(self._share)
        renewer.add(lease)

    def beside(self, lease: Lease) -> set[Any]:
        """The other leases of its thread."""
        threads = [renewer.leases for renewer in self._share.users.copy() if lease in renewer.leases]
        return set().union(*threads) - {lease}

    def remove(self, lease: Lease) -> None:
        for renewer in self._share.users.copy():
            if lease in renewer.leases:
                renewer.remove(lease)
