"""Requests to one peer over HTTP."""

from __future__ import annotations

import contextlib
import re
import socket
from collections.abc import Callable, Generator, Iterator, Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote, quote_plus, urlencode

from ._answer import Answer, Garbled
from ._body import encode_body
from ._command import CommandLocks
from ._connection import Broken, Connection, Limit, Shortage, Silence, TimedOut
from ._errors import Error, Refused, Unavailable, Uncertain, WritesLost, error_of, log
from ._events import Event, EventParser
from ._pool import Pool
from ._process import PerProcess
from ._steps import Cancelled, Result, Steps, pause, run
from ._waiting import FOR_EVER, backoff, now

# Time for the answer to a release, or to the delete of a registration. Both end with their ttl anyway.
FAREWELL = 2.0
# The refusals after which a connection is used again. Before others, the peer may not have read the whole request,
# and then closes the connection. And after a 503, a new connection lets a balancer choose another peer.
_ORDINARY_REFUSALS = (404, 409, 412, 507)
# Bytes of a body above which it is not sent. No peer accepts that many, and one that gets far more closes the
# connection while the client still sends.
_LONGEST_BODY = 2 << 20
# Seconds between two probes of a peer that works on a long request, and for the answer to one.
_WORK_PROBE = 2.0

Query = Mapping[str, Any]


def duration_text(seconds: float) -> str:
    if not isinstance(seconds, int | float):
        raise TypeError(f"{seconds!r} is no time; give a number of seconds")
    return f"{round(1000 * seconds)}ms"


def ttl_text(seconds: float) -> str:
    text = duration_text(seconds)
    if seconds < 0.001:
        raise ValueError(f"the ttl {seconds} is too short; give a number of seconds above 0")
    return text


def key_path(key: str) -> str:
    if not key:
        raise ValueError("a key cannot be empty")
    # The plain path /kvs/sync is the whole store.
    return "/kvs/" + ("%73ync" if key == "sync" else quote(key, safe=""))


def _target(path: str, query: Query) -> str:
    """A list repeats its parameter, and None leaves it out."""
    pairs = []
    for name, value in query.items():
        if isinstance(value, int):
            # This also gives "true" and "false".
            pairs.append(f"{name}={value}".lower())
        elif isinstance(value, str):
            pairs.append(f"{name}={quote_plus(value)}")
        elif value is not None and (pair := urlencode({name: value}, doseq=True)):
            pairs.append(pair)
    return f"{path}?{'&'.join(pairs)}" if pairs else path


def retry(attempt: Callable[[], Steps[Result]], retry_for: float) -> Steps[Result]:
    """Repeats an attempt only while it has certainly changed nothing."""
    end, pauses = now() + retry_for, None
    while True:
        try:
            return (yield from attempt())
        except Unavailable as error:
            end += error._queued
            pauses = pauses or backoff()
            seconds = next(pauses)
            if isinstance(error, WritesLost) or now() + seconds > end:
                raise
        yield from pause(seconds)


def _read(connection: Connection, answer: Answer) -> Steps[None]:
    while not answer.is_complete:
        answer.add((yield from connection.receive()))


def _lines(connection: Connection, answer: Answer) -> Iterator[str]:
    """Yields the whole lines that have arrived, as one text. The time that the caller takes is no silence."""
    searched = 0
    while True:
        if (end := answer.body.rfind(b"\n", searched)) >= 0:
            lines = answer.body[:end].decode()
            del answer.body[: end + 1]
            yield lines
        if answer.is_complete:
            return
        searched = len(answer.body)
        connection.limit.note_progress()
        answer.add(run(connection.receive()))


@dataclass
class Undo:
    """What a cancelled task does about its request."""

    #: Gets the JSON of the answer, if the request succeeds all the same.
    revert: Callable[[Any], Steps[None]]
    #: The time at which the task ends its side of the connection, which makes the peer end a wait in line. A proxy
    #: such as nginx then drops the answer.
    hang_up_at: float = FOR_EVER

    def run(self, connection: Connection, answer: Answer) -> Steps[None]:
        whole = Limit(FAREWELL)
        with contextlib.suppress(Broken):
            # Even a wait of no time would cost a busy loop two of its rounds.
            if (patience := self.hang_up_at - now()) > 0:
                with contextlib.suppress(TimedOut):
                    connection.limit = Limit(min(patience, FAREWELL))
                    yield from _read(connection, answer)

            if not answer.is_complete:
                connection.hang_up(socket.SHUT_WR)
                connection.limit = whole
                yield from _read(connection, answer)
            connection.close()
            if answer.status < 300:
                yield from self.revert(answer.json())


