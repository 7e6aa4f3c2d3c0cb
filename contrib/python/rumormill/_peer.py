"""Requests to one peer over HTTP."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import socket
import time
from collections.abc import Callable, Iterator, Mapping
from typing import Any
from urllib.parse import quote, urlencode

from ._errors import Unavailable, Uncertain, error_of
from ._waiting import backoff, now

# Time for an answer. It exceeds the time for which a peer waits for missing writes.
TIMEOUT = 15.0
# Time for the answer to a release, or to the delete of a registration. Both end with their ttl anyway.
FAREWELL = 2.0
# Age at which an idle connection is dropped. The peer closes it after a minute, perhaps while a request is on its way.
_IDLE = 30.0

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


class Peer:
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
                if process == os.getpid() and now() - used < _IDLE and _is_open(connection):
                    return connection
                connection.close()
        connection = http.client.HTTPConnection(self.address, timeout=min(timeout, TIMEOUT))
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
        self, method: str, path: str, query: Query, body: Any, headers: Mapping[str, str], timeout: float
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
                raise error_of(answer, json.load(answer) if is_json else {}, is_write)
            yield connection, answer
        except BaseException as error:
            connection.close()
            if not isinstance(error, OSError | http.client.HTTPException | json.JSONDecodeError):
                raise
            text = f"{self.address} has not answered: {error}; check that a peer runs with this address as its --http"
            raise (Uncertain if is_write else Unavailable)(text) from error

    def ask(
        self, method: str, path: str, query: Query, body: Any = None, *, retry_for: float, timeout: float = TIMEOUT
    ) -> Any:
        """Returns the JSON of an answer. Repeats the request only while it has certainly changed nothing."""
        end, pauses = now() + retry_for, backoff()
        while True:
            try:
                with self._exchange(method, path, query, body, {}, timeout) as (connection, answer):
                    data = json.load(answer)
                self._idle.append((connection, os.getpid(), now()))
                return data
            except Unavailable:
                pause = next(pauses)
                if now() + pause > end:
                    raise
                time.sleep(pause)

    def events(
        self, path: str, query: Query, last_id: str | None, opened: Callable[[socket.socket], None]
    ) -> Iterator[dict[str, str]]:
        """Yields the fields of each server-sent event, until the stream breaks."""
        headers = {} if last_id is None else {"Last-Event-ID": last_id}
        with self._exchange("GET", path, query, None, headers, TIMEOUT) as (connection, answer):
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
