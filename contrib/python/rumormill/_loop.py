"""The driver that runs steps in a task of asyncio."""

from __future__ import annotations

import asyncio
import contextlib
import threading
import time
from collections import deque
from collections.abc import Awaitable, Callable

from ._process import PerProcess, Worker
from ._steps import Called, Cancelled, Notified, Ready, Result, Steps, Wait
from ._waiting import CALM_SLEEP, now

# Pause between two rounds over the ends of cancelled calls, in seconds.
_ROUND_PAUSE = 0.002


async def run(steps: Steps[Result]) -> Result:
    """Runs steps to their end. If the task is cancelled, the steps first undo what they have begun."""
    # Without this, a task whose calls need no wait would starve the others, as with a stream that is never empty.
    await asyncio.sleep(0)
    try:
        return await _drive(steps)
    except asyncio.CancelledError:
        await finish(_undo(steps))
        raise
    except BaseException:
        steps.close()
        raise


async def finish(steps: Steps[None]) -> None:
    """Runs steps that no cancellation may end, such as a release. After one, they go on in a thread.

    A task would not do: the end of the loop cancels all tasks, and a cancel scope of anyio cancels each await.
    """
    try:
        await _drive(steps)
    except asyncio.CancelledError:
        _finisher.get().add(steps)
        raise


class _Finisher:
    """One thread for the ends of all cancelled calls. The process waits for it before it exits.

    It resumes them in turns and blocks for none, because one may wait in line behind another.
    """

    def __init__(self) -> None:
        self._calls: deque[Steps[None]] = deque()
        self._worker = Worker("the ends of cancelled calls", is_daemon=False)

    def add(self, steps: Steps[None]) -> None:
        self._calls.append(steps)
        self._worker.ensure(self._calls, self._round)

    def _round(self) -> None:
        for _ in range(len(self._calls)):
            steps = self._calls.popleft()
            if wait := next(steps, None):
                self._calls.append(steps)
                if isinstance(wait, Called):
                    wait.block()
        time.sleep(_ROUND_PAUSE)


_finisher = PerProcess(_Finisher)


def _undo(steps: Steps[object]) -> Steps[None]:
    with contextlib.suppress(Cancelled):
        yield steps.throw(Cancelled())
        yield from steps


async def _drive(steps: Steps[Result]) -> Result:
    while True:
        try:
            wait = next(steps)
        except StopIteration as end:
            result: Result = end.value
            return result
        await _wait_for(wait)


def _wait_for(wait: Wait) -> Awaitable[None]:
    loop = asyncio.get_running_loop()
    if isinstance(wait, Ready):
        return _until_ready(wait, _Alarm(loop))
    if isinstance(wait, Notified):
        return _until_notified(wait, _Alarm(loop))
    if isinstance(wait, Called):
        return loop.run_in_executor(None, wait.block)
    return asyncio.sleep(0)


class _Alarm:
    """The end of one wait of a task."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop, self._rung = loop, loop.create_future()

    def ring(self) -> None:
        if not self._rung.done():
            self._rung.set_result(None)

    def release(self) -> None:
        """Rings from any thread. Raises RuntimeError if the loop is closed."""
        self.loop.call_soon_threadsafe(self.ring)

    async def wait(self, seconds: float) -> None:
        timer = self.loop.call_later(min(max(seconds, 0), CALM_SLEEP), self.ring)
        try:
            await self._rung
        finally:
            timer.cancel()


async def _until_notified(wait: Notified, alarm: _Alarm) -> None:
    try:
        wait.wakeup.waiters.add(alarm)
        if not wait.is_done():
            await alarm.wait(min(wait.end - now(), wait.wakeup.longest_sleep))
    finally:
        wait.wakeup.waiters.discard(alarm)


async def _until_ready(wait: Ready, alarm: _Alarm) -> None:
    loop, descriptor = alarm.loop, wait.socket.fileno()
    try:
        (loop.add_writer if wait.to_write else loop.add_reader)(descriptor, alarm.ring)
    except NotImplementedError:
        # The default loop of Windows cannot watch a socket. A pool of threads could be used up by waits for locks.
        threading.Thread(target=_ring_after, args=[wait.block, alarm], daemon=True).start()
        await alarm.wait(wait.seconds)
        return
    try:
        await alarm.wait(wait.seconds)
    finally:
        (loop.remove_writer if wait.to_write else loop.remove_reader)(descriptor)


def _ring_after(block: Callable[[], object], alarm: _Alarm) -> None:
    # After a cancellation, the socket or the loop may be closed.
    with contextlib.suppress(OSError, ValueError, RuntimeError):
        block()
        alarm.release()
