"""State and threads that the calls of one process share."""

from __future__ import annotations

import os
import select
import sys
import threading
from collections.abc import Callable
from typing import Any, Generic, TypeVar

from ._gevent import original

if sys.platform != "win32":
    import resource

_State = TypeVar("_State")

# The number of files that is assumed where the system has no limit.
_MANY_FILES = 1 << 20


def file_limit() -> int:
    """The number of files that this process may have open."""
    if sys.platform != "win32" and (limit := resource.getrlimit(resource.RLIMIT_NOFILE)[0]) > 0:
        return min(limit, _MANY_FILES)
    return _MANY_FILES


def free_files(most: int) -> int:
    """The number of further files that this process can open, up to `most`."""
    if not hasattr(select, "poll"):
        return most
    # The system uses the highest descriptors last. One call finds those that are not open, and needs no file itself.
    limit, poll = file_limit(), original(select, "poll")()
    for descriptor in range(max(limit - most, 0), limit):
        poll.register(descriptor, select.POLLIN)
    return sum(bool(events & select.POLLNVAL) for _, events in poll.poll(0))


class PerProcess(Generic[_State]):
    """State that a forked child or a pickled copy makes anew."""

    def __init__(self, make: Callable[[], _State]) -> None:
        self._make = make
        self._states: dict[int, _State] = {}

    def __reduce__(self) -> tuple[Any, ...]:
        return PerProcess, (self._make,)

    def get(self) -> _State:
        process = os.getpid()
        if process not in self._states:
            self._states.setdefault(process, self._make())
            # A later child could get the id of an ancestor that has ended.
            for ancestor in self._states.copy().keys() - {process}:
                self._states.pop(ancestor, None)
        return self._states[process]


class Worker:
    """One thread that exists only while there is work. Add the work first, and then call `ensure`.

    A new thread takes the seat by itself, or ends if another one has it. So an exception that interrupts `ensure`
    cannot leave the seat taken without a thread.
    """

    def __init__(self, name: str, is_daemon: bool = True) -> None:
        self._name, self._is_daemon, self._process = f"rumormill: {name}", is_daemon, os.getpid()
        self._free_seats = [True]

    @property
    def is_here(self) -> bool:
        """Under gevent, the threads of a parent go on in its child, and have to end by themselves."""
        return self._process == os.getpid()

    def ensure(self, work: object, step: Callable[[], None]) -> None:
        """Lets the thread repeat `step` until the collection `work` is empty."""
        if self._free_seats:
            threading.Thread(target=self._run, args=[work, step], name=self._name, daemon=self._is_daemon).start()

    def _run(self, work: object, step: Callable[[], None]) -> None:
        # The outer loop finds work that was added just before the seat became free.
        while work and self.is_here:
            try:
                self._free_seats.pop()
            except IndexError:
                return
            try:
                while work and self.is_here:
                    step()
            finally:
                self._free_seats.append(True)
