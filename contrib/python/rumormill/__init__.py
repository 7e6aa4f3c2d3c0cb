"""A client of a rumormill peer: the store, locks, registrations, members and messages.

docs/python.md is the manual. Times are in seconds, and values are anything that `json` can write, except None.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import logging
import os
import socket
import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Generic, TypeVar
from urllib.parse import quote, urlencode

__all__ = [
    "Change",
    "Client",
    "Conflict",
    "Entry",
    "Error",
    "Held",
    "LockLost",
    "LockTaken",
    "Member",
    "Message",
    "Refused",
    "Store",
    "Subscription",
    "Unavailable",
    "Uncertain",
    "Watch",
]

_log = logging.getLogger(__name__)

# Time for an answer. It exceeds the time for which a peer waits for missing writes.
_TIMEOUT = 15.0
# Time for the answer to a release, or to the delete of a registration. Both end with their ttl anyway.
_FAREWELL = 2.0
# Age at which an idle connection is dropped. The peer closes it after a minute, perhaps while a request is on its way.
_IDLE = 30.0
# First and longest pause between two attempts.
_PAUSES = (0.05, 1.0)
# Share of a lock's ttl on which its holder relies, because the peer's clock may be 5 % faster.
_SAFE_SHARE = 0.95
# Time for which a holder's request is repeated. A silent last holder is removed after about 15 s.
_HOLDER_RETRY = 30.0
# Longest wait for a lock in one request, and the time by which its answer may be late.
_LONGEST_WAIT = 30 * 24 * 3600.0
_LATE_GRANT = 60.0
# Number of messages whose ids a subscription keeps. A restarted peer may send its messages again.
_KEPT_IDS = 200_000

_Query = Mapping[str, Any]
_Item = TypeVar("_Item")


# Errors.


class Error(Exception):
    """A request has failed. `status` and `body` are those of the answer, if there was one."""

    may_have_taken_effect = False

    def __init__(self, text: str, status: int | None = None, body: Mapping[str, Any] | None = None) -> None:
        super().__init__(text)
        self.status = status
        self.body = body or {}


class Unavailable(Error):
    """The peer could not be reached, or could not serve the request in time. Nothing has changed."""


class Uncertain(Error):
    """A write or message was sent and not confirmed. It may have taken effect, so it was not repeated."""

    may_have_taken_effect = True


class Refused(Error):
    """The peer has refused the request. Nothing has changed, and a repetition would get the same answer."""


class Conflict(Refused):
    """The key has only values that this client has not read, or too many siblings. Read it first."""


class LockTaken(Refused):
    """Another program has held the lock for the whole wait. `body["holder"]` is its peer."""


class LockLost(Refused):
    """The lock is no longer held, so another program may have it."""


# Data.


@dataclass(frozen=True)
class Entry:
    """A key with its value. After concurrent writes `siblings` has all values, and `value` is the latest."""

    key: str
    value: Any
    siblings: list[Any]


@dataclass(frozen=True)
class Change(Entry):
    """The new values of a key. `value` is None if the key was deleted."""


@dataclass(frozen=True)
class Member:
    """A peer of the network. `status` is "alive" or "suspect"."""

    address: str
    status: str
    tags: dict[str, str]


@dataclass(frozen=True)
class Message:
    """A published text.

    With `incomplete`, earlier writes or messages of its origin have not arrived. With `after_gap`, messages before it
    may have been missed. Bytes of a payload that are not UTF-8 are replaced.
    """

    id: str
    payload: str
    origin: str
    incomplete: bool
    after_gap: bool


# Requests.


def _now() -> float:
    """A clock that goes on while the machine sleeps, where the system has one."""
    return time.clock_gettime(time.CLOCK_BOOTTIME) if hasattr(time, "CLOCK_BOOTTIME") else time.monotonic()


def _duration(seconds: float) -> str:
    if not isinstance(seconds, int | float):
        raise TypeError(f"{seconds!r} is no time; give a number of seconds")
    return f"{round(1000 * seconds)}ms"


def _ttl(seconds: float) -> str:
    text = _duration(seconds)
    if seconds < 0.001:
        raise ValueError(f"the ttl {seconds} is too short; give a number of seconds above 0")
    return text


def _pauses() -> Iterator[float]:
    pause, longest = _PAUSES
    while True:
        yield pause
        pause = min(2 * pause, longest)


def _key_path(key: str) -> str:
    if not key:
        raise ValueError("a key cannot be empty")
    # The plain path /kvs/sync is the whole store.
    return "/kvs/" + ("%73ync" if key == "sync" else quote(key, safe=""))


def _is_open(connection: http.client.HTTPConnection) -> bool:
    """Whether an idle connection still leads to the peer. A write over a closed one would be uncertain."""
    if connection.sock is None:
        return False
    connection.sock.setblocking(False)
    try:
        connection.sock.recv(1, socket.MSG_PEEK)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False


def _error_of(answer: http.client.HTTPResponse, body: Mapping[str, Any], is_write: bool) -> Error:
    status = answer.status
    text = ": ".join(str(body[part]) for part in ("error", "reason") if part in body) or f"the answer is {status}"
    if text.startswith("no such path") or text.endswith("ask a peer"):
        text = "this address is that of a seed or of another program; use the --http of a peer"
    kind: type[Error] = Refused
    if status == 503 and answer.getheader("Retry-After"):
        kind = Unavailable
    elif status >= 500 and status not in (501, 507):
        kind = Uncertain if is_write else Unavailable
    elif status == 412:
        kind = LockLost
    elif status == 409 and "holder" in body:
        kind = LockTaken
    elif status == 409 and "causal-metadata" in body:
        kind = Conflict
    return kind(text, status, body)


class _Peer:
    """The connections to one peer. Any thread may use them."""

    def __init__(self, address: str, token: str | None) -> None:
        self.address = address.removeprefix("http://").rstrip("/")
        if "/" in self.address or not self.address.rpartition(":")[2].isdigit():
            raise ValueError(f"{address!r} is no HOST:PORT; write the value of the peer's --http")
        self._headers = {"Accept": "application/json, text/event-stream", "Content-Type": "application/json"}
        if token is not None:
            self._headers["Authorization"] = f"Bearer {token.strip()}"
        # Each with the process that has opened it, and the time of its last answer.
        self._idle: list[tuple[http.client.HTTPConnection, int, float]] = []

    def close(self) -> None:
        idle, self._idle = self._idle, []
        for connection, _, _ in idle:
            connection.close()

    def _connect(self, timeout: float) -> http.client.HTTPConnection:
        with contextlib.suppress(IndexError):
            while True:
                connection, process, used = self._idle.pop()
                if process == os.getpid() and _now() - used < _IDLE and _is_open(connection):
                    return connection
                connection.close()
        connection = http.client.HTTPConnection(self.address, timeout=min(timeout, _TIMEOUT))
        try:
            connection.connect()
        except OSError as error:
            raise Unavailable(f"no peer at {self.address}: {error}; does one run there with --http?") from error
        # A wait for a lock may be silent for days, and has to notice a machine that has vanished.
        connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option, value in (("TCP_KEEPIDLE", 10), ("TCP_KEEPINTVL", 5), ("TCP_KEEPCNT", 3)):
            if hasattr(socket, option):
                connection.sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)
        return connection

    @contextlib.contextmanager
    def _exchange(
        self, method: str, path: str, query: _Query, body: Any, headers: Mapping[str, str], timeout: float
    ) -> Iterator[tuple[http.client.HTTPConnection, http.client.HTTPResponse]]:
        """Sends a request once, and gives its successful answer. Any failure closes the connection."""
        given = {name: json.dumps(value) if isinstance(value, bool) else value for name, value in query.items()}
        target = f"{path}?{urlencode({name: value for name, value in given.items() if value is not None}, True)}"
        content = None if body is None else json.dumps(body, allow_nan=False, ensure_ascii=False).encode()
        connection, is_write = self._connect(timeout), method != "GET"
        try:
            connection.sock.settimeout(timeout)
            connection.request(method, target.rstrip("?"), content, {**self._headers, **headers})
            answer = connection.getresponse()
            if answer.status >= 300:
                is_json = answer.getheader("Content-Type") == "application/json"
                raise _error_of(answer, json.load(answer) if is_json else {}, is_write)
            yield connection, answer
        except BaseException as error:
            connection.close()
            if not isinstance(error, OSError | http.client.HTTPException | json.JSONDecodeError):
                raise
            text = f"{self.address} has not answered: {error}; check that a peer runs with this address as its --http"
            raise (Uncertain if is_write else Unavailable)(text) from error

    def ask(
        self, method: str, path: str, query: _Query, body: Any = None, *, retry_for: float, timeout: float = _TIMEOUT
    ) -> Any:
        """Returns the JSON of an answer. Repeats the request only while it has certainly changed nothing."""
        end, pauses = _now() + retry_for, _pauses()
        while True:
            try:
                with self._exchange(method, path, query, body, {}, timeout) as (connection, answer):
                    data = json.load(answer)
                self._idle.append((connection, os.getpid(), _now()))
                return data
            except Unavailable:
                pause = next(pauses)
                if _now() + pause > end:
                    raise
                time.sleep(pause)

    def events(
        self, path: str, query: _Query, last_id: str | None, opened: Callable[[socket.socket], None]
    ) -> Iterator[dict[str, str]]:
        """Yields the fields of each server-sent event, until the stream breaks."""
        headers = {} if last_id is None else {"Last-Event-ID": last_id}
        with self._exchange("GET", path, query, None, headers, _TIMEOUT) as (connection, answer):
            with contextlib.closing(connection), answer:
                if connection.sock is not None:
                    opened(connection.sock)
                fields: dict[str, str] = {}
                while (line := answer.readline()).endswith(b"\n"):
                    name, _, value = line.decode().rstrip("\r\n").partition(":")
                    if name:
                        fields[name] = value.removeprefix(" ")
                    elif fields and not value:
                        yield fields
                        fields = {}
        raise Unavailable(f"{self.address} has ended the stream")


# The store.


class Store:
    """The keys of the network. A write replaces the values that this object has seen, and a first request sees all.

    Its requests run one at a time, because each needs the metadata of the last answer.
    """

    def __init__(self, peer: _Peer, retry_for: float) -> None:
        self._peer, self._retry_for = peer, retry_for
        self._turn = threading.Lock()
        #: The writes that this object has seen. Another client that is given them sees nothing older.
        self.metadata: Any = None

    def _ask(self, method: str, path: str, query: _Query, body: Mapping[str, Any]) -> Any:
        with self._turn:
            if method == "GET":
                # Some balancers refuse a GET with a body.
                query, content = {**query, "causal-metadata": json.dumps(self.metadata, separators=(",", ":"))}, None
            else:
                content = {**body, "causal-metadata": self.metadata}
            try:
                answer = self._peer.ask(method, path, query, content, retry_for=self._retry_for)
            except Error as error:
                # The metadata of other errors may cover values that the caller has not seen.
                if error.status in (404, 504):
                    self.metadata = error.body.get("causal-metadata", self.metadata)
                raise
            self.metadata = answer["causal-metadata"]
            return answer

    def _ask_key(self, method: str, key: str, query: _Query) -> Any:
        """None if the key is absent."""
        try:
            return self._ask(method, _key_path(key), query, {})
        except Refused as error:
            if error.status == 404 and "causal-metadata" in error.body:
                return None
            raise

    def get(self, key: str, default: Any = None) -> Any:
        """The value of a key, which is the latest one if it has siblings."""
        entry = self.read(key)
        return default if entry is None else entry.value

    def read(self, key: str) -> Entry | None:
        """A key with all its values. The next `put` replaces them all."""
        found = self._ask_key("GET", key, {})
        return None if found is None else Entry(key, found["value"], found.get("siblings", []))

    def items(self, prefix: str = "") -> dict[str, Any]:
        """The value of each key with this prefix, in the order of the keys."""
        values: dict[str, Any] = self._ask("GET", "/kvs", {"prefix": prefix, "values": True}, {})["values"]
        return values

    def put(self, key: str, value: Any, *, ttl: float | None = None, copies: int = 1) -> bool:
        """Writes a value, which is deleted after `ttl`. Waits until `copies` peers have it on disk, for up to 5 s.

        Returns False if the value was written, but the key also keeps values that this object has not seen.
        """
        if value is None:
            raise ValueError("None is no value; use delete to remove a key")
        body = {"value": value} if ttl is None else {"value": value, "ttl": _ttl(ttl)}
        return "siblings" not in self._ask("PUT", _key_path(key), {"copies": copies}, body)

    def delete(self, key: str, *, copies: int = 1) -> bool:
        """Deletes the values of a key that this object has read or written. Returns False if the key is absent."""
        return self._ask_key("DELETE", key, {"copies": copies}) is not None


class _FencedStore(Store):
    """The store of a lock's holder. It sends no metadata, because its peer has all that earlier holders wrote."""

    def __init__(self, peer: _Peer, held: Held) -> None:
        super().__init__(peer, _HOLDER_RETRY)
        self._held = held

    def _ask(self, method: str, path: str, query: _Query, body: Mapping[str, Any]) -> Any:
        end, pauses, held = _now() + self._retry_for, _pauses(), self._held
        query = {**query, "claim": held.name, "token": held.token}
        while not held.lost:
            try:
                timeout = min(held._ttl, _TIMEOUT) if method == "GET" else _TIMEOUT
                return self._peer.ask(method, path, query, body or None, retry_for=0, timeout=timeout)
            except LockLost:
                held._lose()
            except Unavailable as error:
                if _now() > end:
                    raise
                _log.info("the store of the lock %r waits: %s", held.name, error)
                held.wait(next(pauses))
        raise held._error()


