"""The calls of the key-value store."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ._data import Entry
from ._errors import WITHOUT_SESSION, Refused, log
from ._peer import Peer, Query, key_path, retry, ttl_text


class Store:
    """The keys of the network. A request without metadata counts as having seen all that its peer has."""

    #: The writes that a session has seen. Another `Client` that is given them sees nothing older.
    metadata: Any = None

    def __init__(self, peer: Peer, retry_for: float) -> None:
        self._peer, self._retry_for = peer, retry_for

    def _ask(self, method: str, path: str, query: Query, body: Mapping[str, Any]) -> Any:
        return retry(lambda: self._peer.ask(method, path, query, body or None), self._retry_for)

    def _ask_key(self, method: str, key: str, query: Query) -> Any:
        """None if the key is absent."""
        try:
            return self._ask(method, key_path(key), query, {})
        except Refused as error:
            if error.status == 404 and "causal-metadata" in error.body:
                return None
            raise

    def get(self, key: str, default: Any = None) -> Any:
        """The value of a key, which is the latest one if it has siblings."""
        entry = self.read(key)
        return default if entry is None else entry.value

    def read(self, key: str) -> Entry | None:
        """A key with all its values. The next `put` replaces them all."""
        found = self._ask_key("GET", key, {})
        return None if found is None else Entry(key, found["value"], found.get("siblings", []))

    def items(self, prefix: str = "") -> dict[str, Any]:
        """The value of each key with this prefix, in the order of the keys."""
        values: dict[str, Any] = self._ask("GET", "/kvs", {"prefix": prefix, "values": True}, {})["values"]
        return values

    def put(self, key: str, value: Any, *, ttl: float | None = None, copies: int = 1) -> bool:
        """Writes a value, which is deleted after `ttl`. Waits until `copies` peers have it on disk, for up to 5 s.

        Returns False if the value was written, but the key also keeps values that this session has not seen.
        """
        if value is None:
            raise ValueError("None is no value; use delete to remove a key")
        body = {"value": value} if ttl is None else {"value": value, "ttl": ttl_text(ttl)}
        return "siblings" not in self._ask("PUT", key_path(key), {"copies": copies}, body)

    def delete(self, key: str, *, copies: int = 1) -> bool:
        """Deletes a key, or in a session the values that it has seen. Returns False if the key is absent."""
        answer = self._ask_key("DELETE", key, {"copies": copies})
        if answer is not None and "siblings" in answer:
            text = "the deleted key %r keeps values that this session has not seen; get the key first, or %s"
            log.warning(text, key, WITHOUT_SESSION)
        return answer is not None
