"""Locks: the wait in line, the renewals, and the store of the holder."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Iterator, Mapping
from typing import Any
from urllib.parse import quote

from ._connection import Limit, Silence
from ._errors import Error, LockLost, LockTaken, Refused, Unavailable, Uncertain, WritesLost, WrongProcess, log
from ._owner import Owner
from ._peer import FAREWELL, Peer, Query, duration_text, ttl_text
from ._steps import Cancelled, Steps, pause, run, until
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


def _path_of(name: str) -> str:
    if name == "":
        # The peer would answer that it has no such path, as a seed does.
        raise Refused("the name of a lock cannot be empty")
    return "/claims/" + quote(name, safe="")


class Grant:
    """A lock that this process has got.

    Its client calls `begin`, and runs the program's block inside `block`. Whatever happens in those, it then sets
    `is_over` and calls `release`.
    """

    def __init__(self, peer: Peer, lent: Peer, name: str, answer: Mapping[str, Any], ttl: float, sent: float) -> None:
        self.name = name
        self.token: int = answer["token"]
        self.last_holder: str | None = answer.get("last_holder")
        self.incomplete: bool = answer.get("incomplete", False)
        self.is_over = False
        self._owner, self._wakeup = Owner(f"the lock {name!r}"), Wakeup()
        self._peer, self._lent, self._ttl = peer, lent, ttl
        self._valid_until, self._has_written = sent + _SAFE_SHARE * ttl, False
        # What the release reports. A grant that was not used gives up no lost writes.
        self._outcome = {"used": False}

    def is_lost(self) -> bool:
        self._owner.check()
        if now() >= self._valid_until:
            self.is_over = True
        return self.is_over

    def wait(self, seconds: float | None) -> Steps[bool]:
        end = deadline(seconds)
        while not self.is_lost() and now() < end:
            yield from until(self._wakeup, self.is_lost, min(end, self._valid_until))
        return self.is_lost()

    def ask(self, method: str, path: str, query: Query, body: Mapping[str, Any]) -> Steps[Any]:
        """A request to the fenced store. It has no metadata, because the peer has all that earlier holders wrote."""
        end, pauses = now() + _HOLDER_RETRY, backoff()
        query = {**query, "claim": self.name, "token": self.token}
        while not self.is_lost():
            try:
                limit = Silence(self._ttl) if method == "GET" else Silence()
                answer = yield from self._peer.ask(method, path, query, body or None, limit)
                if method != "GET":
                    self._has_written = True
                return answer
            except LockLost:
                self._lose()
            except Unavailable as error:
                if isinstance(error, WritesLost) or now() > end:
                    raise
                log.info("the store of the lock %r waits: %s", self.name, error)
                yield from self.wait(next(pauses))
            except BaseException as error:
                # The write is uncertain, or was interrupted.
                if method != "GET" and not isinstance(error, Refused):
                    self._has_written = True
                raise
        raise self._error()

    def give_up_lost_writes(self) -> Steps[Any]:
        return self.ask("DELETE", "/lost-writes", {}, {})

    def begin(self, keeps_refusal: bool) -> Steps[None]:
        self._owner.start_thread(self._keep)
        if self.incomplete and keeps_refusal:
            yield from self._keep_refusal()

    @contextlib.contextmanager
    def block(self) -> Iterator[None]:
        self._outcome = {"finished": False}
        try:
            yield
            if self._owner.is_here and self.is_lost():
                # The whole block has run, and may have written anywhere.
                self._has_written = True
                raise self._error()
            self._outcome = {"finished": True}
        except Error as error:
            # Outside of the block, a caller repeats the block and not the request that has failed.
            if self._has_written and not error.may_have_taken_effect:
                error.may_have_taken_effect = True
                error.args = (f"{error}; earlier work under {self._owner.what} may have taken effect",)
            raise

    def release(self) -> Steps[None]:
        self._lose()
        if self._owner.is_here:
            try:
                query = {"token": self.token, **self._outcome}
                yield from self._lent.ask("DELETE", _path_of(self.name), query, limit=Limit(FAREWELL))
            except Error as error:
                log.info("the lock %r ends with its ttl: %s", self.name, error)
            self._peer.take_back(self._lent)

    def renew(self, timeout: float) -> Steps[None]:
        sent, query = now(), {"ttl": ttl_text(self._ttl), "token": self.token}
        yield from self._lent.ask("PUT", _path_of(self.name), query, limit=Limit(timeout))
        self._valid_until = sent + _SAFE_SHARE * self._ttl

    def _lose(self) -> None:
        self.is_over = True
        self._wakeup.notify()

    def _error(self) -> LockLost:
        return LockLost(f"the lock {self.name!r} is lost")

    def _keep(self) -> None:
        seconds = self._ttl / 3
        with contextlib.suppress(WrongProcess):
            while not run(self.wait(seconds)):
                try:
                    run(self.renew(max(self._valid_until - now(), FIRST_PAUSE)))
                    seconds = self._ttl / 3
                except Refused:
                    self._lose()
                except Error as error:
                    log.info("the lock %r is not renewed yet: %s", self.name, error)
                    seconds = min(self._ttl / 10, LONGEST_PAUSE)

    def _keep_refusal(self) -> Steps[None]:
        """Lets the store refuse one request. Otherwise a block that never uses it would give missing writes up."""
        with contextlib.suppress(Error):
            query = {"claim": self.name, "token": self.token}
            yield from self._peer.ask("GET", "/kvs/-", query, limit=Limit(_FIRST_REFUSAL))


class _WhileAlive(Limit):
    """The limit for a grant that is due after `wait`. It tells a peer that fetches writes from one that hangs."""

    def __init__(self, peer: Peer, wait: float) -> None:
        super().__init__(wait + _PROBE_INTERVAL)
        self._peer, self._last_probe = peer, now() + wait + _LATE_GRANT

    def left(self) -> Steps[float]:
        if self.end <= now() < self._last_probe and (yield from self._peer.is_alive(Limit(_PROBE_TIMEOUT))):
            self.end = now() + _PROBE_INTERVAL
        return self.end - now()


def _claim(peer: Peer, name: str, ttl: float, end: float) -> Steps[Grant]:
    """Waits in line once. If the task is cancelled, it leaves the line or releases the grant."""
    sent, lent = now(), peer.lend()
    wait = min(max(end - sent, 0), _LONGEST_WAIT)

    def release(answer: Any) -> Steps[None]:
        return Grant(peer, lent, name, answer, ttl, sent).release()

    query = {"ttl": ttl_text(ttl), "wait": duration_text(wait)}
    grant = None
    try:
        answer = yield from lent.ask("PUT", _path_of(name), query, limit=_WhileAlive(peer, wait), undo=release)
        grant = Grant(peer, lent, name, answer, ttl, sent)
        # After a wait, the time of the grant is unknown. That of a renewal is known.
        if now() - sent > ttl / 10:
            yield from grant.renew(min(ttl, max(end - now(), 0) + _PROBE_INTERVAL + _PROBE_TIMEOUT))
        return grant
    except BaseException as error:
        if grant and isinstance(error, Cancelled):
            yield from grant.release()
        peer.take_back(lent)
        raise


def take(peer: Peer, name: str, ttl: float, wait: float | None) -> Steps[Grant]:
    end, pauses, level = deadline(wait), backoff(), logging.WARNING
    while True:
        is_last = end - now() <= _LONGEST_WAIT
        try:
            return (yield from _claim(peer, name, ttl, end))
        except LockTaken:
            if is_last:
                raise
        except (Unavailable, Uncertain, LockLost) as error:
            # A grant that this process does not use ends with its ttl.
            if now() >= end:
                text = f"the lock {name!r} was not granted: {error}"
                raise Unavailable(text, error.status, error.body) from error
            # Without a warning, a wrong address would look like a wait in line.
            log.log(level, "the lock %r is requested again: %s", name, error)
            level = logging.INFO
            yield from pause(min(next(pauses), end - now()))
