"""The asyncio client. It has the same methods and errors as `rumormill.connect`; see docs/python.md.

No call blocks the event loop, and a task can be cancelled at any await. Renewals and stream reads run in their own
threads, so they continue while the loop is busy.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Generator, Iterable, Mapping
from functools import partial
from typing import Any, Generic, Literal, TypeVar, overload

from . import _bulk, _calls, _fence, _publishing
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
    """The key-value store. See `rumormill.Store`."""

    def __init__(self, ask: _calls.Ask) -> None:
        self._ask = ask

    async def get(self, key: str, default: Any = None) -> Any:
        """Returns the value of a key. If the key has siblings, this is normally the latest one."""
        return await run(_calls.get(self._ask, key, default))

    async def read(self, key: str) -> Entry | None:
        """Returns a key with all of its values."""
        return await run(_calls.read(self._ask, key))

    async def items(self, prefix: str = "") -> dict[str, Any]:
        """Returns the value of each key with this prefix, sorted by key."""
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
        """Writes a value, like `rumormill.Store.put`. A cancelled write may still take effect."""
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
        """Applies all of these changes or none, like `rumormill.Store.batch`."""
        return await run(_calls.batch(self._ask, put, delete, expect, ttl, copies))

    async def put_many(self, values: Mapping[str, Any], *, ttl: float | None = None, copies: int | None = None) -> bool:
        """Writes any number of keys, like `rumormill.Store.put_many`. A cancelled call may have written some."""
        return await run(_bulk.put_many(self._ask, values, ttl, copies))

    async def delete_many(self, keys: Iterable[str], *, copies: int | None = None) -> int:
        """Deletes any number of keys. Returns how many of them existed."""
        return await run(_bulk.delete_many(self._ask, keys, copies))

    async def delete_prefix(self, prefix: str, *, all: bool = False, copies: int | None = None) -> int:
        """Deletes the keys with this prefix, and returns how many there were. An empty prefix requires `all=True`."""
        return await run(_bulk.delete_prefix(self._ask, prefix, all, copies))


class Held(HeldFacts):
    """A lock that this process holds. A background thread renews it."""

    def __init__(self, grant: Grant) -> None:
        super().__init__(grant)
        #: The fenced store for this lock. Its requests raise `LockLost` once the lock is lost.
        self.store = Store(grant.ask)

    async def wait(self, seconds: float | None = None) -> bool:
        """Sleeps for the given time, or until the lock is lost. Returns `lost`."""
        return await run(self._grant.wait(seconds))

    async def give_up_lost_writes(self) -> None:
        """Abandons lost writes, so `store` works again after `WritesLost`. Keeps any write that a member has."""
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
    """Yields each key under a prefix, and then each change to their values."""

    _feed: KeyFeed

    async def values(self) -> dict[str, Any]:
        """The current value of each key, like `rumormill.Watch.values`. Waits only while the stream is disconnected."""
        return await run(self._feed.values())


class Subscription(_Stream[Item]):
    """Yields each message that is published to its topics after it starts, once."""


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
    """The client that `connect` returns. It can be shared between tasks, even across event loops."""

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
        """Watches the keys with this prefix. `await` or `async with` returns the watch once it has all of them."""
        return _Opening(Watch(KeyFeed(self._peer, prefix, self._retry_for, keeps_last_values=False)))

    async def members(self, tags: Mapping[str, str] | None = None) -> list[Member]:
        """Returns the current members that have all of these tags."""
        return await run(_calls.members(self._ask_plainly, tags))

    async def publish(self, topic: str, payload: _publishing.Payload, *, unordered: bool = False) -> str:
        """Publishes a string or bytes to a topic, like `rumormill.Client.publish`."""
        return await run(_publishing.publish(self._ask_plainly, topic, payload, unordered))

    async def publish_many(
        self, topic: str, payloads: Iterable[_publishing.Payload], *, unordered: bool = False
    ) -> list[str]:
        """Publishes any number of strings or bytes in order, like `rumormill.Client.publish_many`."""
        return await run(_publishing.publish_many(self._ask_plainly, topic, payloads, unordered))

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
        """Subscribes like `rumormill.Client.subscribe`, starting when `await` or `async with` returns the stream."""
        feed = MessageFeed(self._hubs.get().hub_for, Topics.of(topic, prefix), gaps, self._retry_for)
        return _Opening(Subscription(feed))

    @contextlib.asynccontextmanager
    async def register(self, key: str, value: Any, *, ttl: float = 10) -> AsyncIterator[None]:
        """Keeps a key alive while the block runs, like `rumormill.Client.register`."""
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
        """Holds a lock while the block runs, like `rumormill.Client.lock`.

        A cancelled task waits up to 4 s for the peer to confirm that it has left the queue or released the lock. If the
        peer does not confirm, the lock expires after its ttl. So does a lock that is granted behind a proxy such as
        nginx just as the wait is cancelled.

        A task that is cancelled during the release itself does not wait, and a thread completes the release. This is
        always the case in an anyio cancel scope. Calling `lock(name, wait=0)` right afterwards may then raise
        `LockTaken`.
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
    """Returns a client. Takes the same arguments as `rumormill.connect`, needs no running loop, and is not awaited."""
    return Client(Peer(address, token), retry_for)
