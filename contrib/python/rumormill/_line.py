"""Lines in which threads and tasks wait for a turn, without a mutex."""

from __future__ import annotations

import sys
from typing import Any

from ._budget import RESERVE, Share
from ._connection import Limit
from ._errors import Error, Refused, Unavailable
from ._gevent import thread_id
from ._steps import NextRound, Result, Steps, until
from ._waiting import FOR_EVER, Wakeup, now

# Share of its time limit for which a request may wait behind others that fail. The rest is for the answer: a write
# without time for its answer would be uncertain.
_LONGEST_WAIT = 2 / 3
# Time in seconds for which the requests of one kind may begin in one round of a loop.
_SLICE = 0.05


def running_loop() -> Any:
    # A program without asyncio need not import it.
    get_loop = getattr(sys.modules.get("asyncio"), "_get_running_loop", None)
    return get_loop() if get_loop else None


class Place:
    """One caller in a line.

    To leave, it sets `has_left` and then calls `Line.leave`. If a signal's exception ends that call, a waiter removes
    the place.
    """

    #: `Line.wait` sets it. Most requests never wait.
    wakeup: Wakeup

    def __init__(self) -> None:
        self.thread, self.loop = thread_id(), running_loop()
        self.has_turn = self.has_left = False

    def is_gone(self) -> bool:
        # The tasks of a stopped loop may never run again.
        return self.has_left or (self.loop is not None and not self.loop.is_running())


class _OneTurn:
    """Room for one caller, outside of the budget."""

    def __init__(self) -> None:
        self.users: set[Place] = set()
        self.add, self.discard = self.users.add, self.users.discard

    def has_room(self) -> bool:
        return not self.users


class Line:
    """Gives callers a turn while `turns` has room, in the order of their arrival."""

    def __init__(self, turns: Share[Place] | _OneTurn) -> None:
        self._turns, self._last_loop = turns, None
        self._waiting: list[Place] = []

    def places(self) -> list[Place]:
        return [*self._waiting.copy(), *self._turns.users.copy()]

    def is_empty(self) -> bool:
        return not self._waiting and not self._turns.users

    def wait(self, own: Place, end: float = FOR_EVER) -> Steps[bool]:
        """Enters the line. Returns whether the turn has come before the time `end`."""

        def is_done() -> bool:
            self._advance()
            if self._waiting[:1] == [own]:
                for place in filter(Place.is_gone, self._turns.users.copy()):
                    self.leave(place)
            return own.has_turn or own.has_left

        # A loop that stops tells nobody, so the caller behind its tasks has to look.
        own.wakeup = Wakeup(is_calm=self._last_loop in (None, own.loop))
        self._last_loop = own.loop or self._last_loop

        self._waiting.append(own)
        while (yield from until(own.wakeup, is_done, end)) and not own.has_turn:
            # The task has lost its place while its loop was stopped.
            own.loop, own.has_left = running_loop(), False
            self._waiting.append(own)
        return own.has_turn

    def leave(self, own: Place) -> None:
        if not own.has_turn:
            self._stop_waiting(own)
        self._turns.discard(own)
        if self._waiting:
            self._advance()

    def _advance(self) -> None:
        while first := self._waiting[:1]:
            (place,) = first
            if not place.has_turn and not place.is_gone():
                if not self._turns.has_room():
                    return
                self._turns.add(place)
                place.has_turn = True

            # This comes second, because the caller may have left just as it got its turn.
            if place.is_gone():
                place.has_left = True
                self._turns.discard(place)
            place.wakeup.notify()
            self._stop_waiting(place)

    def _stop_waiting(self, place: Place) -> None:
        try:
            self._waiting.remove(place)
        except ValueError as error:
            # Another thread was faster. An error with a further frame is the program's own, from a signal handler.
            if error.__traceback__ and error.__traceback__.tb_next:
                raise


class Waiters(Line):
    """The callers of one client that wait for one lock."""

    def __init__(self) -> None:
        super().__init__(_OneTurn())
        #: Whether this client has released the lock since the last attempt. That ends the pause before the next one.
        self.is_released, self.wakeup = False, Wakeup(is_calm=True)

    def note_release(self) -> None:
        self.is_released = True
        self.wakeup.notify()


class Requests(Line):
    """The requests of one kind. They wait only while their share of the budget has no room.

    That wait needs no timer, because each request ahead has a limit. It counts against a request's own limit only while
    those ahead fail. So a line that succeeds may be of any length, and a line that fails has an end.
    """

    _served_at = _slice_end = 0.0
    #: The text of the last failure, unless the peer has served a request since.
    _failure: str | None = None

    def run(self, request: Steps[Result], limit: Limit) -> Steps[Result]:
        own, arrival = Place(), now()
        try:
            if not self._enter_at_once(own):
                yield from self.wait(own)
            if len(self._turns.users) > RESERVE:
                yield from self._wait_for_slice()

            failure, waited = self._failure, now() - arrival
            queued = max(self._served_at - arrival, 0) if failure else waited
            if failure and waited - queued > _LONGEST_WAIT * (limit.end - arrival):
                raise Unavailable(f"this request was not sent, because those before it have failed: {failure}")
            limit.end += queued

            try:
                result = yield from request
            except Refused:
                self._served_at, self._failure = now(), None
                raise
            except Error as error:
                error._queued, self._failure = queued, str(error)
                raise
            self._served_at, self._failure = now(), None
            return result
        finally:
            own.has_left = True
            self.leave(own)

    def under_way(self) -> int:
        return len(self._turns.users)

    def _enter_at_once(self, own: Place) -> bool:
        """Gives the request its turn if nobody waits and there is room, which is the common case."""
        if self._waiting or not self._turns.has_room():
            return False
        self._last_loop = own.loop or self._last_loop
        self._turns.add(own)
        own.has_turn = True
        return True

    def _wait_for_slice(self) -> Steps[None]:
        """Keeps the rounds of a loop short. It waits for no answer.

        Beside threads that compute, each system call waits for the GIL. A round in which 500 requests begin would take
        many seconds, and each other task of the program needs several rounds.
        """
        while len(self._turns.users) > RESERVE and now() > (end := self._slice_end):
            yield NextRound()
            # The first request of a round opens the next slice.
            if self._slice_end == end:
                self._slice_end = now() + _SLICE
                return