# Locks.


class Held:
    """A lock that this process holds. A thread renews it."""

    def __init__(self, peer: _Peer, name: str, grant: Mapping[str, Any], ttl: float) -> None:
        self.name = name
        #: Greater than the token of each earlier holder. Another system can use it to refuse those.
        self.token: int = grant["token"]
        #: "released"; "lost" if the last holder may have left its work half done; None if none is known.
        self.last_holder: str | None = grant.get("last_holder")
        #: Whether the peer may lack writes of the last holders. `store` waits for them.
        self.incomplete: bool = grant.get("incomplete", False)
        #: The store for the holder. Its requests raise `LockLost` once the lock is lost.
        self.store: Store = _FencedStore(peer, self)
        self._peer, self._ttl, self._path = peer, ttl, "/claims/" + quote(name, safe="")
        self._valid_until = 0.0
        self._ended = threading.Event()

    @property
    def lost(self) -> bool:
        """Whether another program may hold the lock now. It reads the clock, so it is right after a pause too."""
        if _now() >= self._valid_until:
            self._lose()
        return self._ended.is_set()

    def wait(self, seconds: float | None = None) -> bool:
        """Sleeps for this time, or until the lock is lost. Returns `lost`."""
        end = float("inf") if seconds is None else _now() + seconds
        while not self.lost and _now() < end:
            self._ended.wait(min(end, self._valid_until, _now() + _PAUSES[1]) - _now())
        return self.lost

    def _lose(self) -> None:
        self._ended.set()

    def _error(self) -> LockLost:
        return LockLost(f"the lock {self.name!r} is lost")

    def _renew(self, timeout: float) -> None:
        sent, query = _now(), {"ttl": _ttl(self._ttl), "token": self.token}
        self._peer.ask("PUT", self._path, query, retry_for=0, timeout=timeout)
        self._valid_until = sent + _SAFE_SHARE * self._ttl

    def _keep(self) -> None:
        pause = self._ttl / 3
        while not self.wait(pause):
            try:
                self._renew(max(self._valid_until - _now(), _PAUSES[0]))
                pause = self._ttl / 3
            except Refused:
                self._lose()
            except Error as error:
                _log.info("the lock %r is not renewed yet: %s", self.name, error)
                pause = min(self._ttl / 10, _PAUSES[1])

    def _release(self, **outcome: bool) -> None:
        try:
            query = {"token": self.token, **outcome}
            self._peer.ask("DELETE", self._path, query, retry_for=0, timeout=_FAREWELL)
        except Error as error:
            _log.info("the lock %r ends with its ttl: %s", self.name, error)


