"""The calls of the key-value store."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from . import _calls
from ._data import Entry
from ._peer import Query
from ._steps import Steps, run


class Store:
    """The keys of the network. A request without metadata counts as having seen all that its peer has."""

    #: The writes that a session has seen. Another `Client` that is given them sees nothing older.
    metadata: Any = None

    def _ask(self, method: str, path: str, query: Query, body: Mapping[str, Any]) -> Steps[Any]:
        raise NotImplementedError

    def get(self, key: str, default: Any = None) -> Any:
        """The value of a key, which is the latest one if it has siblings."""
        entry = self.read(key)
        return default if entry is None else entry.value

    def read(self, key: str) -> Entry | None:
        """A key with all its values. The next `put` replaces them all."""
        return run(_calls.read(self._ask, key))

    def items(self, prefix: str = "") -> dict[str, Any]:
        """The value of each key with this prefix, in the order of the keys."""
        return run(_calls.items(self._ask, prefix))

    def put(self, key: str, value: Any, *, ttl: float | None = None, copies: int | None = None) -> bool:
        """Writes a value, which is deleted after `ttl`. By default it waits until a second peer has it on disk.

        If no other peer takes it, a plain write returns with one copy, and a write under a lock raises `Uncertain`.
        `copies=1` does not wait. With 2 or 3 it raises `Uncertain` unless that many peers have the value within 5 s.

        Returns False if the value was written, but the key also keeps values that this session has not seen.
        """
        return run(_calls.put(self._ask, key, value, ttl, copies))

    def delete(self, key: str, *, copies: int | None = None) -> bool:
        """Deletes a key, or in a session the values that it has seen. Returns False if the key is absent."""
        return run(_calls.delete(self._ask, key, copies))
