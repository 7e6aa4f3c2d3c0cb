"""The calls that publish messages, as steps. JSON has no bytes, so those are sent in Base64."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Iterable

from ._body import EncodedList, encode
from ._bulk import note_progress, part_at
from ._calls import Ask, check_many, check_topic
from ._errors import Error
from ._peer import Query
from ._steps import Steps

_Bytes = bytes | bytearray | memoryview
Payload = str | _Bytes

# Limits of the peer: the payloads in one request, and the bytes of one payload.
_MOST_PAYLOADS = 10_000
_MOST_BYTES = 1 << 20


def _query(unordered: bool) -> Query:
    return {"unordered": True} if unordered else {}


def _goes_as_text(payload: Payload) -> bool:
    """Whether it is a string whose JSON fits into a request. An escape has up to six bytes."""
    if isinstance(payload, str):
        return len(payload) <= _MOST_BYTES // 6 or len(encode(payload)) <= _MOST_BYTES
    if isinstance(payload, _Bytes):
        return False
    raise TypeError(f"a payload has to be a string or bytes, not {type(payload).__name__}")


def _base64(payload: Payload) -> bytes:
    return b64encode(payload.encode() if isinstance(payload, str) else payload)


def publish(ask: Ask, topic: str, payload: Payload, unordered: bool) -> Steps[str]:
    check_topic(topic)
    if _goes_as_text(payload):
        body = {"topic": topic, "payload": payload}
    else:
        body = {"topic": topic, "encoding": "base64", "payload": _base64(payload).decode()}
    return str((yield from ask("POST", "/gossip", _query(unordered), body))["id"])


def publish_many(ask: Ask, topic: str, payloads: Iterable[Payload], unordered: bool) -> Steps[list[str]]:
    check_topic(topic)
    check_many(payloads, "payloads")
    payloads = list(payloads)

    # A request has one encoding for all its payloads.
    if set(map(_goes_as_text, payloads)) == {True}:
        fields, items = {"topic": topic}, list(map(encode, payloads))
    else:
        fields, items = {"topic": topic, "encoding": "base64"}, [b'"%b"' % _base64(payload) for payload in payloads]

    ids: list[str] = []
    try:
        while part := part_at(items, len(ids), _MOST_PAYLOADS):
            ids += yield from _publish_part(ask, unordered, {**fields, "payloads": EncodedList(part)})
    except Error as error:
        note_progress(error, len(ids), f"the first {len(ids)} of {len(items)} messages are published")
        raise
    return ids


def _publish_part(ask: Ask, unordered: bool, body: dict[str, object]) -> Steps[list[str]]:
    """Returns the ids of the payloads that the peer has accepted, which may be only the first ones."""
    try:
        return list((yield from ask("POST", "/gossip", _query(unordered), body))["ids"])
    except Error as error:
        # Only the peer's own 504 names the payloads that it has accepted. The others are certainly not published.
        if error.status != 504 or not error.body.get("ids"):
            raise
        return list(error.body["ids"])