# Streams.


class _Stream(Generic[_Item]):
    """An iterator over a stream of the peer, which connects again for as long as it takes."""

    def __init__(self, peer: _Peer, path: str, query: _Query) -> None:
        self._peer, self._path, self._query = peer, path, query
        self._last_id: str | None = None
        self._events: Iterator[dict[str, str]] | None = None
        self._socket: socket.socket | None = None
        self._closed = threading.Event()

    def close(self) -> None:
        """Ends the iteration. Any thread may call this."""
        self._closed.set()
        if self._socket is not None:
            with contextlib.suppress(OSError):
                self._socket.shutdown(socket.SHUT_RDWR)

    def __exit__(self, *_: object) -> None:
        self.close()

    def __iter__(self) -> Iterator[_Item]:
        return self

    def __next__(self) -> _Item:
        raise NotImplementedError

    def _opened(self, opened: socket.socket) -> None:
        self._socket = opened
        if self._closed.is_set():
            self.close()

    def _next_event(self, retry_for: float = float("inf")) -> tuple[str, Any]:
        """The kind and data of the next event. The data is None if the event has only an id."""
        end, pauses = _now() + retry_for, _pauses()
        while not self._closed.is_set():
            self._events = self._events or self._peer.events(self._path, self._query, self._last_id, self._opened)
            try:
                event = next(self._events)
            except Error as error:
                self._events = None
                if isinstance(error, Refused) or _now() > end:
                    raise
                name = self._query.get("prefix", self._query.get("topic"))
                _log.info("the stream of %r has broken, and connects again: %s", name, error)
                self._closed.wait(next(pauses))
                continue
            self._last_id = event.get("id", self._last_id)
            return event.get("event", ""), json.loads(event.get("data", "null"))
        self._events = None
        raise StopIteration


