"""Locks: the wait in line, the renewals, and the store of the holder."""

from __future__ import annotations

import contextlib
import json
import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any
from urllib.parse import quote, unquote

from ._connection import Limit, Silence
from ._errors import Error, LockLost, LockTaken, Refused, Unavailable, Uncertain, WritesLost, log
from ._line import Place, Waiters
from ._owner import Owner
from ._peer import FAREWELL, Peer, Query, Undo, duration_text, ttl_text
from ._renewals import Lease
from ._steps import Cancelled, Steps, run, until
from ._waiting import FIRST_PAUSE, Wakeup, backoff, deadline, now

# Share of a lock's ttl on which its holder relies, because the peer's clock may be 5 % faster.
_SAFE_SHARE = 0.95
# Time for which a holder's request is repeated. A silent last holder is removed after about 15 s.
HOLDER_RETRY = 30.0
# Longest wait for a lock in one request, in seconds.
_LONGEST_WAIT = 30 * 24 * 3600.0
# Time by which a grant may be late at a peer that still answers, in seconds. The peer does not count the time in which
# it fetches the writes of the last holders.
_LATE_GRANT = 60.0
# Time after which the peer of a late grant is probed, and the time for its answer, in seconds.
_PROBE_INTERVAL = 1.0
_PROBE_TIMEOUT = 2.0
# Time in which a free lock is normally granted, in seconds. Behind a proxy, a cancelled task does not hang up before
# that, because the grant would be dropped.
_PROMPT_GRANT = 0.25
# Requests a second with which a client tries the locks for which the budget has no connection.
_TRIES_A_SECOND = 200
# Most locks that one request renews, and their bytes. At the peer, a longer request would wait behind other clients.
_BATCH = 100
_BATCH_BYTES = 4000
# Share of the remaining time for which a renewal may keep other locks waiting. The rest is for a second try.
_FIRST_TRY = 2 / 3
# Longest wait of a release for the writes that are under way, in seconds. A write that gets its second copy after the
# release is uncertain.
_LAST_WRITES = 2.0
# Most bytes that the outer locks take in the URL of a request. A peer accepts a head of 64 KiB.
_OUTER_BYTES = 60_000

_POLLS = "this client has no connection to spare, so it only polls locks such as %r; wait for fewer, or raise ulimit -n"
_LATE = "this client renews locks such as %r late, and may lose them; hold fewer, or raise their ttl or ulimit -n"

#: Sends a request once, by its method, path, query, body and limit.
Send = Callable[[str, str, Query, Any, Limit], Steps[Any]]


def _path_of(name: str) -> str:
    if name == "":
        # The peer would answer that it has no such path, as a seed does.
        raise Refused("the name of a lock cannot be empty")
    return "/claims/" + quote(name, safe="")


