"""Keys that exist for as long as a block runs."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any

from ._connection import within
from ._errors import Error, log
from ._owner import Owner
from ._peer import FAREWELL, Peer, key_path, retry, ttl_text
from ._waiting import LONGEST_PAUSE, Wakeup, now


class Registration:
    """A key that a thread writes again and again. It sends no metadata, so each write replaces all values."""

    def __init__(self, peer: Peer, key: str, value: Any, ttl: float) -> None:
        self._peer, self._ttl = peer, ttl
        self._path, self._body = key_path(key), {"value": value, "ttl": ttl_text(ttl)}
        self._owner, self._wakeup = Owner(f"the registration {key!r}"), Wakeup()
        self._is_over = self._is_renewing = False

    def hold(self, retry_for: float) -> Iterator[None]:
        retry(self._write, retry_for)
        try:
            self._owner.start_thread(self._keep)
            yield
        finally:
            # No call comes first, because a signal's exception could end it. The renewals would then go on for ever.
            self._is_over = True
            self._wakeup.notify()
            # A renewal that is still under way could follow the delete.
            if self._owner.is_here and self._wakeup.wait_for(lambda: not self._is_renewing, now() + FAREWELL):
                with contextlib.suppress(Error):
                    self._peer.ask("DELETE", self._path, {}, time_left=within(FAREWELL))

    def _write(self) -> None:
        self._peer.ask("PUT", self._path, {}, self._body)

    def _keep(self) -> None:
        pause = self._ttl / 3
        while not self._wakeup.wait_for(lambda: self._is_over or not self._owner.is_here, now() + pause):
            try:
                self._is_renewing = True
                # The end of the block may have missed that flag.
                if not self._is_over:
                    self._write()
                pause = self._ttl / 3
            except Error as error:
                log.info("%s is not renewed yet: %s", self._owner.what, error)
                pause = min(self._ttl / 10, LONGEST_PAUSE)
            finally:
                self._is_renewing = False
                self._wakeup.notify()
