"""What a program gets inside the block of a lock."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ._lock import Grant
from ._peer import Query
from ._steps import Steps, run
from ._store import Store


class HeldFacts:
    """The part of a held lock that needs no wait."""

    def __init__(self, grant: Grant) -> None:
        self.name = grant.name
        #: The fencing token, greater than that of any earlier holder. Other systems can use it to reject them.
        self.token = grant.token
        #: How the previous holder ended: "released", "lost" (its work may be half done), or None if unknown.
        self.last_holder = grant.last_holder
        #: Whether the peer may be missing writes of previous holders. `store` waits for them.
        self.incomplete = grant.incomplete
        self._grant = grant

    @property
    def lost(self) -> bool:
        """Whether another program may hold the lock now. This reads the clock, so it is correct even after a pause."""
        return self._grant.is_lost()


class _FencedStore(Store):
    def __init__(self, grant: Grant) -> None:
        self._grant = grant

    def _ask(self, method: str, path: str, query: Query, body: Mapping[str, Any]) -> Steps[Any]:
        return self._grant.ask(method, path, query, body)


class Held(HeldFacts):
    """A lock that this process holds. A background thread renews it."""

    def __init__(self, grant: Grant) -> None:
        super().__init__(grant)
        #: The fenced store for this lock. Its requests raise `LockLost` once the lock is lost.
        self.store: Store = _FencedStore(grant)

    def wait(self, seconds: float | None = None) -> bool:
        """Sleeps for the given time, or until the lock is lost. Returns `lost`."""
        return run(self._grant.wait(seconds))

    def give_up_lost_writes(self) -> None:
        """Abandons lost writes, so `store` works again after `WritesLost`. Keeps any write that a member has."""
        run(self._grant.give_up_lost_writes())