class Grant(Lease):
    """A lock that this process has got.

    Its client calls `start_renewals`, and runs the program's block inside `block`. Whatever happens in those, it then
    sets `is_over` and calls `release`.
    """

    def __init__(self, peer: Peer, name: str, answer: Mapping[str, Any], ttl: float, sent: float) -> None:
        self.name = name
        self.token: int = answer["token"]
        # Released programs may name a lock by bytes.
        self._renewal = (unquote(quote(name)), self.token, ttl_text(ttl))
        size = max(1 / _BATCH, len(json.dumps(self._renewal) + ", ") / _BATCH_BYTES) if peer.renews_many else 1
        super().__init__(f"the lock {name!r}", ttl, size)

        self.last_holder: str | None = answer.get("last_holder")
        self.incomplete: bool = answer.get("incomplete", False)
        self._peer, self._owner, self._wakeup = peer, Owner(self.what), Wakeup()
        self._valid_until, self._has_written = sent + _SAFE_SHARE * ttl, False
        # What the release reports. A grant that was not used leaves `last_holder` as it is.
        self._outcome = {"used": False}

        #: Whether the program's block has ended. Tasks that were created inside may still run.
        self.has_left_block = False
        # Whether the lock was held up to the end of the block, as far as this process knows.
        self._was_kept = False
        # The time up to which the release may still show a loss.
        self._releasing_until = 0.0
        # The limit of each write that is under way.
        self._writes: set[Limit] = set()

    def is_lost(self) -> bool:
        self._owner.check()
        if now() >= self._valid_until:
            self.is_over = True
        return self.is_over

    def is_released(self) -> bool:
        """Whether the lock has ended without a loss."""
        return self._was_kept and now() >= self._releasing_until

    def wait_for_release(self) -> Steps[bool]:
        """Waits for the release that follows the end of the block. Returns False if the lock was lost."""
        yield from until(self._wakeup, lambda: not self._was_kept or self.is_released(), self._releasing_until)
        return self._was_kept

    def wait(self, seconds: float | None) -> Steps[bool]:
        end = deadline(seconds)
        while not self.is_lost() and now() < end:
            yield from until(self._wakeup, self.is_lost, min(end, self._valid_until))
        return self.is_lost()

    def ask(
        self,
        method: str,
        path: str,
        query: Query,
        body: Mapping[str, Any],
        outer: Sequence[Grant] = (),
        send: Send | None = None,
    ) -> Steps[Any]:
        """A request to the fenced store, which also depends on the `outer` grants and the locks of the command.

        It needs no metadata, because the peer has all that earlier holders wrote. A session adds its own in `send`.
        """
        grants, end, pauses = [*outer, self], now() + HOLDER_RETRY, backoff()
        entries = [*self._peer.command_locks.entries(), *(grant._renewal[:2] for grant in outer)]
        query = {**query, "claim": self.name, "token": self.token, "outer": outer_text(entries)}
        while not (lost := [grant for grant in grants if grant.is_lost()]):
            limit = Silence(self.ttl) if method == "GET" else Silence()
            request = (send or self._peer.ask)(method, path, query, body or None, limit)
            try:
                return (yield from request if method == "GET" else self._write_under(grants, request, limit))
            except LockLost as error:
                if entries:
                    # The peer does not name the grant. Its next renewal finds the loss.
                    names = ", ".join(map(repr, [*(entry[0] for entry in entries), self.name]))
                    text = f"one of the locks {names} is lost{self._peer.command_locks.advice()}"
                    raise LockLost(text, error.status, error.body) from error
                self._lose()
                if error.done:
                    raise
            except WritesLost as error:
                error.args = (f"{error}{self._peer.command_locks.advice()}",)
                raise
            except Unavailable as error:
                end += error._queued
                if now() > end:
                    raise
                log.info("the store of the lock %r waits: %s", self.name, error)
                yield from self.wait(next(pauses))
        raise lost[0]._error()

    @staticmethod
    def _write_under(grants: Sequence[Grant], request: Steps[Any], limit: Limit) -> Steps[Any]:
        """Runs a write, and records it for the blocks and the releases of these grants."""
        may_have_taken_effect = True
        try:
            for grant in grants:
                grant._writes.add(limit)
            return (yield from request)
        except Error as error:
            may_have_taken_effect = error.may_have_taken_effect
            raise
        finally:
            for grant in grants:
                if may_have_taken_effect:
                    grant._has_written = True
                grant._writes.discard(limit)
                if grant.is_over:
                    grant._wakeup.notify()

    def give_up_lost_writes(self) -> Steps[Any]:
        return self.ask("DELETE", "/lost-writes", {}, {})

    def start_renewals(self) -> None:
        self._peer.pool.locks.add(self)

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
            if (self._has_written or self._writes) and not error.may_have_taken_effect:
                error.may_have_taken_effect = True
                error.args = (f"{error}; earlier work under {self._owner.what} may have taken effect",)
            raise
        finally:
            self._releasing_until = now() + _LAST_WRITES + FAREWELL
            self._was_kept = not self.is_over and now() < self._valid_until
            self.has_left_block = True

    def release(self) -> Steps[None]:
        self._lose()
        if not self._owner.is_here:
            return
        self._peer.pool.locks.remove(self)

        # Nothing renews the lock any more, so half of its remaining time is left for the release.
        patience = min(_LAST_WRITES, (self._valid_until - now()) / 2)
        yield from until(self._wakeup, lambda: not self._writes, now() + patience)

        try:
            path, query = _path_of(self.name), {"token": self.token, **self._outcome}
            yield from self._peer.ask("DELETE", path, query, limit=Limit(FAREWELL), is_urgent=True)
        except LockLost:
            log.info("the lock %r was lost before its release", self.name)
            self._was_kept = False
        except Error as error:
            log.info("the lock %r ends with its ttl: %s", self.name, error)

        self._releasing_until = 0.0
        self._wakeup.notify()
        if waiters := self._peer.pool.waiters.get(self.name):
            waiters.note_release()

    def renew(self, timeout: float) -> Steps[None]:
        sent, query = now(), {"ttl": ttl_text(self.ttl), "token": self.token}
        yield from self._peer.send("PUT", _path_of(self.name), query, limit=Limit(timeout), is_urgent=True)
        self._valid_until = sent + _SAFE_SHARE * self.ttl

    def _lose(self) -> None:
        self.is_over = True
        self._wakeup.notify()

    def _error(self) -> LockLost:
        return LockLost(f"the lock {self.name!r} is lost")

    def renew_with(self, others: Sequence[Grant]) -> None:
        if now() > self.due + self.period:
            self._peer.pool.warn_once(_LATE, self.name)
        if self.is_lost():
            return

        timeout = max(self._patience(), FIRST_PAUSE)
        if others := [other for other in others if not other.is_lost()]:
            self._renew_all([self, *others], timeout)
            return
        try:
            run(self.renew(timeout))
            self.plan()
        except Refused:
            self._lose()

    def _patience(self) -> float:
        """The time for a renewal. A renewal without an answer must not cost all locks of its thread."""
        others = [other for other in self._peer.pool.locks.beside(self) if not other.is_lost()]
        # A lock whose next try would come too late gains nothing if this one is cut short.
        ends = [other._valid_until for other in others if other.due < other._valid_until]
        left = min([self._valid_until, *ends]) - now()
        return _FIRST_TRY * left if ends else left

    def _renew_all(self, grants: list[Grant], timeout: float) -> None:
        sent, body = now(), {"renewals": [grant._renewal for grant in grants]}
        try:
            answer = run(self._peer.send("POST", "/claims", {}, body, Limit(timeout), is_urgent=True))
        except Error as error:
            is_from_proxy = error.status is not None and not error.body
            if not is_from_proxy and not isinstance(error, Refused):
                raise

            # A proxy lacks the route. These locks are still due.
            self._peer.renews_many = False
            for grant in grants:
                grant._renew_alone_from_now()
            return

        failures = {(failure["name"], failure["token"]): failure for failure in answer["failed"]}
        for grant in grants:
            failure = failures.get(grant._renewal[:2])
            if failure is None:
                grant._valid_until = sent + _SAFE_SHARE * grant.ttl
                grant.plan()
            elif failure["status"] >= 500:
                grant.plan(Unavailable(failure["error"], failure["status"], failure))
            else:
                # The peer may know the lock by a name that a proxy has changed. A renewal of its own decides.
                grant._renew_alone_from_now()

    def _renew_alone_from_now(self) -> None:
        self.size = 1
        self._peer.pool.locks.reassign(self)


