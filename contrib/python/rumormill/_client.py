"""The client, which has all calls."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from typing import Any, Literal, overload

from . import _bulk, _calls, _fence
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
    """A client of the peer that serves HTTP at `address`, as HOST:PORT. Threads may share it.

    It is one session of the store: it sees nothing older than before, and a write replaces only the values that it has
    seen. A program that stays at one peer and merges no siblings should use `connect` instead.

    A session may count as having seen more than it has read, and its writes then replace those values too. After its
    first request, `put_many` or `delete_many`, it counts as having seen all that its peer has. After reading a value,
    it also counts as having seen the earlier writes of the peer that wrote it.

    It has not seen what a forked child or `Held.store` writes, nor its own last write of a key if an exception
    interrupted that or a signal handler made it. Its own requests inside the block of a lock keep their metadata.

    Unlike with `connect`, `values` of a closed watch logs a warning and returns the last values.

    `token` is the content of the peer's --http-token-file. A request that has changed nothing is repeated for up to
    `retry_for` seconds, which outlasts a restart of the peer. A client can be pickled, as for `multiprocessing`, and
    the copy opens its own connections.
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
        """Follows the keys with this prefix. Returns once `Watch.values` has them all."""
        return Watch(self._peer, prefix, self._retry_for, self._KEEPS_LAST_VALUES)

    def members(self, tags: Mapping[str, str] | None = None) -> list[Member]:
        """The present peers that have all these tags."""
        return run(_calls.members(self._ask_plainly, tags))

    def publish(self, topic: str, payload: str) -> str:
        """Sends a text to the subscribers of a topic at all peers. Returns the id of the message."""
        return run(_calls.publish(self._ask_plainly, topic, payload))

    def publish_many(self, topic: str, payloads: Iterable[str]) -> list[str]:
        """Publishes any number of texts in their order, and returns their ids.

        After an error, its `done` first payloads are published. Messages of other publishers may come in between.
        """
        return run(_bulk.publish_many(self._ask_plainly, topic, payloads))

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
        """Follows the messages that are published once this has returned, with one of these topics or prefixes.

        `subscribe(None)` follows all messages, also those without a topic, whose `topic` is "".

        With `gaps`, it also yields a `Gap` as soon as messages may have been missed. While the peer is down it only
        waits, and the gap comes when the peer is back. Behind a load balancer, a further subscription may move this one
        to another peer, which is a gap too.
        """
        return Subscription(MessageFeed(self._hubs.get().hub_for, Topics.of(topic, prefix), gaps, self._retry_for))

    @contextlib.contextmanager
    def register(self, key: str, value: Any, *, ttl: float = 10) -> Iterator[None]:
        """Keeps a key for as long as the block runs. If this process dies or hangs, the key ends after `ttl`.

        A thread writes it again and again, so it returns after an outage of the peer. Use a key of this process alone.
        A peer that was frozen or cut off has missed those writes, so its watchers may see the key vanish and return.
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
        """Holds a lock for as long as the block runs. If this process dies or hangs, the lock ends after `ttl`.

        Waits in line for `wait`, and by default for ever, also while the peer or the seeds are down. The end of the
        block raises `LockLost` if the lock was lost before.

        Inside the block, the lock fences this client's reads and writes, as it does those of `Held.store`. That covers
        tasks that are created there, but no other thread. The release first waits up to 2 s for fenced writes that are
        under way. A write that takes longer may be `Uncertain`.

        If the peer has stopped, the release fails without an error. The lock then stays taken until its `ttl` ends, and
        the next holder's `last_holder` is "lost". So it is after an exception such as Ctrl-C at the very moment of
        entering or leaving the block.

        The waiters of one client get the lock in the order of their calls. Only the first of them stands in the
        network's line, so clients take turns, however many waiters each has.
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
    """Returns a client without a session: a write replaces all values that the peer has, and requests run side by side.

    The arguments are those of `Client`. The first request opens the first connection.
    """
    return _Sessionless(address, token=token, retry_for=retry_for)
