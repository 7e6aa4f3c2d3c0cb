"""The JSON of a request's body."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from json.encoder import encode_basestring
from typing import Any

_text_of = json.JSONEncoder(allow_nan=False, ensure_ascii=False, separators=(",", ":")).encode
# Characters from which a string is escaped by one search for each of the 34 bytes that need it. `json` visits each
# character twice, which takes ten times as long for a long string with few escapes.
_LONG_STRING = 2000
# The backslash comes first, because the other escapes contain it.
_ESCAPES = [(bytes([byte]), _text_of(chr(byte))[1:-1].encode()) for byte in [*b'\\"', *range(32)]]


@dataclass(frozen=True)
class EncodedList:
    """A field of a body whose items are JSON already, because the caller had to know their sizes."""

    items: Iterable[bytes]


def encode(value: Any) -> bytes:
    if type(value) is str:
        return encode_basestring(value).encode() if len(value) < _LONG_STRING else _encode_long(value)
    if isinstance(value, EncodedList):
        return b"[%b]" % b",".join(value.items)
    return _text_of(value).encode()


def _encode_long(text: str) -> bytes:
    data = text.encode()
    for byte, escape in _ESCAPES:
        data = data.replace(byte, escape)
    return b"".join([b'"', data, b'"'])


def encode_body(fields: Mapping[str, Any]) -> list[bytes]:
    """The pieces of the body. The caller joins them with the head, so a large value is copied only once more."""
    pieces = [b"{"]
    separator = b""
    for name, value in fields.items():
        # The names are the client's own, and need no escapes.
        pieces += b'%b"%b":' % (separator, name.encode()), encode(value)
        separator = b","
    pieces.append(b"}")
    return pieces