def outer_text(entries: Sequence[Sequence[Any]]) -> str | None:
    """The value of the parameter `outer`."""
    if not entries:
        return None

    text = json.dumps(entries, separators=(",", ":"))
    if (size := len(quote(text, safe=""))) > _OUTER_BYTES:
        raise Refused(
            f"this request is inside too many locks: their names and tokens have {size} bytes, at most {_OUTER_BYTES}; "
            "use held.store, which names only its own lock"
        )
    return text


class _WhileAlive(Limit):
    """The limit for a grant that is due after `wait`. It tells a peer that fetches writes from one that hangs."""

    def __init__(self, peer: Peer, wait: float) -> None:
        super().__init__(wait + _PROBE_INTERVAL)
        self._peer, self._last_probe = peer, now() + wait + _LATE_GRANT

    def left(self) -> Steps[float]:
        if self.end <= now() < self._last_probe and (yield from self._peer.is_alive(Limit(_PROBE_TIMEOUT))):
            self.end = now() + _PROBE_INTERVAL
        return self.end - now()


def _claim(peer: Peer, name: str, ttl: float, wait: float, limit: Limit) -> Steps[Grant]:
    """Waits in the peer's line once. If the task is cancelled, it leaves the line or releases the grant."""
    sent, query = now(), {"ttl": ttl_text(ttl), "wait": duration_text(wait)}
    undo = Undo(lambda answer: Grant(peer, name, answer, ttl, sent).release())
    if wait > 0:
        undo.hang_up_at = sent + _PROMPT_GRANT if peer.has_proxy else sent
    answer = yield from peer.send("PUT", _path_of(name), query, limit=limit, undo=undo)
    grant = Grant(peer, name, answer, ttl, sent)
    try:
        # After a wait, the time of the grant is unknown. That of a renewal is known.
        if now() - sent > ttl / 10:
            yield from grant.renew(min(ttl, max(sent + wait - now(), 0) + _PROBE_INTERVAL + _PROBE_TIMEOUT))
    except Cancelled:
        yield from grant.release()
        raise
    return grant


