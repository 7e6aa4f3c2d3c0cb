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
        #: Greater than the token of each earlier holder. Another system can use it to refuse those.
        self.token = grant.token
        #: "released"; "lost" if the last holder may have left its work half done; None if none is known.
        self.last_holder = grant.last_holder
        #: Whether the peer may lack writes of the last holders. `store` waits for them.
        self.incomplete = grant.incomplete
        self._grant = grant

    @property
    def lost(self) -> bool:
        """Whether another program may hold the lock now. It reads the clock, so it is right after a pause too."""
        return self._grant.is_lost()


class _FencedStore(Store):
    def __init__(self, grant: Grant) -> None:
        self._grant = grant

    def _ask(self, method: str, path: str, query: Query, body: Mapping[str, Any]) -> Steps[Any]:
        return self._grant.ask(method, path, query, body)


class Held(HeldFacts):
    """A lock that this process holds. A thread renews it."""

    def __init__(self, grant: Grant) -> None:
        super().__init__(grant)
        #: The store for the holder. Its requests raise `LockLost` once the lock is lost.
        self.store: Store = _FencedStore(grant)

    def wait(self, seconds: float | None = None) -> bool:
        """Sleeps for this time, or until the lock is lost. Returns `lost`."""
        return run(self._grant.wait(seconds))

    def give_up_lost_writes(self) -> None:
        """Lets `store` go on after `WritesLost`. It gives up no write that a member has."""
        run(self._grant.give_up_lost_writes())
