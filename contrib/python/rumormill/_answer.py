"""An answer of HTTP/1.1, parsed from its bytes as they arrive. `http.client` could only block for them."""

from __future__ import annotations

import json
import re
from collections.abc import Generator
from typing import Any

from ._connection import Broken

# Most bytes of the headers, and of any other line. It ends the reading of a program that sends something else.
_LONGEST_HEAD = 1 << 16
_STATUS_LINE = re.compile(r"HTTP/1\.([01]) +([0-9]{3})( .*)?")
_HEADER_LINES = re.compile(rb"(?:[^\r\n].*\n)*\r?\n")
_CHUNK_LINE = re.compile(r"([0-9a-fA-F]+) *(;.*)?")


class Garbled(Broken):
    """The answer is not that of a peer."""


class Answer:
    """Pass each piece that arrives to `add`, until `is_complete`."""

    def __init__(self) -> None:
        #: 0 until the whole head has arrived.
        self.status = 0
        #: By their names in lower case.
        self.headers: dict[str, str] = {}
        #: What has arrived of the body. The reader of a stream removes what it has read.
        self.body = bytearray()
        self.is_complete = self.will_close = False
        self._unread, self._has_ended = bytearray(), False
        self._parser = self._parse()

    def add(self, piece: bytes) -> None:
        """An empty piece is the end of the connection."""
        self._unread += piece
        self._has_ended = not piece
        next(self._parser, None)
        if self._has_ended and not self.is_complete:
            raise Broken("the connection was closed")

    def json(self) -> Any:
        try:
            return json.loads(self.body)
        # Any other ValueError may be the program's own, from a signal handler.
        except (json.JSONDecodeError, UnicodeDecodeError) as error:
            raise Garbled(f"the answer is no JSON: {error}") from error

    def _parse(self) -> Generator[None, None, None]:
        """Yields whenever it needs more bytes."""
        while self.status == 0:
            yield from self._head()
        length = "0" if self.status in (204, 304) else self.headers.get("content-length", "")
        if self.headers.get("transfer-encoding", "").lower() == "chunked":
            while size := int((yield from self._line_like(_CHUNK_LINE))[1], 16):
                yield from self._body(size)
                yield from self._line()
            while (yield from self._line()):
                pass
        elif length.isdecimal():
            yield from self._body(int(length))
        else:
            self.will_close = True
            while not self._has_ended:
                yield from self._body(len(self._unread))
                yield
        self.is_complete = True

    def _head(self) -> Generator[None, None, None]:
        version, status, _ = (yield from self._line_like(_STATUS_LINE)).groups()
        while not (lines := _HEADER_LINES.match(self._unread)):
            if len(self._unread) > _LONGEST_HEAD:
                raise Garbled("the answer is no HTTP")
            yield

        self.headers = {}
        for line in lines[0].decode("latin-1").split("\n")[:-2]:
            name, _, value = line.partition(":")
            self.headers[name.lower()] = value.strip()
        del self._unread[: lines.end()]
        self.will_close = version == "0" or "close" in self.headers.get("connection", "").lower()
        # A proxy may send an interim answer first.
        self.status = 0 if status.startswith("1") else int(status)

    def _line(self) -> Generator[None, None, str]:
        while (end := self._unread.find(b"\n")) < 0:
            if len(self._unread) > _LONGEST_HEAD:
                raise Garbled("the answer is no HTTP")
            yield
        line = self._unread[:end].decode("latin-1").rstrip("\r")
        del self._unread[: end + 1]
        return line

    def _line_like(self, form: re.Pattern[str]) -> Generator[None, None, re.Match[str]]:
        if found := form.fullmatch((yield from self._line())):
            return found
        raise Garbled("the answer is no HTTP")

    def _body(self, length: int) -> Generator[None, None, None]:
        while True:
            piece = self._unread[:length]
            del self._unread[:length]
            self.body += piece
            length -= len(piece)
            if length == 0:
                return
            yield
