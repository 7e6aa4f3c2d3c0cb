"""The clock, and waits."""

from __future__ import annotations

import time
from collections.abc import Iterator

# First and longest pause between two attempts.
PAUSES = (0.05, 1.0)


def now() -> float:
    """A clock that goes on while the machine sleeps, where the system has one."""
    return time.clock_gettime(time.CLOCK_BOOTTIME) if hasattr(time, "CLOCK_BOOTTIME") else time.monotonic()


def backoff() -> Iterator[float]:
    pause, longest = PAUSES
    while True:
        yield pause
        pause = min(2 * pause, longest)
