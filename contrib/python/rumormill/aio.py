"""The client for asyncio. It has the calls and errors of `rumormill.connect`, and docs/python.md is their manual.

No call blocks the event loop, and a task may be cancelled at any await. Renewals and the reading of streams have
threads of their own, so they go on while the loop is busy.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Generator, Iterable, Mapping
from functools import partial
from typing import Any, Generic, Literal, TypeVar, overload

from . import _bulk, _calls, _fence
from ._data import Change, Entry, Gap, Member, Message
from ._held import HeldFacts
from ._hub import Hubs
from ._lock import Grant, take
from ._loop import finish, run
from ._peer import Peer
from ._process import PerProcess
from ._registration import Registration
from ._steps import until
from ._stream import FeedOwner
from ._subscription import Item, MessageFeed
from ._topics import Topics
from ._waiting import deadline, now
from ._watch import KeyFeed

__all__ = ["Client", "Held", "Store", "Subscription", "Watch", "connect"]

_Item = TypeVar("_Item")
_AnyStream = TypeVar("_AnyStream", bound="_Stream[Any]")

# Time in seconds for which a task takes waiting items of a stream without letting the other tasks run. A round of the
# loop for each item would take longer than reading the item.
_TURN = 0.001


class Store:
    """The keys of the network, as in `rumormill.Store`."""

    def __init__(self, ask: _calls.Ask) -> None:
        self._ask = ask

    async def get(self, key: str, default: Any = None) -> Any:
        """The value of a key, which is the latest one if it has siblings."""
        return await run(_calls.get(self._ask, key, default))

    async def read(self, key: str) -> Entry | None:
        """A key with all its values."""
        return await run(_calls.read(self._ask, key))

    async def items(self, prefix: str = "") -> dict[str, Any]:
        """The value of each key with this prefix, in the order of the keys."""
        return await run(_calls.items(self._ask, prefix))

    async def put(
        self,
        key: str,
        value: Any,
        *,
        ttl: float | None = None,
        copies: int | None = None,
        expect: _calls.Expected = ...,
    ) -> bool:
        """Writes a value, as `rumormill.Store.put` does. A cancelled write may still take effect."""
        return await run(_calls.put(self._ask, key, value, ttl, copies, expect))

    async def delete(self, key: str, *, copies: int | None = None, expect: _calls.Expected = ...) -> bool:
        """Deletes a key. Returns False if the key is absent."""
        return await run(_calls.delete(self._ask, key, copies, expect))

    async def batch(
        self,
        put: Mapping[str, Any] | None = None,
        *,
        delete: Iterable[str] = (),
        expect: Mapping[str, Entry | None] | None = None,
        ttl: float | None = None,
        copies: int | None = None,
    ) -> bool:
        """Makes all of these changes or none, as `rumormill.Store.batch` does."""
        return await run(_calls.batch(self._ask, put, delete, expect, ttl, copies))

    async def put_many(self, values: Mapping[str, Any], *, ttl: float | None = None, copies: int | None = None) -> bool:
        """Writes any number of keys, as `rumormill.Store.put_many` does. A cancelled call may have written some."""
        return await run(_bulk.put_many(self._ask, values, ttl, copies))

    async def delete_many(self, keys: Iterable[str], *, copies: int | None = None) -> int:
        """Deletes any number of keys. Returns how many of them existed."""
        return await run(_bulk.delete_many(self._ask, keys, copies))

    async def delete_prefix(self, prefix: str, *, all: bool = False, copies: int | None = None) -> int:
        """Deletes the keys with a prefix, and returns their number. An empty prefix needs `all=True`."""
        return await run(_bulk.delete_prefix(self._ask, prefix, all, copies))


class Held(HeldFacts):
    """A lock that this process holds. A thread renews it."""

    def __init__(self, grant: Grant) -> None:
        super().__init__(grant)
        #: The store for the holder. Its requests raise `LockLost` once the lock is lost.
        self.store = Store(grant.ask)

    async def wait(self, seconds: float | None = None) -> bool:
        """Sleeps for this time, or until the lock is lost. Returns `lost`."""
        return await run(self._grant.wait(seconds))

    async def give_up_lost_writes(self) -> None:
        """Lets `store` go on after `WritesLost`. It gives up no write that a member has."""
        await run(self._grant.give_up_lost_writes())


class _Stream(FeedOwner[_Item]):
    """An asynchronous iterator over a stream of the peer, which connects again for as long as it takes."""

    _turn_end = 0.0

    async def __aenter__(self: _AnyStream) -> _AnyStream:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def __aiter__(self) -> AsyncIterator[_Item]:
        return self

    @overload
    async def next(self, timeout: None = None) -> _Item: ...

    @overload
    async def next(self, timeout: float) -> _Item | None: ...

    async def next(self, timeout: float | None = None) -> _Item | None:
        """The next item, or None if there is none within `timeout`. Raises StopAsyncIteration once it is closed."""
        feed, end = self._feed, deadline(timeout)
        while await self._wait_for_news(end):
            if feed.is_closed:
                raise StopAsyncIteration
            # No await follows the taking of an item, so no cancellation can lose it.
            with contextlib.suppress(IndexError):
                return feed.items.popleft()
            feed.raise_refusal()
        return None

    __anext__ = next

    async def _wait_for_news(self, end: float) -> bool:
        if now() < self._turn_end and self._feed.has_news():
            return True

        has_news = await run(until(self._feed.wakeup, self._feed.has_news, end))
        self._turn_end = now() + _TURN
        return has_news


class Watch(_Stream[Change]):
    """Yields each key of a prefix, and then each change of their values."""

    _feed: KeyFeed

    async def values(self) -> dict[str, Any]:
        """The present value of each key, as in `rumormill.Watch.values`. It waits only while the stream is broken."""
        return await run(self._feed.values())


class Subscription(_Stream[Item]):
    """Yields each message of its topics that is published after its start, once."""


class _Opening(Generic[_AnyStream]):
    """A stream that `await` or `async with` opens."""

    def __init__(self, stream: _AnyStream) -> None:
        self._stream, self._is_started = stream, False

    def __await__(self) -> Generator[Any, None, _AnyStream]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> _AnyStream:
        if self._is_started:
            raise RuntimeError("a stream is opened only once; call watch or subscribe again")
        self._is_started = True
        await run(self._stream._feed.start())
        return self._stream

    async def __aexit__(self, *_: object) -> None:
        self._stream.close()


class Client(Store):
    """The result of `connect`. Tasks may share it, also those of several event loops."""

    def __init__(self, peer: Peer, retry_for: float) -> None:
        self._ask_plainly = _calls.plainly(peer, retry_for)
        super().__init__(partial(_fence.ask, peer, self._ask_plainly, peer.ask))
        self._peer, self._retry_for = peer, retry_for
        self._hubs = PerProcess(partial(Hubs, self._peer))

    def close(self) -> None:
        """Closes the idle connections. A later request opens a new one."""
        self._peer.close()

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def watch(self, prefix: str) -> _Opening[Watch]:
        """Follows the keys with this prefix. `await` or `async with` gives the watch once it has them all."""
        return _Opening(Watch(KeyFeed(self._peer, prefix, self._retry_for, keeps_last_values=False)))

    async def members(self, tags: Mapping[str, str] | None = None) -> list[Member]:
        """The present peers that have all these tags."""
        return await run(_calls.members(self._ask_plainly, tags))

    async def publish(self, topic: str, payload: str) -> str:
        """Sends a text to the subscribers of a topic at all peers. Returns the id of the message."""
        return await run(_calls.publish(self._ask_plainly, topic, payload))

    async def publish_many(self, topic: str, payloads: Iterable[str]) -> list[str]:
        """Publishes any number of texts in their order, as `rumormill.Client.publish_many` does."""
        return await run(_bulk.publish_many(self._ask_plainly, topic, payloads))

    @overload
    def subscribe(
        self, topic: str | Iterable[str] | None = (), *, prefix: str | Iterable[str] = (), gaps: Literal[False] = False
    ) -> _Opening[Subscription[Message]]: ...

    @overload
    def subscribe(
        self, topic: str | Iterable[str] | None = (), *, prefix: str | Iterable[str] = (), gaps: bool
    ) -> _Opening[Subscription[Message | Gap]]: ...

    def subscribe(
        self, topic: str | Iterable[str] | None = (), *, prefix: str | Iterable[str] = (), gaps: bool = False
    ) -> _Opening[Subscription[Any]]:
        """Follows messages as `rumormill.Client.subscribe` does, once `await` or `async with` has given the stream."""
        feed = MessageFeed(self._hubs.get().hub_for, Topics.of(topic, prefix), gaps, self._retry_for)
        return _Opening(Subscription(feed))

    @contextlib.asynccontextmanager
    async def register(self, key: str, value: Any, *, ttl: float = 10) -> AsyncIterator[None]:
        """Keeps a key for as long as the block runs, as `rumormill.Client.register` does."""
        registration = Registration(self._peer, key, value, ttl)
        await run(registration.begin(self._retry_for))
        try:
            registration.start_renewals()
            yield
        finally:
            registration.is_over = True
            await finish(registration.end())

    @contextlib.asynccontextmanager
    async def lock(self, name: str, *, ttl: float = 10, wait: float | None = None) -> AsyncIterator[Held]:
        """Holds a lock for as long as the block runs, as `rumormill.Client.lock` does.

        A cancelled task waits up to 4 s for the peer to confirm that it has left the line or released the lock. If the
        peer does not, the lock ends with its ttl. So does one that is granted behind a proxy such as nginx just as its
        wait is cancelled.

        A task that is cancelled during the release itself does not wait, and a thread completes the release. That is
        always so in a cancel scope of anyio. A `lock(name, wait=0)` right afterwards may then raise `LockTaken`.
        """
        grant = await run(take(self._peer, name, ttl, wait))
        try:
            grant.start_renewals()
            with _fence.fenced_block(self._peer, grant):
                yield Held(grant)
        finally:
            grant.has_left_block = True
            await finish(grant.release())


def connect(address: str, *, token: str | None = None, retry_for: float = 10) -> Client:
    """Returns a client, with the arguments of `rumormill.connect`. It needs no running loop, and is not awaited."""
    return Client(Peer(address, token), retry_for)
