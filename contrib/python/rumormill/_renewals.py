"""The few threads that renew all locks and registrations of a client."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from typing import Any

from ._errors import log
from ._process import Worker
from ._waiting import LONGEST_PAUSE, Wakeup, now

# Share of its ttl by which a renewal may be early, so that many are done together.
_EARLY = 1 / 12
# Share of its ttl by which a renewal is late when its thread passes some leases to a further one.
_LATE = 1 / 12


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

    def __init__(self, relieve: Callable[[_Renewer], bool]) -> None:
        self.leases: set[Lease] = set()
        self._relieve = relieve
        self._worker, self._wakeup = Worker("renewals"), Wakeup()
        self._has_news = False

    def add(self, *leases: Lease) -> None:
        self.leases.update(leases)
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
            if len(due) > 1 and time > first.due + _LATE * first.ttl and self._relieve(self):
                return
            others = [lease for lease in leases - {first} if lease.due - _EARLY * lease.ttl <= time]
            try:
                first.renew_with(sorted(others, key=lambda lease: lease.due))
            except Exception as error:
                # The other leases need this thread, whatever has answered at the peer's port.
                first.plan(error)
        elif leases:
            self._wakeup.wait_for(lambda: self._has_news or not self.leases, min(lease.due for lease in leases))


class Renewals:
    """Spreads leases of one kind over some threads. Each thread needs one connection, and waits in no lane.

    The renewal of a lock takes a round trip to the seeds, so a thread manages only 12 a second if those are 80 ms away.
    A thread that falls behind passes half of its leases to a further one, up to `most_threads`.
    """

    def __init__(self, threads: int, most_threads: Callable[[], int] | None = None) -> None:
        self._usual, self._most_threads = threads, most_threads
        self._renewers = [_Renewer(self._relieve) for _ in range(threads)]
        # Only the threads of renewals take the mutex, so no signal handler can wait for it.
        self._relieving, self._has_warned = threading.Lock(), False

    def threads(self) -> int:
        return len([renewer for renewer in self._renewers if renewer.leases])

    def add(self, lease: Lease) -> None:
        lease.plan()
        running = [renewer for renewer in self._renewers[self._usual :] if renewer.leases]
        min(self._renewers[: self._usual] + running, key=lambda renewer: len(renewer.leases)).add(lease)

    def remove(self, lease: Lease) -> None:
        for renewer in self._renewers:
            renewer.remove(lease)

    def _relieve(self, late: _Renewer) -> bool:
        """Returns whether another thread has taken leases. Only the thread of `late` calls it, between two renewals."""
        if not self._most_threads:
            return False
        with self._relieving:
            helper = min(self._renewers, key=lambda renewer: len(renewer.leases))
            if helper.leases and len(self._renewers) < self._most_threads():
                self._renewers.append(helper := _Renewer(self._relieve))
            surplus = max(len(late.leases) - len(helper.leases), 0) // 2
            moved = sorted(late.leases.copy(), key=lambda lease: lease.due)[1::2][:surplus]
            if not moved:
                if helper.leases and not self._has_warned:
                    self._has_warned = True
                    text = "this client renews its locks late, although it uses all %d connections for that; "
                    log.warning(text + "hold fewer, give them a longer ttl, or raise ulimit -n", len(self._renewers))
                return False
            try:
                helper.add(*moved)
            except RuntimeError:
                # The process can start no further thread.
                helper.leases.difference_update(moved)
                return False
            late.leases.difference_update(moved)
            return True
