"""The clock, and waits.

Any code may use the client: a signal handler that has interrupted a call, or a child that was forked in the middle of
one. And an exception such as KeyboardInterrupt may end a call at any point. So no call holds a mutex while it waits,
and `threading.Event` is not used: its `set` in a signal handler can wait for ever for the code that it has interrupted.

Names such as `threading.Lock` are looked up at each use, because gevent may replace them after this import.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Protocol

from ._gevent import is_main_thread, taken_lock

FOR_EVER = float("inf")
# First and longest pause between two attempts, in seconds.
FIRST_PAUSE = 0.05
LONGEST_PAUSE = 1.0
# Longest wait in one system call, in seconds. The system's timers stop while the machine sleeps. On Windows they also
# delay Ctrl-C, and overflow after 24.8 days.
LONGEST_SLEEP = 1.0
# The same for the waits of which a program may have thousands. With `LONGEST_SLEEP` they would keep it busy.
CALM_SLEEP = 60.0

#: A clock that goes on while the machine sleeps, where the system has one.
now: Callable[[], float] = (
    partial(time.clock_gettime, time.CLOCK_BOOTTIME) if hasattr(time, "CLOCK_BOOTTIME") else time.monotonic
)


def deadline(seconds: float | None) -> float:
    return FOR_EVER if seconds is None else now() + seconds


def backoff() -> Iterator[float]:
    pause = FIRST_PAUSE
    while True:
        yield pause
        pause = min(2 * pause, LONGEST_PAUSE)


class Waiter(Protocol):
    """A thread or task that waits."""

    def release(self) -> None:
        """Wakes it, from any thread. May raise RuntimeError if it no longer waits."""


class Wakeup:
    """A condition variable without a mutex. Change the state first, and then call `notify`."""

    def __init__(self, is_calm: bool = False) -> None:
        self.longest_sleep = CALM_SLEEP if is_calm else LONGEST_SLEEP
        self.waiters: set[Waiter] = set()

    def notify(self) -> None:
        if not self.waiters:
            return

        for waiter in self.waiters.copy():
            # Another thread may have woken this waiter already.
            with contextlib.suppress(RuntimeError):
                waiter.release()

    def wait_for(self, is_done: Callable[[], object], end: float = FOR_EVER) -> bool:
        """Waits until `is_done` or the time `end`, and returns whether it is done."""
        # Only the main thread runs signal handlers, and it may have to wake up for them.
        waiter, longest = taken_lock(), LONGEST_SLEEP if is_main_thread() else self.longest_sleep
        try:
            self.waiters.add(waiter)
            while not is_done():
                if (left := end - now()) <= 0:
                    return False
                waiter.acquire(timeout=min(left, longest))
            return True
        finally:
            self.waiters.discard(waiter)