class Watch(_Stream[Change]):
    """Yields each key of a prefix, and then each change of their values."""

    def __init__(self, peer: _Peer, prefix: str, retry_for: float) -> None:
        super().__init__(peer, "/kvs", {"watch": True, "initial": True, "changed": True, "prefix": prefix})
        #: The value of each key. It is whole from the start. A change puts a new dict here, for other threads to read.
        self.values: dict[str, Any] = {}
        self._known: dict[str, Change] = {}
        self._pending: OrderedDict[str, Change] = OrderedDict()
        self._list(retry_for)

    def __enter__(self) -> Watch:
        return self

    def __next__(self) -> Change:
        while not self._pending or self._closed.is_set():
            kind, data = self._next_event()
            if kind == "missed":
                self._list(float("inf"))
            elif not kind and data is not None:
                self._apply([Change(data["key"], data["value"], data.get("siblings", []))])
        return self._pending.popitem(last=False)[1]

    def _list(self, retry_for: float) -> None:
        """Reads all keys over a new stream. Only their differences from the known ones are changes."""
        self._events, self._last_id = None, None
        listed: dict[str, Change] = {}
        while (event := self._next_event(retry_for))[0] != "synced":
            kind, data = event
            if kind == "missed":
                # The stream has broken, and begins again with the first key.
                listed.clear()
            elif not kind and data is not None:
                listed[data["key"]] = Change(data["key"], data["value"], data.get("siblings", []))
        self._apply([*listed.values(), *(Change(key, None, []) for key in self._known if key not in listed)])

    def _apply(self, changes: list[Change]) -> None:
        values = dict(self.values)
        for change in changes:
            before = self._known.pop(change.key, Change(change.key, None, []))
            values.pop(change.key, None)
            if change.value is not None:
                self._known[change.key], values[change.key] = change, change.value
            # Python takes 1 and True for equal.
            if repr(change) != repr(before):
                self._pending[change.key] = change
        self.values = values


