"""An answer of HTTP/1.1, parsed from its bytes as they arrive. `http.client` could only block for them."""

from __future__ import annotations

import json
import re
from collections.abc import Generator
from typing import Any

from ._connection import Broken

# Most bytes of the headers, and of any other line. It ends the reading of a program that sends something else.
_LONGEST_HEAD = 1 << 16
_STATUS_LINE = re.compile(rb"HTTP/1\.([01]) +([0-9]{3})(?: .*)?\r?\n")
_END_OF_HEAD = re.compile(rb"\n\r?\n")
# The headers that the client uses. Skipping the others halves the time for a head.
_HEADER = re.compile(
    r"\n(connection|content-length|content-type|etag|max-renewals|retry-after|server|transfer-encoding|via)"
    r":[ \t]*([^\r\n]*)"
)
_CHUNK_LINE = re.compile(r"([0-9a-fA-F]+) *(;.*)?")


class Garbled(Broken):
    """The answer is not that of a peer."""


class Answer:
    """Pass each piece that arrives to `add`, until `is_complete`."""

    def __init__(self) -> None:
        #: 0 until the whole head has arrived.
        self.status = 0
        #: Those of `_HEADER`, with names and values in lower case.
        self.headers: dict[str, str] = {}
        #: What has arrived of the body. The reader of a stream removes what it has read.
        self.body = bytearray()
        self.is_complete = self.will_close = False
        self._unread = bytearray()
        # The head sets one of these, unless the body ends with the connection.
        self._length: int | None = None
        self._chunks: Generator[None, None, None] | None = None

    def add(self, piece: bytes) -> None:
        """An empty piece is the end of the connection."""
        self._unread += piece
        while not self.status and self._take_head():
            pass

        if self._chunks:
            next(self._chunks, None)
        elif self._length is not None:
            self._length -= self._take_body(self._length)
            self.is_complete = self._length == 0
        elif self.status:
            self._take_body(len(self._unread))
            self.is_complete = not piece

        if not piece and not self.is_complete:
            raise Broken("the connection was closed")

    def json(self) -> Any:
        try:
            return json.loads(self.body.decode())
        # Any other ValueError may be the program's own, from a signal handler.
        except (json.JSONDecodeError, UnicodeDecodeError) as error:
            raise Garbled(f"the answer is no JSON: {error}") from error

    def _take_head(self) -> bool:
        """Returns False if it needs more bytes."""
        unread = self._unread
        line, end = _STATUS_LINE.match(unread), _END_OF_HEAD.search(unread)
        if not line or not end:
            if len(unread) > _LONGEST_HEAD or (not line and b"\n" in unread):
                raise Garbled("the answer is no HTTP")
            return False

        version, status, length = line[1], int(line[2]), end.end()
        text = unread[:length].lower().decode("latin-1")
        del unread[:length]
        # A proxy may send an interim answer first.
        if status < 200:
            return True

        self.status = status
        self.headers = headers = dict(_HEADER.findall(text))
        self.will_close = version == b"0" or "close" in headers.get("connection", "")
        declared = "0" if status in (204, 304) else headers.get("content-length", "").rstrip()
        if "chunked" in headers.get("transfer-encoding", ""):
            self._chunks = self._take_chunks()
        elif declared.isdecimal():
            self._length = int(declared)
        else:
            self.will_close = True
        return True

    def _take_body(self, most: int) -> int:
        """Returns the number of bytes that it has taken."""
        piece = self._unread[:most]
        del self._unread[:most]
        self.body += piece
        return len(piece)

    def _take_chunks(self) -> Generator[None, None, None]:
        """Yields whenever it needs more bytes."""
        while size := (yield from self._chunk_size()):
            while size := size - self._take_body(size):
                yield
            yield from self._line()

        # The trailers end with an empty line.
        while (yield from self._line()):
            pass
        self.is_complete = True

    def _chunk_size(self) -> Generator[None, None, int]:
        if found := _CHUNK_LINE.fullmatch((yield from self._line())):
            return int(found[1], 16)
        raise Garbled("the answer is no HTTP")

    def _line(self) -> Generator[None, None, str]:
        while (end := self._unread.find(b"\n")) < 0:
            if len(self._unread) > _LONGEST_HEAD:
                raise Garbled("the answer is no HTTP")
            yield
        line = self._unread[:end].decode("latin-1").rstrip("\r")
        del self._unread[: end + 1]
        return line
