"""The client, which has all calls."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from typing import Any, Literal, overload

from . import _calls, _fence, _publishing
from ._connection import Limit
from ._data import Gap, Member, Message
from ._errors import Error
from ._held import Held
from ._hub import Hubs
from ._lock import take
from ._peer import Peer, Query, retry
from ._process import PerProcess
from ._registration import Registration
from ._steps import Steps, run
from ._store import Store
from ._subscription import MessageFeed, Subscription
from ._topics import Topics
from ._turns import Turns
from ._watch import Watch


class Client(Store):
    """A client for the peer that serves HTTP at `address` (HOST:PORT). It can be shared between threads.

    A `Client` is one store session: its reads never go back in time, and its writes replace only the values that it has
    seen. If your program stays with one peer and does not merge siblings, use `connect` instead.

    A session may be treated as having seen more than it has read, and its writes then replace those values too. After
    its first request, and after `put_many` or `delete_many`, it is treated as having seen everything its peer has.
    After it reads a value, it is also treated as having seen the earlier writes of the peer that wrote that value.

    A session has not seen what a forked child or `Held.store` writes. Nor has it seen its own last write to a key, if
    an exception interrupted that write or a signal handler made it. Its own requests inside a `lock` block keep their
    metadata.

    Unlike with `connect`, reading `values` on a closed watch logs a warning and returns the last values.

    `token` is the contents of the peer's --http-token-file. A request that has changed nothing is retried for up to
    `retry_for` seconds, which is long enough for the peer to restart. A client can be pickled, for example for
    `multiprocessing`, and the copy opens its own connections.
    """

    # Released programs may read the values of a closed watch.
    _KEEPS_LAST_VALUES = True

    def __init__(self, address: str, *, token: str | None = None, retry_for: float = 10) -> None:
        self._peer, self._retry_for, self._turns = Peer(address, token), retry_for, Turns()
        self._ask_plainly = _calls.plainly(self._peer, retry_for)
        self._hubs = PerProcess(partial(Hubs, self._peer))

    def _ask(self, method: str, path: str, query: Query, body: Mapping[str, Any]) -> Steps[Any]:
        return _fence.ask(self._peer, self._ask_unfenced, self._send, method, path, query, body)

    def _ask_unfenced(self, method: str, path: str, query: Query, body: Mapping[str, Any]) -> Steps[Any]:
        return retry(lambda: self._send(method, path, query, body), self._retry_for)

    def _send(self, method: str, path: str, query: Query, body: Any, _: Limit | None = None) -> Steps[Any]:
        """Sends a request once. Its limit is that of its turn, which includes the wait for other threads."""
        # Each request needs the metadata of the last answer. Between two attempts, other threads have their turn.
        return self._turns.run(partial(self._ask_in_turn, method, path, query, body or {}))

    def _ask_in_turn(self, method: str, path: str, query: Query, body: Mapping[str, Any], limit: Limit) -> Steps[Any]:
        if method == "GET":
            # Some balancers refuse a GET with a body.
            query, content = {**query, "causal-metadata": json.dumps(self.metadata, separators=(",", ":"))}, None
        else:
            content = {**body, "causal-metadata": self.metadata}
        try:
            answer = yield from self._peer.ask(method, path, query, content, limit)
        except Error as error:
            # The metadata of other errors may cover values that the caller has not seen.
            if error.status in (404, 504):
                self.metadata = error.body.get("causal-metadata", self.metadata)
            raise
        self.metadata = answer["causal-metadata"]
        return answer

    def close(self) -> None:
        """Closes the idle connections. A later request opens a new one."""
        self._peer.close()

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def watch(self, prefix: str) -> Watch:
        """Watches the keys with this prefix. Returns once `Watch.values` contains all of them."""
        return Watch(self._peer, prefix, self._retry_for, self._KEEPS_LAST_VALUES)

    def members(self, tags: Mapping[str, str] | None = None) -> list[Member]:
        """Returns the current members that have all of these tags."""
        return run(_calls.members(self._ask_plainly, tags))

    def publish(self, topic: str, payload: _publishing.Payload, *, unordered: bool = False) -> str:
        """Publishes a string or bytes to a topic's subscribers on all peers. Returns the message's id.

        An `unordered` message does not wait for earlier writes or messages, so it may overtake them.
        """
        return run(_publishing.publish(self._ask_plainly, topic, payload, unordered))

    def publish_many(
        self, topic: str, payloads: Iterable[_publishing.Payload], *, unordered: bool = False
    ) -> list[str]:
        """Publishes any number of strings or bytes in order, and returns their ids.

        If this raises an error, the first `error.done` payloads have been published. Messages from other publishers may
        be interleaved.
        """
        return run(_publishing.publish_many(self._ask_plainly, topic, payloads, unordered))

    @overload
    def subscribe(
        self, topic: str | Iterable[str] | None = (), *, prefix: str | Iterable[str] = (), gaps: Literal[False] = False
    ) -> Subscription[Message]: ...

    @overload
    def subscribe(
        self, topic: str | Iterable[str] | None = (), *, prefix: str | Iterable[str] = (), gaps: bool
    ) -> Subscription[Message | Gap]: ...

    def subscribe(
        self, topic: str | Iterable[str] | None = (), *, prefix: str | Iterable[str] = (), gaps: bool = False
    ) -> Subscription[Any]:
        """Subscribes to these topics or prefixes. Yields the messages that are published after this call returns.

        `subscribe(None)` yields all messages, including those without a topic, whose `topic` is "".

        With `gaps`, the subscription also yields a `Gap` as soon as messages may have been missed. While the peer is
        down it just waits, and yields the gap when the peer is back. Behind a load balancer, opening another
        subscription may move this one to a different peer, which also counts as a gap.
        """
        return Subscription(MessageFeed(self._hubs.get().hub_for, Topics.of(topic, prefix), gaps, self._retry_for))

    @contextlib.contextmanager
    def register(self, key: str, value: Any, *, ttl: float = 10) -> Iterator[None]:
        """Keeps a key alive while the block runs. If this process dies or hangs, the key expires after `ttl`.

        A background thread keeps rewriting the key, so it reappears after a peer outage. Use a key that is unique to
        this process. A peer that was frozen or cut off misses those writes, so its watchers may see the key disappear
        and come back.
        """
        registration = Registration(self._peer, key, value, ttl)
        run(registration.begin(self._retry_for))
        try:
            registration.start_renewals()
            yield
        finally:
            # No call comes first, because a signal's exception could end it. The renewals would then go on for ever.
            registration.is_over = True
            run(registration.end())

    @contextlib.contextmanager
    def lock(self, name: str, *, ttl: float = 10, wait: float | None = None) -> Iterator[Held]:
        """Holds a lock while the block runs. If this process dies or hangs, the lock expires after `ttl`.

        Waits in the queue for up to `wait` seconds, or forever by default, even while the peer or the seeds are down.
        Leaving the block raises `LockLost` if the lock was lost in the meantime.

        Inside the block, the lock fences this client's reads and writes, like those of `Held.store`. This includes
        tasks created in the block, but not other threads. The release first waits up to 2 s for fenced writes that are
        in flight. A write that takes longer may raise `Uncertain`.

        If the peer has stopped, the release fails silently. The lock then stays held until its `ttl` expires, and the
        next holder's `last_holder` is "lost". The same happens if an exception such as Ctrl-C occurs at the exact
        moment of entering or leaving the block.

        Waiters that share a client get the lock in the order of their calls. Only the first of them is in the network's
        queue, so clients take turns, no matter how many waiters each has.
        """
        grant = run(take(self._peer, name, ttl, wait))
        try:
            grant.start_renewals()
            with _fence.fenced_block(self._peer, grant):
                yield Held(grant)
        finally:
            # As in `register`, no call comes first. A signal's exception may have skipped the end of `Grant.block`, and
            # the grant would then fence this thread for ever.
            grant.is_over = grant.has_left_block = True
            run(grant.release())


class _Sessionless(Client):
    _KEEPS_LAST_VALUES = False

    def _ask(self, method: str, path: str, query: Query, body: Mapping[str, Any]) -> Steps[Any]:
        return _fence.ask(self._peer, self._ask_plainly, self._peer.ask, method, path, query, body)

    @property
    def metadata(self) -> Any:
        return None

    @metadata.setter
    def metadata(self, metadata: Any) -> None:
        if metadata is not None:
            raise ValueError("a client from connect() sends no metadata; use rumormill.Client(address) for a session")


def connect(address: str, *, token: str | None = None, retry_for: float = 10) -> Client:
    """Returns a client without a session: a write replaces all values that the peer has, and requests run in parallel.

    Takes the same arguments as `Client`. No connection is opened until the first request.
    """
    return _Sessionless(address, token=token, retry_for=retry_for)