def _attempt(peer: Peer, name: str, ttl: float, wait: float) -> Steps[Grant]:
    """Waits at the peer if the client has a connection to spare. Otherwise it only tries the lock."""
    pool, limit = peer.pool, _WhileAlive(peer, wait)
    if pool.waits.has_room():
        try:
            pool.waits.add(limit)
            return (yield from _claim(peer, name, ttl, wait, limit))
        finally:
            pool.waits.discard(limit)

    limit = _WhileAlive(peer, 0)
    try:
        return (yield from pool.requests("tries").run(_claim(peer, name, ttl, 0, limit), limit))
    except LockTaken:
        if wait > 0:
            pool.warn_once(_POLLS, name)
        raise


def _take_in_turn(peer: Peer, name: str, ttl: float, end: float, waiters: Waiters) -> Steps[Grant]:
    pauses, level = backoff(), logging.WARNING
    while True:
        waiters.is_released = False
        try:
            return (yield from _attempt(peer, name, ttl, min(max(end - now(), 0), _LONGEST_WAIT)))
        except LockTaken:
            if now() >= end:
                raise
        except (Unavailable, Uncertain, LockLost) as error:
            # A grant that this process does not use ends with its ttl.
            if now() >= end:
                text = f"the lock {name!r} was not granted: {error}"
                raise Unavailable(text, error.status, error.body) from error
            # Without a warning, a wrong address would look like a wait in line.
            log.log(level, "the lock %r is requested again: %s", name, error)
            level = logging.INFO
        seconds = max(next(pauses), len(peer.pool.waiters) / _TRIES_A_SECOND)
        yield from until(waiters.wakeup, lambda: waiters.is_released, min(now() + seconds, end))


def take(peer: Peer, name: str, ttl: float, wait: float | None) -> Steps[Grant]:
    """Only the first of a client's waiters for a lock stands in the peer's line. The next follows at its grant."""
    # A mistake is raised before the wait.
    ttl_text(ttl)
    end, own, lines = deadline(wait), Place(), peer.pool.waiters
    waiters = lines.setdefault(name, Waiters())
    try:
        # A signal handler must not wait behind the call that it has interrupted.
        if own.loop or all(place.thread != own.thread for place in waiters.places()):
            # If the time ends here, one try follows, whose refusal names the holder.
            yield from waiters.wait(own, end)
        return (yield from _take_in_turn(peer, name, ttl, end, waiters))
    finally:
        own.has_left = True
        waiters.leave(own)
        # A caller that enters just now keeps this line for itself, and the peer orders it with later ones.
        if waiters.is_empty() and lines.get(name) is waiters:
            lines.pop(name, None)
