"""The JSON of a request's body."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

_text_of = json.JSONEncoder(allow_nan=False, ensure_ascii=False, separators=(",", ":")).encode


@dataclass(frozen=True)
class EncodedList:
    """A field of a body whose items are JSON already, because the caller had to know their sizes."""

    items: Iterable[bytes]


def encode(value: Any) -> bytes:
    if isinstance(value, EncodedList):
        return b"[%b]" % b",".join(value.items)
    return _text_of(value).encode()


def encode_body(fields: Mapping[str, Any]) -> bytes:
    """The names of the fields are the client's own, and need no escapes."""
    return b"{%b}" % b",".join([b'"%b":%b' % (name.encode(), encode(value)) for name, value in fields.items()])
