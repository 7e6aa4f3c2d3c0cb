"""The locks that fence a client's own reads and writes.

Inside `with client.lock("job")`, `client.put` names that grant as `held.store.put` does. A context variable has the
blocks that surround the running code. So the fence goes with each copy of the context: to a task that is created inside
a block, and to a call through `asyncio.to_thread`. A forked child and a new thread may inherit a copy too, although
they are no part of the block's work. The block does not count there.

A task can outlive the block. Its requests are plain after the release of the lock, and raise `LockLost` after a loss.
The client decides that, and does not use the peer's `["name",T,true]`: a restarted peer has forgotten its lost grants.

The locks of a surrounding `peer --attach ADDR lock` come on top of the blocks, in all threads: see `CommandLocks`.
"""

from __future__ import annotations

import contextlib
import os
import sys
import threading
from collections.abc import Iterator, Mapping
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

from ._calls import Ask
from ._connection import Silence
from ._errors import LockLost, WritesLost
from ._gevent import thread_id
from ._line import running_loop
from ._lock import HOLDER_RETRY, Grant, Send, outer_text
from ._peer import Peer, Query, retry
from ._steps import Steps


@dataclass(frozen=True)
class _Block:
    """The block of a lock, and the caller that has entered it."""

    peer: Peer
    grant: Grant
    process: int
    thread: int
    task: object

    def applies(self) -> bool:
        """Whether it fences the running code, which has it in its context."""
        if self.process != os.getpid():
            return False
        is_own_thread = self.thread == thread_id()
        if not is_own_thread and _is_in_inherited_context():
            return False
        if not self.grant.has_left_block:
            return True

        # The caller that has entered the block has got its `LockLost`, and goes on outside.
        is_own_caller = is_own_thread and self.task is _current_task()
        return not is_own_caller and not self.grant.is_released()


# The outermost block comes first.
_blocks: ContextVar[tuple[_Block, ...]] = ContextVar("rumormill.blocks", default=())
# Python does not reveal the current context. A value that is set here shows which one it is.
_marker: ContextVar[object] = ContextVar("rumormill.marker")


def _is_in_inherited_context() -> bool:
    """Whether the running code has the context with which its thread was started.

    From Python 3.14 on, that can be a copy of the starter's context. It is by default in a free-threaded build.
    """
    inherited = getattr(threading.current_thread(), "_context", None)
    if inherited is None:
        return False

    marker = object()
    _marker.set(marker)
    return inherited.get(_marker) is marker


def _current_task() -> object:
    return sys.modules["asyncio"].current_task() if running_loop() else None


def _prune() -> tuple[_Block, ...]:
    """Removes the blocks that no longer apply from the context, and returns the others."""
    before = _blocks.get()
    blocks = tuple(block for block in before if block.applies())
    if len(blocks) < len(before):
        _blocks.set(blocks)
    return blocks


@contextlib.contextmanager
def fenced_block(peer: Peer, grant: Grant) -> Iterator[None]:
    """Runs the block of a lock, and fences the requests that the client of `peer` makes inside."""
    # A task that has outlived a lost grant recovers by taking the lock again.
    outer = [block for block in _prune() if block.peer is not peer or block.grant.name != grant.name]
    try:
        _blocks.set((*outer, _Block(peer, grant, os.getpid(), thread_id(), _current_task())))
        with grant.block():
            yield
    finally:
        # `ContextVar.reset` would fail if the block ends in another context, or before one that began later.
        _prune()


def _grants_of(peer: Peer) -> list[Grant]:
    return [block.grant for block in _prune() if block.peer is peer]


def ask(
    peer: Peer, plainly: Ask, send: Send, method: str, path: str, query: Query, body: Mapping[str, Any]
) -> Steps[Any]:
    """A request to the store. It goes through `send` if locks fence it, and otherwise through `plainly`."""
    if not _blocks.get() and not peer.command_locks.entries():
        return plainly(method, path, query, body)
    return _ask_under_locks(peer, plainly, send, method, path, query, body)


def _ask_under_locks(
    peer: Peer, plainly: Ask, send: Send, method: str, path: str, query: Query, body: Mapping[str, Any]
) -> Steps[Any]:
    """The request is plain after all if the blocks do not apply to it, or no longer do."""
    while grants := _grants_of(peer):
        if left := [grant for grant in grants if grant.has_left_block]:
            if not (yield from left[0].wait_for_release()):
                raise LockLost(
                    f"the lock {left[0].name!r} is lost, and this task was created inside its block; "
                    "take the lock again, or create the task outside of the block"
                )
            continue

        try:
            return (yield from grants[-1].ask(method, path, query, body, outer=grants[:-1], send=send))
        except LockLost as error:
            # The cause may be a release that has overtaken the request. A refused request has changed nothing.
            if error.done or not any(grant.has_left_block for grant in grants):
                raise

    if not (entries := peer.command_locks.entries()):
        return (yield from plainly(method, path, query, body))

    # Only an entry of `outer` can say that this process may outlive a grant, so such a grant is named twice.
    name, token, *keeps_children = entries[-1]
    query = {**query, "claim": name, "token": token, "outer": outer_text(entries if keeps_children else entries[:-1])}
    try:
        return (yield from retry(lambda: send(method, path, query, body or None, Silence()), HOLDER_RETRY))
    except (LockLost, WritesLost) as error:
        # The peer's reason comes without the advice to call a `Held`, which this program does not have.
        error.args = (f"{error.body.get('reason', error)}{peer.command_locks.advice()}",)
        raise
