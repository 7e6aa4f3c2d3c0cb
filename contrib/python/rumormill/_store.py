"""The calls of the key-value store."""

from __future__ import annotations

import json
import threading
from collections.abc import Mapping
from typing import Any

from ._data import Entry
from ._errors import Error, Refused
from ._peer import Peer, Query, key_path, retry, ttl_text


class Store:
    """The keys of the network. A write replaces the values that this object has seen, and a first request sees all.

    Its requests run one at a time, because each needs the metadata of the last answer.
    """

    def __init__(self, peer: Peer, retry_for: float) -> None:
        self._peer, self._retry_for = peer, retry_for
        self._turn = threading.Lock()
        #: The writes that this object has seen. Another client that is given them sees nothing older.
        self.metadata: Any = None

    def _ask(self, method: str, path: str, query: Query, body: Mapping[str, Any]) -> Any:
        with self._turn:
            if method == "GET":
                # Some balancers refuse a GET with a body.
                query, content = {**query, "causal-metadata": json.dumps(self.metadata, separators=(",", ":"))}, None
            else:
                content = {**body, "causal-metadata": self.metadata}
            try:
                answer = retry(lambda: self._peer.ask(method, path, query, content), self._retry_for)
            except Error as error:
                # The metadata of other errors may cover values that the caller has not seen.
                if error.status in (404, 504):
                    self.metadata = error.body.get("causal-metadata", self.metadata)
                raise
            self.metadata = answer["causal-metadata"]
            return answer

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

        Returns False if the value was written, but the key also keeps values that this object has not seen.
        """
        if value is None:
            raise ValueError("None is no value; use delete to remove a key")
        body = {"value": value} if ttl is None else {"value": value, "ttl": ttl_text(ttl)}
        return "siblings" not in self._ask("PUT", key_path(key), {"copies": copies}, body)

    def delete(self, key: str, *, copies: int = 1) -> bool:
        """Deletes the values of a key that this object has read or written. Returns False if the key is absent."""
        return self._ask_key("DELETE", key, {"copies": copies}) is not None
