"""Cancels a task at an await that a test chooses."""

import asyncio
import itertools
from collections.abc import Callable, Coroutine, Generator
from typing import Any


class Cancelling:
    """Awaits a coroutine, and cancels its task at those suspensions whose number `is_due`."""

    def __init__(self, work: Coroutine[Any, Any, Any], is_due: Callable[[int], bool]) -> None:
        self._work, self._is_due = work, is_due

    def __await__(self) -> Generator[Any, None, Any]:
        task, cancellation = asyncio.current_task(), None
        assert task
        for count in itertools.count():
            try:
                awaited = self._work.throw(cancellation) if cancellation else self._work.send(None)
            except StopIteration as end:
                return end.value
            if self._is_due(count):
                task.cancel()
            try:
                cancellation = yield awaited
            except asyncio.CancelledError as error:
                cancellation = error


async def cancel_at_each_await(
    work: Callable[[], Coroutine[Any, Any, Any]], check: Callable[[], object] = lambda: None, again: bool = False
) -> int:
    """Runs the work until it ends uncancelled, and cancels it one await later each time. Returns the number of awaits.

    With `again`, each further await is cancelled too, as in a cancel scope of anyio.
    """
    for first in itertools.count():
        task = asyncio.ensure_future(Cancelling(work(), first.__le__ if again else first.__eq__))
        await asyncio.wait([task])
        check()
        if not task.cancelled():
            task.result()
            break
    return first
