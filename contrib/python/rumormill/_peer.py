"""Requests to one peer over HTTP."""

from __future__ import annotations

import contextlib
import http.client
import json
import re
import socket
import time
from collections.abc import Callable, Generator, Iterator, Mapping
from typing import Any, cast
from urllib.parse import quote, urlencode

from ._connection import Broken, Connection, TimeLeft, within
from ._errors import Error, Unavailable, Uncertain, error_of
from ._waiting import backoff, now

# Time for a request and its whole answer. It exceeds the time for which a peer waits for missing writes.
TIMEOUT = 15.0
# Time for the answer to a release, or to the delete of a registration. Both end with their ttl anyway.
FAREWELL = 2.0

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


def retry(attempt: Callable[[], Any], retry_for: float) -> Any:
    """Repeats an attempt only while it has certainly changed nothing."""
    end, pauses = now() + retry_for, backoff()
    while True:
        try:
            return attempt()
        except Unavailable:
            pause = next(pauses)
            if now() + pause > end:
                raise
            time.sleep(pause)


class Peer:
    """The connections to one peer. Any thread may use them, and a forked child opens its own."""

    def __init__(self, address: str, token: str | None) -> None:
        self.address = address.removeprefix("http://").rstrip("/")
        host, _, port = self.address.rpartition(":")
        if not re.fullmatch(r"[^/\s]*:[0-9]+", self.address):
            raise ValueError(f"{address!r} is no HOST:PORT; write the value of the peer's --http")
        # As a text, the host would make the first connection import a codec. A fork during an import hangs the child.
        self._host, self._port = host.strip("[]").encode("idna"), int(port)
        self._headers = {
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
            self._headers["Authorization"] = f"Bearer {token}"
        self._idle: list[Connection] = []

    def close(self) -> None:
        while connection := self._take_idle():
            connection.close()

    def _take_idle(self) -> Connection | None:
        try:
            return self._idle.pop()
        except IndexError:
            return None

    def _connect(self, time_left: TimeLeft) -> Connection:
        while connection := self._take_idle():
            if connection.is_reusable():
                return connection
            connection.close()
        limit = within(TIMEOUT)
        try:
            return Connection.open(self._host, self._port, lambda: min(time_left(), limit()))
        except Broken as error:
            raise Unavailable(f"no peer at {self.address}: {error}; does one run there with --http?") from error

    @contextlib.contextmanager
    def _exchange(
        self, method: str, path: str, query: Query, body: Any, headers: Mapping[str, str], time_left: TimeLeft
    ) -> Iterator[tuple[Connection, http.client.HTTPResponse]]:
        """Sends a request once, and gives its successful answer. Any failure closes the connection."""
        given = {name: json.dumps(value) if isinstance(value, bool) else value for name, value in query.items()}
        target = f"{path}?{urlencode({name: value for name, value in given.items() if value is not None}, True)}"
        content = b"" if body is None else json.dumps(body, allow_nan=False, ensure_ascii=False).encode()
        is_write = method != "GET"
        fields = {**self._headers, **headers, **({"Content-Length": len(content)} if is_write else {})}
        head = [f"{method} {target.rstrip('?')} HTTP/1.1", *(f"{name}: {value}" for name, value in fields.items())]
        connection = self._connect(time_left)
        try:
            connection.time_left = time_left
            connection.send("\r\n".join([*head, "", ""]).encode() + content)
            with http.client.HTTPResponse(cast(socket.socket, connection)) as answer:
                answer.begin()
                if answer.status >= 300:
                    is_json = answer.getheader("Content-Type") == "application/json"
                    has_session = "causal-metadata" in (body or query)
                    raise error_of(answer, json.load(answer) if is_json else {}, is_write, has_session)
                yield connection, answer
        except BaseException as error:
            connection.close()
            if not isinstance(error, Broken | http.client.HTTPException | json.JSONDecodeError):
                raise
            text = f"{self.address} has not answered: {error}; check that a peer runs with this address as its --http"
            raise (Uncertain if is_write else Unavailable)(text) from error

    def ask(self, method: str, path: str, query: Query, body: Any = None, time_left: TimeLeft | None = None) -> Any:
        """Sends a request once, and returns the JSON of its answer. By default it waits for `TIMEOUT`."""
        with self._exchange(method, path, query, body, {}, time_left or within(TIMEOUT)) as (connection, answer):
            data = json.load(answer)
        if answer.will_close:
            connection.close()
        else:
            connection.last_used = now()
            self._idle.append(connection)
        return data

    def is_alive(self, time_left: TimeLeft) -> bool:
        """Whether the peer answers. No load of other clients delays this request."""
        try:
            with self._exchange("GET", "/health", {}, None, {}, time_left) as (connection, _):
                connection.close()
            return True
        except Error:
            return False

    def events(
        self, path: str, query: Query, last_id: str | None, opened: Callable[[Connection], None]
    ) -> Generator[dict[str, str], None, None]:
        """Yields the fields of each server-sent event, until the stream breaks. A sign of life has no fields."""
        headers = {} if last_id is None else {"Last-Event-ID": last_id}
        with self._exchange("GET", path, query, None, headers, within(TIMEOUT)) as (connection, answer):
            opened(connection)
            fields: dict[str, str] = {}
            while (line := answer.readline()).endswith(b"\n"):
                name, _, value = line.decode().rstrip("\r\n").partition(":")
                if name:
                    fields[name] = value.removeprefix(" ")
                elif not value:
                    yield fields
                    fields = {}
                else:
                    yield {}
                connection.time_left = within(TIMEOUT)
            raise Unavailable(f"{self.address} has ended the stream")
