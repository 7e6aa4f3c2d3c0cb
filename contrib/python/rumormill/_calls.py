"""The plain calls as steps: their requests, and what they make of the answers."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from ._data import Entry, Member
from ._errors import WITHOUT_SESSION, Refused, log
from ._peer import Peer, Query, key_path, retry, ttl_text
from ._steps import Steps

#: Sends a request by its method, path, query and body, and repeats it as its client or holder requires.
Ask = Callable[[str, str, Query, Mapping[str, Any]], Steps[Any]]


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


def read(ask: Ask, key: str) -> Steps[Entry | None]:
    found = yield from _ask_key(ask, "GET", key, {})
    return None if found is None else Entry(key, found["value"], found.get("siblings", []))


def items(ask: Ask, prefix: str) -> Steps[dict[str, Any]]:
    values: dict[str, Any] = (yield from ask("GET", "/kvs", {"prefix": prefix, "values": True}, {}))["values"]
    return values


def put(ask: Ask, key: str, value: Any, ttl: float | None, copies: int | None) -> Steps[bool]:
    if value is None:
        raise ValueError("None is no value; use delete to remove a key")
    body = {"value": value} if ttl is None else {"value": value, "ttl": ttl_text(ttl)}
    return "siblings" not in (yield from ask("PUT", key_path(key), {"copies": copies}, body))


def delete(ask: Ask, key: str, copies: int | None) -> Steps[bool]:
    answer = yield from _ask_key(ask, "DELETE", key, {"copies": copies})
    if answer is not None and "siblings" in answer:
        text = "the deleted key %r keeps values that this session has not seen; get the key first, or %s"
        log.warning(text, key, WITHOUT_SESSION)
    return answer is not None


def members(ask: Ask, tags: Mapping[str, str] | None) -> Steps[list[Member]]:
    if isinstance(tags, str):
        raise TypeError(f'{tags!r} is no dict; write the tags as {{"role": "web"}}')
    query = {"former": False, "tag": [f"{name}={value}" for name, value in (tags or {}).items()]}
    found = (yield from ask("GET", "/members", query, {}))["members"]
    return [Member(member["address"], member["status"], member.get("tags", {})) for member in found]


def publish(ask: Ask, topic: str, payload: str) -> Steps[str]:
    if not topic:
        # A peer takes an empty topic as none.
        raise Refused("a topic cannot be empty")
    return str((yield from ask("POST", "/gossip", {}, {"topic": topic, "payload": payload}))["id"])