class _WhileWorking(Limit):
    """The limit of a request that is silent for as long as its work takes. Each answered probe counts as progress."""

    def __init__(self, peer: Peer, limit: Limit) -> None:
        super().__init__(_WORK_PROBE)
        self._peer, self._limit = peer, limit

    def left(self) -> Steps[float]:
        if self.end <= now():
            if (yield from self._peer.is_alive(Limit(_WORK_PROBE))):
                self.note_progress()
            self.end = now() + _WORK_PROBE
        return min((yield from self._limit.left()), _WORK_PROBE)

    def note_progress(self) -> None:
        self._limit.note_progress()


class Peer:
    """The connections to one peer. Any thread may use them, and a forked child opens its own."""

    def __init__(self, address: str, token: str | None) -> None:
        self.address = address.removeprefix("http://").rstrip("/")
        host, _, port = self.address.rpartition(":")
        if not re.fullmatch(r"[^/\s]*:[0-9]+", self.address):
            raise ValueError(f"{address!r} is no HOST:PORT; write the value of the peer's --http")
        # As a text, the host would make the first connection import a codec. A fork during an import hangs the child.
        self._host, self._port = host.strip("[]").encode("idna"), int(port)
        headers = {
            "Host": f"{host if host.isascii() else self._host.decode()}:{port}",
            "Accept": "application/json, text/event-stream",
            "Accept-Encoding": "identity",
            "Content-Type": "application/json",
        }
        if token is not None:
            # The programs skip a byte order mark. Windows reads it as three letters, unless the caller asks for UTF-8.
            token = token.removeprefix("\ufeff").removeprefix("ï»¿").strip()
            if "\n" in token or "\r" in token:
                raise ValueError("the token has several lines; give the content of the peer's --http-token-file")
            headers["Authorization"] = f"Bearer {token}"
        self._headers = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        self._pool = PerProcess(Pool)
        #: The locks that fence the whole process, if it is the command of `lock`.
        self.command_locks = CommandLocks()
        # Once a request has succeeded, a broken connection is not the fault of the address.
        self._has_served = False
        # Whether the last write with the default copies has got only one.
        self._has_one_copy = False
        #: Whether the last answer has named a proxy. A peer sends neither `Server` nor `Via`.
        self.has_proxy = False
        #: Whether a grant has announced that one request renews many locks. A proxy may lack that route, or change
        #: the names in paths: nginx can turn the lock "/a" into "a".
        self.renews_many = False

    @property
    def pool(self) -> Pool:
        return self._pool.get()

    def close(self) -> None:
        while connection := self.pool.take():
            connection.close()

    def _connect(self, limit: Limit) -> Steps[Connection]:
        try:
            connection = yield from Connection.open(self._host, self._port, limit)
        except Shortage as error:
            text = f"this process cannot open a connection to {self.address}: {error}"
            raise Unavailable(f"{text}; keep fewer open, or raise the limit, such as ulimit -n") from error
        except Broken as error:
            raise Unavailable(f"no peer at {self.address}: {error}; does one run there with --http?") from error

        # In a burst a new connection may wait long for its request, and a full peer closes it meanwhile.
        connection.last_used = now()
        if not connection.is_reusable():
            connection.close()
            raise self._unanswered(Broken("the connection was closed"), Answer(), is_write=False)
        return connection

    def _request(self, method: str, path: str, query: Query, body: Any, last_id: str | None = None) -> bytes:
        content = [] if body is None else encode_body(body)
        length = sum(map(len, content))
        if length > _LONGEST_BODY:
            text = f"the request is too long: {length} bytes; a value, message or batch has at most 1 MiB"
            raise Refused(text, 413, {"code": "body_too_large", "error": text})

        head = f"{method} {_target(path, query)} HTTP/1.1\r\n{self._headers}"
        if last_id is not None:
            head += f"Last-Event-ID: {last_id}\r\n"
        if method != "GET":
            head += f"Content-Length: {length}\r\n"
        return b"".join([f"{head}\r\n".encode(), *content])

    def _unanswered(self, error: Broken, answer: Answer, is_write: bool) -> Error:
        if isinstance(error, TimedOut):
            advice = "the process there may be frozen or overloaded"
        elif isinstance(error, Garbled):
            advice = "check that a peer runs with this address as its --http"
        elif self._has_served or answer.status:
            advice = "the peer may have stopped"
        else:
            # The port for links closes the connection in the same way.
            advice = "the peer may have stopped, or does not run with this address as its --http"
        return (Uncertain if is_write else Unavailable)(f"{self.address} has not answered: {error}; {advice}")

    def ask(
        self,
        method: str,
        path: str,
        query: Query,
        body: Any = None,
        limit: Limit | None = None,
        undo: Undo | None = None,
        is_urgent: bool = False,
    ) -> Steps[Any]:
        """As `send`, once the budget has room. Requests that may be slow for different reasons differ in their kind."""
        route, is_fenced, copies = path.split("/")[1], "claim" in query, query.get("copies")
        kind = (method, route, is_fenced, copies is None, copies == 1, is_urgent)
        requests, limit = self._pool.get().requests(kind), limit or Silence()
        return requests.run(self.send(method, path, query, body, limit, undo, is_urgent), limit)

    def send(
        self,
        method: str,
        path: str,
        query: Query,
        body: Any = None,
        limit: Limit | None = None,
        undo: Undo | None = None,
        is_urgent: bool = False,
    ) -> Steps[Any]:
        """Sends a request once, and returns the JSON of its answer. By default it waits until the peer is silent.

        The caller has its place in the budget. An urgent request may use the connections kept for renewals. The ETag of
        a key is added to the JSON as `etag`.
        """
        request, answer, is_write = self._request(method, path, query, body), Answer(), method != "GET"
        pool, limit, is_reusable = self._pool.get(), limit or Silence(), False
        deletes_prefix = method == "DELETE" and path == "/kvs"
        is_fenced_write = is_write and path.startswith("/kvs") and "claim" in query
        if deletes_prefix or is_fenced_write:
            # A million keys, or a copy behind a backlog, may take longer than a peer may be silent.
            limit = _WhileWorking(self, limit)
        connection = pool.reuse(limit, is_urgent) or (yield from self._connect(limit))
        try:
            yield from connection.send(request)
            yield from _read(connection, answer)
            headers = answer.headers
            self.has_proxy = "server" in headers or "via" in headers
            self.renews_many |= "max-renewals" in headers and not self.has_proxy
            is_reusable = not answer.will_close and (answer.status < 300 or answer.status in _ORDINARY_REFUSALS)
            if answer.status >= 300:
                raise error_of(answer, is_write, has_session="causal-metadata" in (body or query))
            is_text = path in ("/health", "/metrics")
            data: Any = answer.body if is_text else answer.json()
            self._has_served = True
            if "etag" in headers and path.startswith("/kvs/"):
                # A proxy that compresses makes the ETag weak, and the peer would not know that prefix in lower case.
                data["etag"] = headers["etag"].removeprefix("w/")
            if "copies" in query and query["copies"] is None:
                self._log_copies(has_one=data.get("copies") == 1)
            return data
        except Broken as error:
            raise self._unanswered(error, answer, is_write) from error
        except Cancelled:
            if undo:
                yield from undo.run(connection, answer)
            raise
        finally:
            if is_reusable:
                pool.keep(connection)
            else:
                connection.close()
            pool.after_request()

    def _log_copies(self, has_one: bool) -> None:
        """Logs only changes, because at a peer that is alone each write has one copy."""
        had_one, self._has_one_copy = self._has_one_copy, has_one
        if has_one and not had_one:
            log.warning("writes at %s have one copy, and are lost if that machine is lost", self.address)
        elif had_one and not has_one:
            log.info("writes at %s have two copies again", self.address)

    def is_alive(self, limit: Limit) -> Steps[bool]:
        """Whether the peer answers. No load of other clients delays this request."""
        try:
            yield from self.ask("GET", "/health", {}, limit=limit)
        except Error:
            return False
        return True

    def bytes_while_fetching(self) -> Steps[int]:
        """The bytes that the peer has received so far, if it waits for the writes of a member. Otherwise 0."""
        try:
            yield from self.ask("GET", "/ready", {})
        except Error as error:
            if error.code is None and error.body:
                raise Unavailable(f"{error}; upgrade the peer, which sends no error code to show progress") from error
            if error.code == "fetching_data":
                metrics = yield from self.ask("GET", "/metrics", {})
                return sum(map(int, re.findall(rb"\nrumormill_received_bytes_total (\d+)", metrics)))
        return 0

    def events(
        self, path: str, query: Query, last_id: str | None, opened: Callable[[Connection], None]
    ) -> Generator[list[Event], None, None]:
        """Yields the server-sent events that have arrived together, until the stream breaks. A sign of life has none.

        This blocks, so only the thread of a stream calls it.
        """
        request = self._request("GET", path, query, None, last_id)
        connection, answer = self.pool.reuse(Silence()) or run(self._connect(Silence())), Answer()
        try:
            run(connection.send(request))
            while not answer.status:
                answer.add(run(connection.receive()))
            if answer.status >= 300:
                run(_read(connection, answer))
                raise error_of(answer, is_write=False, has_session=False)
            self._has_served = True
            opened(connection)
            yield from map(EventParser().events_in, _lines(connection, answer))
            raise Unavailable(f"{self.address} has ended the stream")
        except Broken as error:
            raise self._unanswered(error, answer, is_write=False) from error
        finally:
            connection.close()
