"""Keys that exist for as long as a block runs."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Sequence
from typing import Any

from ._connection import Limit
from ._errors import Error, Unavailable, Uncertain
from ._owner import Owner
from ._peer import FAREWELL, Peer, Undo, key_path, retry, ttl_text
from ._renewals import Lease
from ._steps import Steps, run, until
from ._waiting import Wakeup, now

# Most registrations that one request renews, and the bytes of their values. Both are a quarter of the peer's limits,
# so that the end of a block does not wait long for that request.
_BATCH = 250
_BATCH_BYTES = 256 << 10
# The query of each write. A second copy would save nothing: the next renewal replaces a lost write, and the ttl
# replaces a lost delete. But a wait for that copy could outlast the ttl.
_ONE_COPY = {"copies": 1}


class Registration(Lease):
    """A key that a thread writes again and again. It sends no metadata, so each write replaces all values."""

    def __init__(self, peer: Peer, key: str, value: Any, ttl: float) -> None:
        self._peer, self._key = peer, key
        self._path, self._body = key_path(key), {"value": value, "ttl": ttl_text(ttl)}
        size = max(1 / _BATCH, (len(key) + len(json.dumps(value))) / _BATCH_BYTES)
        super().__init__(f"the registration {key!r}", ttl, size)
        self._owner, self._wakeup = Owner(self.what), Wakeup()
        self._is_renewing = False

    def begin(self, retry_for: float) -> Steps[None]:
        undo = Undo(lambda _: self._delete())
        yield from retry(lambda: self._peer.ask("PUT", self._path, _ONE_COPY, self._body, undo=undo), retry_for)

    def start_renewals(self) -> None:
        self._peer.pool.registrations.add(self)

    def end(self) -> Steps[None]:
        """Deletes the key. The caller sets `is_over` first."""
        self._peer.pool.registrations.remove(self)
        # A renewal that is still under way could follow the delete.
        if self._owner.is_here and (yield from until(self._wakeup, lambda: not self._is_renewing, now() + FAREWELL)):
            yield from self._delete()

    def _delete(self) -> Steps[None]:
        with contextlib.suppress(Error):
            yield from self._peer.ask("DELETE", self._path, _ONE_COPY, limit=Limit(FAREWELL), is_urgent=True)

    def renew_with(self, others: Sequence[Registration]) -> None:
        batch = [self, *others]
        try:
            for each in batch:
                each._is_renewing = True
            # The end of a block may have missed that flag.
            self._renew([each for each in batch if not each.is_over])
        finally:
            for each in batch:
                each._is_renewing = False
                each._wakeup.notify()

    def _renew(self, batch: list[Registration]) -> None:
        failure = None
        try:
            if len(batch) == 1:
                run(self._peer.send("PUT", batch[0]._path, _ONE_COPY, batch[0]._body, is_urgent=True))
            elif batch:
                writes = [{"key": each._key, **each._body} for each in batch]
                run(self._peer.send("POST", "/kvs", _ONE_COPY, {"writes": writes}, is_urgent=True))
        except Exception as error:
            if len(batch) > 1 and not isinstance(error, Unavailable | Uncertain):
                # One key fails the whole request, as when it is registered twice, or the program has spoilt its value.
                self._renew(batch[::2])
                self._renew(batch[1::2])
                return
            failure = error
        for each in batch:
            each.plan(failure)
