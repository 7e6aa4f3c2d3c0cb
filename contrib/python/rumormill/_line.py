"""Lines in which threads and tasks wait for a turn, without a mutex."""

from __future__ import annotations

import sys
from typing import Any

from ._connection import Limit, TimedOut
from ._errors import Error, Refused, Unavailable
from ._gevent import thread_id
from ._steps import Result, Steps, until
from ._waiting import FOR_EVER, Wakeup, now


def _running_loop() -> Any:
    # A program without asyncio need not import it.
    return getattr(sys.modules.get("asyncio"), "_get_running_loop", lambda: None)()


class Place:
    """One caller in a line.

    To leave, it sets `has_left` and then calls `Line.leave`. If a signal's exception ends that call, the next caller
    removes the place.
    """

    def __init__(self) -> None:
        self.thread, self.loop, self.wakeup = thread_id(), _running_loop(), Wakeup(is_calm=True)
        self.has_turn = self.has_left = False


class Line:
    """Gives a turn to `width` callers at a time, in the order of their arrival."""

    def __init__(self, width: int) -> None:
        self._width = width
        self.places: list[Place] = []

    def wait(self, own: Place, end: float = FOR_EVER) -> Steps[bool]:
        """Enters the line. Returns whether the turn has come before the time `end`."""

        def is_done() -> bool:
            if not own.has_turn:
                self._advance()
            return own.has_turn or own.has_left

        # A loop that stops tells nobody, so the caller behind its tasks has to look.
        if any(ahead.loop not in (None, own.loop) for ahead in self.places[-1:]):
            own.wakeup = Wakeup()
        self.places.append(own)
        while (yield from until(own.wakeup, is_done, end)) and not own.has_turn:
            # The task has lost its place while its loop was stopped.
            own.loop, own.has_left = _running_loop(), False
            self.places.append(own)
        return own.has_turn

    def leave(self, own: Place) -> None:
        self._remove(own)
        self._advance()

    def _remove(self, place: Place) -> None:
        try:
            self.places.remove(place)
        except ValueError as error:
            # Another thread was faster. An error with a further frame is the program's own, from a signal handler.
            if error.__traceback__ and error.__traceback__.tb_next:
                raise

    def _advance(self) -> None:
        while True:
            for place in self.places[: self._width]:
                # The tasks of a stopped loop may never run again.
                if place.has_left or (place.loop and not place.loop.is_running()):
                    self._remove(place)
                    place.has_left = True
                    place.wakeup.notify()
                    break
                if not place.has_turn:
                    place.has_turn = True
                    place.wakeup.notify()
            else:
                return


class Waiters(Line):
    """The callers of one client that wait for one lock."""

    def __init__(self) -> None:
        super().__init__(1)
        #: Whether this client has released the lock since the last attempt. That ends the pause before the next one.
        self.is_released, self.wakeup = False, Wakeup(is_calm=True)

    def note_release(self) -> None:
        self.is_released = True
        self.wakeup.notify()


class Lane:
    """Runs up to `width` requests of one kind at a time.

    The wait for a turn needs no timer, because each request ahead has a limit. It counts against a request's own limit
    only if the peer hangs. So a long line fails as a whole when its first requests time out, and otherwise not at all.
    """

    def __init__(self, width: int) -> None:
        self._line = Line(width)
        self._answered_at = 0.0
        #: The text of the last timeout, unless the peer has answered since.
        self._timeout: str | None = None

    def run(self, request: Steps[Result], limit: Limit) -> Steps[Result]:
        own, arrival = Place(), now()
        try:
            yield from self._line.wait(own)
            queued, timeout = max(self._answered_at - arrival, 0), self._timeout
            limit.end += queued if timeout else now() - arrival
            if timeout and limit.end <= now():
                raise Unavailable(f"this request was not sent, because those before it have failed: {timeout}")
            try:
                result = yield from request
            except Error as error:
                error._queued = queued
                if isinstance(error.__cause__, TimedOut):
                    self._timeout = str(error)
                elif isinstance(error, Refused):
                    self._answered_at, self._timeout = now(), None
                raise
            self._answered_at, self._timeout = now(), None
            return result
        finally:
            own.has_left = True
            self._line.leave(own)
