"""Locks: the wait in line, the renewals, and the store of the holder."""

from __future__ import annotations

import contextlib
import logging
import time
from collections.abc import Iterator, Mapping
from typing import Any
from urllib.parse import quote

from ._connection import TimeLeft, within
from ._errors import Error, LockLost, LockTaken, Refused, Unavailable, Uncertain, WritesLost, WrongProcess, log
from ._owner import Owner
from ._peer import FAREWELL, TIMEOUT, Peer, Query, duration_text, ttl_text
from ._store import Store
from ._waiting import FIRST_PAUSE, LONGEST_PAUSE, Wakeup, backoff, deadline, now

# Share of a lock's ttl on which its holder relies, because the peer's clock may be 5 % faster.
_SAFE_SHARE = 0.95
# Time for which a holder's request is repeated. A silent last holder is removed after about 15 s.
_HOLDER_RETRY = 30.0
# Longest wait for a lock in one request, in seconds.
_LONGEST_WAIT = 30 * 24 * 3600.0
# Time by which a grant may be late at a peer that still answers, in seconds. The peer does not count the time in which
# it fetches the writes of the last holders.
_LATE_GRANT = 60.0
# Time after which the peer of a late grant is probed, and the time for its answer, in seconds.
_PROBE_INTERVAL = 1.0
_PROBE_TIMEOUT = 2.0
# Time for the answer to the request of `_keep_refusal`, in seconds. The peer holds it back while a member is silent.
_FIRST_REFUSAL = 0.5


class _FencedStore(Store):
    """The store of a lock's holder. It sends no metadata, because its peer has all that earlier holders wrote."""

    def __init__(self, peer: Peer, held: Held) -> None:
        super().__init__(peer, _HOLDER_RETRY)
        self._held = held

    def _ask(self, method: str, path: str, query: Query, body: Mapping[str, Any]) -> Any:
        end, pauses, held = now() + self._retry_for, backoff(), self._held
        query = {**query, "claim": held.name, "token": held.token}
        while not held.lost:
            try:
                timeout = min(held._ttl, TIMEOUT) if method == "GET" else TIMEOUT
                answer = self._peer.ask(method, path, query, body or None, time_left=within(timeout))
                if method != "GET":
                    held._has_written = True
                return answer
            except LockLost:
                held._lose()
            except Unavailable as error:
                if isinstance(error, WritesLost) or now() > end:
                    raise
                log.info("the store of the lock %r waits: %s", held.name, error)
                held.wait(next(pauses))
            except BaseException as error:
                # The write is uncertain, or was interrupted.
                if method != "GET" and not isinstance(error, Refused):
                    held._has_written = True
                raise
        raise held._error()


class Held:
    """A lock that this process holds. A thread renews it."""

    def __init__(self, peer: Peer, name: str, grant: Mapping[str, Any], ttl: float) -> None:
        self.name = name
        #: Greater than the token of each earlier holder. Another system can use it to refuse those.
        self.token: int = grant["token"]
        #: "released"; "lost" if the last holder may have left its work half done; None if none is known.
        self.last_holder: str | None = grant.get("last_holder")
        #: Whether the peer may lack writes of the last holders. `store` waits for them.
        self.incomplete: bool = grant.get("incomplete", False)
        #: The store for the holder. Its requests raise `LockLost` once the lock is lost.
        self.store: Store = _FencedStore(peer, self)
        self._peer, self._ttl, self._path = peer, ttl, "/claims/" + quote(name, safe="")
        self._valid_until, self._has_written = 0.0, False
        self._owner, self._is_over, self._wakeup = Owner(f"the lock {name!r}"), False, Wakeup()

    @property
    def lost(self) -> bool:
        """Whether another program may hold the lock now. It reads the clock, so it is right after a pause too."""
        self._owner.check()
        if now() >= self._valid_until:
            self._is_over = True
        return self._is_over

    def wait(self, seconds: float | None = None) -> bool:
        """Sleeps for this time, or until the lock is lost. Returns `lost`."""
        end = deadline(seconds)
        while not self.lost and now() < end:
            self._wakeup.wait_for(lambda: self.lost, min(end, self._valid_until))
        return self.lost

    def give_up_lost_writes(self) -> None:
        """Lets `store` go on after `WritesLost`. It gives up no write that a member has."""
        self.store._ask("DELETE", "/lost-writes", {}, {})

    def _lose(self) -> None:
        self._is_over = True
        self._wakeup.notify()

    def _error(self) -> LockLost:
        return LockLost(f"the lock {self.name!r} is lost")

    def _renew(self, timeout: float) -> None:
        sent, query = now(), {"ttl": ttl_text(self._ttl), "token": self.token}
        self._peer.ask("PUT", self._path, query, time_left=within(timeout))
        self._valid_until = sent + _SAFE_SHARE * self._ttl

    def _keep(self) -> None:
        pause = self._ttl / 3
        with contextlib.suppress(WrongProcess):
            while not self.wait(pause):
                try:
                    self._renew(max(self._valid_until - now(), FIRST_PAUSE))
                    pause = self._ttl / 3
                except Refused:
                    self._lose()
                except Error as error:
                    log.info("the lock %r is not renewed yet: %s", self.name, error)
                    pause = min(self._ttl / 10, LONGEST_PAUSE)

    def _keep_refusal(self) -> None:
        """Lets the store refuse one request. Otherwise a block that never uses it would give missing writes up."""
        with contextlib.suppress(Error):
            query = {"claim": self.name, "token": self.token}
            self._peer.ask("GET", "/kvs/-", query, time_left=within(_FIRST_REFUSAL))

    def _release(self, **outcome: bool) -> None:
        try:
            query = {"token": self.token, **outcome}
            self._peer.ask("DELETE", self._path, query, time_left=within(FAREWELL))
        except Error as error:
            log.info("the lock %r ends with its ttl: %s", self.name, error)


