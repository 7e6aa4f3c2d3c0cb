"""Keys that exist for as long as a block runs."""

from __future__ import annotations

import contextlib
from typing import Any

from ._connection import Limit
from ._errors import Error, log
from ._owner import Owner
from ._peer import FAREWELL, Peer, key_path, retry, ttl_text
from ._steps import Steps, run, until
from ._waiting import LONGEST_PAUSE, Wakeup, now


class Registration:
    """A key that a thread writes again and again. It sends no metadata, so each write replaces all values."""

    def __init__(self, peer: Peer, key: str, value: Any, ttl: float) -> None:
        self._peer, self._lent, self._ttl = peer, peer, ttl
        self._path, self._body = key_path(key), {"value": value, "ttl": ttl_text(ttl)}
        self._owner, self._wakeup = Owner(f"the registration {key!r}"), Wakeup()
        self.is_over = self._is_renewing = False

    def begin(self, retry_for: float) -> Steps[None]:
        yield from retry(self._write, retry_for)

    def start_renewals(self) -> None:
        self._lent = self._peer.lend()
        self._owner.start_thread(self._keep)

    def end(self) -> Steps[None]:
        """Deletes the key. The caller sets `is_over` first."""
        self._wakeup.notify()
        # A renewal that is still under way could follow the delete.
        if self._owner.is_here and (yield from until(self._wakeup, lambda: not self._is_renewing, now() + FAREWELL)):
            yield from self._delete()
        self._peer.take_back(self._lent)

    def _write(self) -> Steps[Any]:
        return self._lent.ask("PUT", self._path, {}, self._body, undo=lambda _: self._delete())

    def _delete(self) -> Steps[None]:
        with contextlib.suppress(Error):
            yield from self._lent.ask("DELETE", self._path, {}, limit=Limit(FAREWELL))

    def _keep(self) -> None:
        pause = self._ttl / 3
        while not self._wakeup.wait_for(lambda: self.is_over or not self._owner.is_here, now() + pause):
            try:
                self._is_renewing = True
                # The end of the block may have missed that flag.
                if not self.is_over:
                    run(self._write())
                pause = self._ttl / 3
            except Error as error:
                log.info("%s is not renewed yet: %s", self._owner.what, error)
                pause = min(self._ttl / 10, LONGEST_PAUSE)
            finally:
                self._is_renewing = False
                self._wakeup.notify()
