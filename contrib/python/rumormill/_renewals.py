"""The threads that renew the locks and registrations of a client."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from ._budget import Share
from ._errors import log
from ._process import Worker
from ._waiting import FOR_EVER, LONGEST_PAUSE, Wakeup, now

# Share of its ttl by which a renewal may be early, so that many are done together.
_EARLY = 1 / 12


class Lease:
    """A lock or registration, which ends unless it is renewed within `ttl`."""

    def __init__(self, what: str, ttl: float) -> None:
        self.what, self.ttl, self.is_over = what, ttl, False
        #: The time between two renewals, and the time of the next one.
        self.period, self.due = ttl / 3, 0.0

    def renew_with(self, others: Sequence[Any]) -> None:
        """Renews this lease, and perhaps some others of its kind that are due. Calls `plan` for each."""
        raise NotImplementedError

    def plan(self, failure: Exception | None = None) -> None:
        if failure:
            log.info("%s is not renewed yet: %s", self.what, failure)
        self.due = now() + (min(self.ttl / 10, LONGEST_PAUSE) if failure else self.period)


class _Renewer:
    """One thread and its leases. It has a connection of the budget while it has leases, and so waits in no line."""

    def __init__(self, share: Share[_Renewer]) -> None:
        self.leases: set[Lease] = set()
        self.shortest_period = FOR_EVER
        self._share, self._worker, self._wakeup = share, Worker("renewals"), Wakeup()
        self._has_news = False

    def add(self, lease: Lease) -> None:
        self.leases.add(lease)
        self.shortest_period = min(self.shortest_period, lease.period)
        self._share.add(self)

        self._has_news = True
        self._wakeup.notify()
        self._worker.ensure(self.leases, self._step)

    def remove(self, lease: Lease) -> None:
        self.leases.discard(lease)
        if not self.leases:
            # A lease that another thread adds just now is renewed all the same.
            self._share.discard(self)
            self._wakeup.notify()

    def _step(self) -> None:
        self._has_news = False
        for lease in self.leases.copy():
            if lease.is_over:
                self.remove(lease)

        leases, time = self.leases.copy(), now()
        if due := [lease for lease in leases if lease.due <= time]:
            # The lease that would end first leads.
            first = min(due, key=lambda lease: lease.due + lease.ttl - lease.period)
            others = [lease for lease in leases - {first} if lease.due - _EARLY * lease.ttl <= time]
            try:
                first.renew_with(sorted(others, key=lambda lease: lease.due))
            except Exception as error:
                # The other leases need this thread, whatever has answered at the peer's port.
                first.plan(error)
        elif leases:
            self._wakeup.wait_for(lambda: self._has_news or not self.leases, min(lease.due for lease in leases))


class Renewals:
    """Gives each thread the leases for `rate` renewals a second, and more only if the budget has no room.

    Threads start with their leases. Once renewals are late, a busy process could not start further ones in time.
    """

    def __init__(self, share: Share[_Renewer], rate: float) -> None:
        self._share, self._rate = share, rate

    def threads(self) -> int:
        return len(self._share.users)

    def add(self, lease: Lease) -> None:
        def places_of(renewer: _Renewer) -> float:
            return self._rate * min(renewer.shortest_period, lease.period) - len(renewer.leases)

        renewer = max(self._share.users.copy(), key=places_of, default=None)
        if renewer is None or (places_of(renewer) < 1 and self._share.has_room()):
            renewer = _Renewer(self._share)

        lease.plan()
        renewer.add(lease)

    def remove(self, lease: Lease) -> None:
        for renewer in self._share.users.copy():
            if lease in renewer.leases:
                renewer.remove(lease)
