"""The few threads that renew all locks and registrations of a client."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from ._errors import log
from ._process import Worker
from ._waiting import LONGEST_PAUSE, Wakeup, now

# Share of its ttl by which a renewal may be early, so that many are done together.
_EARLY = 1 / 12


class Lease:
    """A lock or registration, which ends unless it is renewed within `ttl`."""

    def __init__(self, what: str, ttl: float) -> None:
        self.what, self.ttl, self.is_over = what, ttl, False
        #: The time of the next renewal.
        self.due = 0.0

    def renew_with(self, others: Sequence[Any]) -> None:
        """Renews this lease, and perhaps some others of its kind that are due. Calls `plan` for each."""
        raise NotImplementedError

    def plan(self, failure: Exception | None = None) -> None:
        if failure:
            log.info("%s is not renewed yet: %s", self.what, failure)
        self.due = now() + (min(self.ttl / 10, LONGEST_PAUSE) if failure else self.ttl / 3)


class _Renewer:
    """One thread and its leases."""

    def __init__(self) -> None:
        self.leases: set[Lease] = set()
        self._worker, self._wakeup = Worker("renewals"), Wakeup()
        self._has_news = False

    def add(self, lease: Lease) -> None:
        self.leases.add(lease)
        self._has_news = True
        self._wakeup.notify()
        self._worker.ensure(self.leases, self._step)

    def remove(self, lease: Lease) -> None:
        self.leases.discard(lease)
        if not self.leases:
            self._wakeup.notify()

    def _step(self) -> None:
        self._has_news = False
        self.leases.difference_update([lease for lease in self.leases.copy() if lease.is_over])
        leases, time = self.leases.copy(), now()
        if due := [lease for lease in leases if lease.due <= time]:
            # The lease that would end first leads.
            first = min(due, key=lambda lease: lease.due + lease.ttl * 2 / 3)
            others = [lease for lease in leases - {first} if lease.due - _EARLY * lease.ttl <= time]
            try:
                first.renew_with(sorted(others, key=lambda lease: lease.due))
            except Exception as error:
                # The other leases need this thread, whatever has answered at the peer's port.
                first.plan(error)
        elif leases:
            self._wakeup.wait_for(lambda: self._has_news or not self.leases, min(lease.due for lease in leases))


class Renewals:
    """Spreads leases of one kind over some threads. Each thread needs one connection, and waits in no lane."""

    def __init__(self, threads: int) -> None:
        self._renewers = [_Renewer() for _ in range(threads)]

    def threads(self) -> int:
        return len([renewer for renewer in self._renewers if renewer.leases])

    def add(self, lease: Lease) -> None:
        lease.plan()
        min(self._renewers, key=lambda renewer: len(renewer.leases)).add(lease)

    def remove(self, lease: Lease) -> None:
        for renewer in self._renewers:
            renewer.remove(lease)
