"""Steps: the form in which each rule is written once, for threads and for asyncio.

A function that has to wait is a generator. It yields what it waits for, and a driver does the waiting: `run` here
blocks its thread, and `_loop.run` awaits. For example, `run(peer.ask(...))` and `await _loop.run(peer.ask(...))` send
the same request, with the same limits and errors.

A driver may resume the steps early, so they check their condition after each wait. If an exception such as
KeyboardInterrupt ends a wait, the steps are closed, and may not wait any more. If a task is cancelled, they get
`Cancelled` instead, and may go on for a short time to undo what they have begun.
"""

from __future__ import annotations

import select
import socket
from collections.abc import Callable, Generator
from dataclasses import dataclass
from functools import partial
from typing import TypeVar

from ._gevent import for_caller, original
from ._waiting import FOR_EVER, LONGEST_SLEEP, Wakeup, now

Result = TypeVar("Result")


class Cancelled(BaseException):
    """The task that runs these steps was cancelled. They have to raise this again."""


@dataclass(slots=True)
class Ready:
    """A wait of up to `seconds`, until a socket can be read or written."""

    socket: socket.socket
    to_write: bool
    seconds: float

    def block(self) -> bool:
        """Returns whether the socket is ready. It may return before that time."""
        seconds = min(max(self.seconds, 0), LONGEST_SLEEP)
        # `select` fails for descriptors from 1,024 on, except on Windows, which has no `poll`.
        if hasattr(select, "poll"):
            poll = for_caller(select, "poll")()
            poll.register(self.socket, select.POLLOUT if self.to_write else select.POLLIN)
            return bool(poll.poll(1000 * seconds))
        own = [self.socket]
        return any(select.select([] if self.to_write else own, own if self.to_write else [], own, seconds))


def input_check(own: socket.socket) -> Callable[[], object]:
    """A function that tells at once whether a socket can be read. Each request calls it, so it is prepared once."""
    if not hasattr(select, "poll"):
        return Ready(own, False, 0).block

    # A check that never waits needs no help from gevent.
    poll = original(select, "poll")()
    poll.register(own, select.POLLIN)
    return partial(poll.poll, 0)


@dataclass
class Notified:
    """A wait until `is_done` or the time `end`. Other threads announce their changes through `wakeup`."""

    wakeup: Wakeup
    is_done: Callable[[], object]
    end: float

    def block(self) -> None:
        self.wakeup.wait_for(self.is_done, self.end)


@dataclass
class Called:
    """A wait for a function that can only block, such as the lookup of a host name."""

    block: Callable[[], None]


class NextRound:
    """A task's wait until the other ready tasks of its loop have run."""

    def block(self) -> None:
        """The system gives threads their turns."""


Wait = Ready | Notified | Called | NextRound
Steps = Generator[Wait, None, Result]


def until(wakeup: Wakeup, is_done: Callable[[], object], end: float = FOR_EVER) -> Steps[bool]:
    """Waits until `is_done` or the time `end`, and returns whether it is done."""
    while not is_done():
        if now() >= end:
            return False
        yield Notified(wakeup, is_done, end)
    return True


def pause(seconds: float) -> Steps[None]:
    yield from until(Wakeup(), lambda: False, now() + seconds)


def run(steps: Steps[Result]) -> Result:
    """Runs steps to their end in this thread."""
    try:
        while True:
            try:
                wait = next(steps)
            except StopIteration as end:
                result: Result = end.value
                return result
            wait.block()
    finally:
        steps.close()