def hold(peer: Peer, name: str, ttl: float, wait: float | None, keeps_refusal: bool) -> Iterator[Held]:
    held, is_finished = _take(peer, name, ttl, deadline(wait)), False
    try:
        held._owner.start_thread(held._keep)
        if held.incomplete and keeps_refusal:
            held._keep_refusal()
        yield held
        if held._owner.is_here and held.lost:
            # The whole block has run, and may have written anywhere.
            held._has_written = True
            raise held._error()
        is_finished = True
    except Error as error:
        # Outside of the block, a caller repeats the block and not the request that has failed.
        if held._has_written and not error.may_have_taken_effect:
            error.may_have_taken_effect = True
            error.args = (f"{error}; earlier work under {held._owner.what} may have taken effect",)
        raise
    finally:
        # No call comes first, because a signal's exception could end it. The renewals would then go on for ever.
        held._is_over = True
        held._wakeup.notify()
        if held._owner.is_here:
            held._release(finished=is_finished)


def _while_alive(peer: Peer, end: float) -> TimeLeft:
    """The limit for a grant that is due at `end`. It tells a peer that fetches writes from one that hangs."""
    probe_at = end + _PROBE_INTERVAL

    def time_left() -> float:
        nonlocal probe_at
        if probe_at <= now() < end + _LATE_GRANT and peer.is_alive(within(_PROBE_TIMEOUT)):
            probe_at = now() + _PROBE_INTERVAL
        return probe_at - now()

    return time_left


def _take(peer: Peer, name: str, ttl: float, end: float) -> Held:
    pauses, level = backoff(), logging.WARNING
    while True:
        sent = now()
        wait = min(max(end - sent, 0), _LONGEST_WAIT)
        path, query = "/claims/" + quote(name, safe=""), {"ttl": ttl_text(ttl), "wait": duration_text(wait)}
        try:
            held = Held(peer, name, peer.ask("PUT", path, query, time_left=_while_alive(peer, sent + wait)), ttl)
            held._valid_until = sent + _SAFE_SHARE * ttl
            # After a wait, the time of the grant is unknown. That of a renewal is known.
            if now() - sent > ttl / 10:
                held._renew(min(ttl, max(end - now(), 0) + _PROBE_INTERVAL + _PROBE_TIMEOUT))
            return held
        except LockTaken:
            if end - sent <= _LONGEST_WAIT:
                raise
        except (Unavailable, Uncertain, LockLost) as error:
            # A grant that this process does not use ends with its ttl.
            if now() >= end:
                text = f"the lock {name!r} was not granted: {error}"
                raise Unavailable(text, error.status, error.body) from error
            # Without a warning, a wrong address would look like a wait in line.
            log.log(level, "the lock %r is requested again: %s", name, error)
            level = logging.INFO
            time.sleep(max(min(next(pauses), end - now()), 0))
