"""The plain calls as steps: their requests, and what they make of the answers."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from types import EllipsisType
from typing import Any

from ._body import EncodedList, encode
from ._data import Entry, Member
from ._errors import WITHOUT_SESSION, Refused, log
from ._peer import Peer, Query, key_path, retry, ttl_text
from ._steps import Steps

#: Sends a request by its method, path, query and body, and repeats it as its client or holder requires.
Ask = Callable[[str, str, Query, Mapping[str, Any]], Steps[Any]]
#: The condition of a write: the entry that its key must still have, None if the key must be absent, or `...` for none.
Expected = Entry | None | EllipsisType

#: Most writes in one batch. It is a limit of the peer.
MOST_WRITES = 1000


def plainly(peer: Peer, retry_for: float) -> Ask:
    """Requests without a session or a lock."""
    # A client with a lambda could not be pickled.
    return partial(_ask_plainly, peer, retry_for)


def _ask_plainly(peer: Peer, retry_for: float, method: str, path: str, query: Query, body: Any) -> Steps[Any]:
    return retry(lambda: peer.ask(method, path, query, body or None), retry_for)


def _ask_key(ask: Ask, method: str, key: str, query: Query) -> Steps[Any]:
    """None if the key is absent."""
    try:
        return (yield from ask(method, key_path(key), query, {}))
    except Refused as error:
        if error.status == 404 and "causal-metadata" in error.body:
            return None
        raise


def get(ask: Ask, key: str, default: Any) -> Steps[Any]:
    found = yield from _ask_key(ask, "GET", key, {})
    return default if found is None else found["value"]


def read(ask: Ask, key: str) -> Steps[Entry | None]:
    found = yield from _ask_key(ask, "GET", key, {})
    return None if found is None else Entry(key, found["value"], found.get("siblings", []), found.get("etag"))


def items(ask: Ask, prefix: str) -> Steps[dict[str, Any]]:
    values: dict[str, Any] = (yield from ask("GET", "/kvs", {"prefix": prefix, "values": True}, {}))["values"]
    return values


def _check_value(key: str, value: Any) -> None:
    if value is None:
        raise ValueError(f"None is no value for {key!r}; use delete to remove a key")


def put(ask: Ask, key: str, value: Any, ttl: float | None, copies: int | None, expect: Expected) -> Steps[bool]:
    if expect is not ...:
        return (yield from batch(ask, {key: value}, (), {key: expect}, ttl, copies))

    _check_value(key, value)
    body = {"value": value} if ttl is None else {"value": value, "ttl": ttl_text(ttl)}
    return "siblings" not in (yield from ask("PUT", key_path(key), {"copies": copies}, body))


def delete(ask: Ask, key: str, copies: int | None, expect: Expected) -> Steps[bool]:
    if expect is not ...:
        answer = yield from write_batch(ask, [delete_of(key, _condition_field(key, expect))], copies)
        return "deleted" in answer["results"]

    answer = yield from _ask_key(ask, "DELETE", key, {"copies": copies})
    if answer is not None and "siblings" in answer:
        text = "the deleted key %r keeps values that this session has not seen; get the key first, or %s"
        log.warning(text, key, WITHOUT_SESSION)
    return answer is not None


def ttl_field(ttl: float | None) -> bytes:
    return b"" if ttl is None else b',"ttl":%b' % encode(ttl_text(ttl))


def _condition_field(key: str, expect: Expected) -> bytes:
    if expect is ...:
        return b""
    if expect is None:
        return b',"if-none-match":"*"'

    if not isinstance(expect, Entry):
        raise TypeError(f"{key!r} expects a {type(expect).__name__}; give the result of read({key!r})")
    if expect.key != key:
        raise ValueError(f"{key!r} expects an entry of the key {expect.key!r}; give the result of read({key!r})")
    if expect.etag is None:
        raise ValueError(f"{key!r} expects an entry without an etag, as from a watch; give the result of read({key!r})")
    return b',"if-match":%b' % encode(expect.etag)


def _key_of(key: str) -> bytes:
    if not isinstance(key, str):
        raise TypeError(f"{key!r} is no key; give a string")
    if not key:
        raise ValueError("a key cannot be empty")
    return encode(key)


def put_of(key: str, value: Any, fields: bytes) -> bytes:
    """The JSON of one write in a batch. Each of the further `fields` begins with its comma."""
    _check_value(key, value)
    return b'{"key":%b,"value":%b%b}' % (_key_of(key), encode(value), fields)


def delete_of(key: str, fields: bytes = b"") -> bytes:
    return b'{"key":%b,"delete":true%b}' % (_key_of(key), fields)


def check_many(given: object, what: str) -> None:
    """A single string would be taken for a list of its characters."""
    if isinstance(given, str | bytes):
        raise TypeError(f"the {what} are one string; give a list of them")


def write_batch(ask: Ask, writes: list[bytes], copies: int | None) -> Steps[Any]:
    return ask("POST", "/kvs", {"copies": copies}, {"writes": EncodedList(writes)})


def batch(
    ask: Ask,
    values: Mapping[str, Any] | None,
    deleted: Iterable[str],
    expect: Mapping[str, Entry | None] | None,
    ttl: float | None,
    copies: int | None,
) -> Steps[bool]:
    check_many(deleted, "keys to delete")
    values, deleted, expect = values or {}, dict.fromkeys(deleted), expect or {}
    for key in deleted:
        if key in values:
            raise ValueError(f"the batch both writes and deletes {key!r}; name each key once")
    for key in expect:
        if key not in values and key not in deleted:
            raise ValueError(
                f"the batch expects {key!r}, but does not change it; a condition guards only its own write"
            )
    if (count := len(values) + len(deleted)) > MOST_WRITES:
        raise ValueError(f"the batch has {count} keys, at most {MOST_WRITES}; put_many and delete_many take any number")

    def condition(key: str) -> bytes:
        return _condition_field(key, expect.get(key, ...))

    fields = ttl_field(ttl)
    writes = [put_of(key, value, fields + condition(key)) for key, value in values.items()]
    writes += [delete_of(key, condition(key)) for key in deleted]
    return "siblings" not in (yield from write_batch(ask, writes, copies))


def members(ask: Ask, tags: Mapping[str, str] | None) -> Steps[list[Member]]:
    if isinstance(tags, str):
        raise TypeError(f'{tags!r} is no dict; write the tags as {{"role": "web"}}')
    query = {"former": False, "tag": [f"{name}={value}" for name, value in (tags or {}).items()]}
    found = (yield from ask("GET", "/members", query, {}))["members"]
    return [Member(member["address"], member["status"], member.get("tags", {})) for member in found]


def check_topic(topic: str) -> None:
    if not topic:
        # A peer takes an empty topic as none.
        raise Refused("a topic cannot be empty")