class Subscription(_Stream[Message]):
    """Yields each message of a topic that is published after its start, once."""

    def __init__(self, peer: _Peer, topic: str, retry_for: float) -> None:
        super().__init__(peer, "/gossip", {"watch": True, "repeats": True, "topic": topic})
        self._had: OrderedDict[str, None] = OrderedDict()
        # The first event has the position from which the stream resumes.
        self._next_event(retry_for)

    def __enter__(self) -> Subscription:
        return self

    def __next__(self) -> Message:
        after_gap = False
        while True:
            kind, data = self._next_event()
            after_gap |= kind == "missed"
            if kind or data is None or data["id"] in self._had:
                continue
            self._had[data["id"]] = None
            if len(self._had) > _KEPT_IDS:
                self._had.popitem(last=False)
            return Message(data["id"], data["message"], data["origin"], data.get("incomplete", False), after_gap)


# The client.


class Client(Store):
    """A client of the peer that serves HTTP at `address`, as HOST:PORT. Threads may share it.

    `token` is the content of the peer's --http-token-file. A request that has changed nothing is repeated for up to
    `retry_for` seconds, which outlasts a restart of the peer.
    """

    def __init__(self, address: str, *, token: str | None = None, retry_for: float = 10) -> None:
        super().__init__(_Peer(address, token), retry_for)

    def close(self) -> None:
        """Closes the idle connections. A later request opens a new one."""
        self._peer.close()

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def watch(self, prefix: str) -> Watch:
        """Follows the keys with this prefix. Returns once `Watch.values` has them all."""
        return Watch(self._peer, prefix, self._retry_for)

    def members(self, tags: Mapping[str, str] | None = None) -> list[Member]:
        """The present peers that have all these tags."""
        if isinstance(tags, str):
            raise TypeError(f'{tags!r} is no dict; write the tags as {{"role": "web"}}')
        query = {"former": False, "tag": [f"{name}={value}" for name, value in (tags or {}).items()]}
        members = self._peer.ask("GET", "/members", query, retry_for=self._retry_for)["members"]
        return [Member(member["address"], member["status"], member.get("tags", {})) for member in members]

    def publish(self, topic: str, payload: str) -> str:
        """Sends a text to the subscribers of a topic at all peers. Returns the id of the message."""
        body = {"topic": topic, "payload": payload}
        return str(self._peer.ask("POST", "/gossip", {}, body, retry_for=self._retry_for)["id"])

    def subscribe(self, topic: str) -> Subscription:
        """Follows the messages of a topic that are published once this has returned."""
        return Subscription(self._peer, topic, self._retry_for)

    @contextlib.contextmanager
    def register(self, key: str, value: Any, *, ttl: float = 10) -> Iterator[None]:
        """Keeps a key for as long as the block runs. If this process dies or hangs, the key ends after `ttl`.

        A thread writes it again and again, so it returns after an outage of the peer. Use a key of this process alone.
        """
        path, body, ended = _key_path(key), {"value": value, "ttl": _ttl(ttl)}, threading.Event()

        def keep() -> None:
            pause = ttl / 3
            while not ended.wait(pause):
                try:
                    # Without metadata, a write replaces all values of its key.
                    self._peer.ask("PUT", path, {}, body, retry_for=0)
                    pause = ttl / 3
                except Error as error:
                    _log.info("the registration %r is not renewed yet: %s", key, error)
                    pause = min(ttl / 10, _PAUSES[1])

        self._peer.ask("PUT", path, {}, body, retry_for=self._retry_for)
        keeper = threading.Thread(target=keep, name=f"rumormill registration {key}", daemon=True)
        keeper.start()
        try:
            yield
        finally:
            ended.set()
            keeper.join(_FAREWELL)
            # A renewal that is still under way could follow the delete.
            if not keeper.is_alive():
                with contextlib.suppress(Error):
                    self._peer.ask("DELETE", path, {}, retry_for=0, timeout=_FAREWELL)

    @contextlib.contextmanager
    def lock(self, name: str, *, ttl: float = 10, wait: float | None = None) -> Iterator[Held]:
        """Holds a lock for as long as the block runs. If this process dies or hangs, the lock ends after `ttl`.

        Waits in line for `wait`, and by default for ever, also while the peer or the seeds are down. The end of the
        block raises `LockLost` if the lock was lost before.
        """
        held = self._take(name, ttl, float("inf") if wait is None else _now() + wait)
        threading.Thread(target=held._keep, name=f"rumormill lock {name}", daemon=True).start()
        is_finished = False
        try:
            yield held
            if held.lost:
                raise held._error()
            is_finished = True
        finally:
            held._lose()
            held._release(finished=is_finished)

    def _take(self, name: str, ttl: float, end: float) -> Held:
        pauses, level = _pauses(), logging.WARNING
        while True:
            sent = _now()
            wait = min(max(end - sent, 0), _LONGEST_WAIT)
            path, query = "/claims/" + quote(name, safe=""), {"ttl": _ttl(ttl), "wait": _duration(wait)}
            try:
                grant = self._peer.ask("PUT", path, query, retry_for=0, timeout=wait + _LATE_GRANT)
                held = Held(self._peer, name, grant, ttl)
                held._valid_until = sent + _SAFE_SHARE * ttl
                # After a wait, the time of the grant is unknown. That of a renewal is known.
                if _now() - sent > ttl / 10:
                    held._renew(ttl)
                return held
            except LockTaken:
                if end - sent <= _LONGEST_WAIT:
                    raise
            except (Unavailable, Uncertain, LockLost) as error:
                # A grant that this process does not use ends with its ttl.
                if _now() >= end:
                    text = f"the lock {name!r} was not granted: {error}"
                    raise Unavailable(text, error.status, error.body) from error
                # Without a warning, a wrong address would look like a wait in line.
                _log.log(level, "the lock %r is requested again: %s", name, error)
                level = logging.INFO
                time.sleep(next(pauses))
