"""The calls of the key-value store."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from . import _bulk, _calls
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
        return run(_calls.get(self._ask, key, default))

    def read(self, key: str) -> Entry | None:
        """A key with all its values. The next `put` replaces them all."""
        return run(_calls.read(self._ask, key))

    def items(self, prefix: str = "") -> dict[str, Any]:
        """The value of each key with this prefix, in the order of the keys."""
        return run(_calls.items(self._ask, prefix))

    def put(
        self,
        key: str,
        value: Any,
        *,
        ttl: float | None = None,
        copies: int | None = None,
        expect: _calls.Expected = ...,
    ) -> bool:
        """Writes a value, which is deleted after `ttl`. By default it waits until a second peer has it on disk.

        If no other peer takes it, a plain write returns with one copy, and a write under a lock raises `Uncertain`.
        `copies=1` does not wait. With 2 or 3 it raises `Uncertain` unless that many peers have the value within 5 s.

        With `expect`, it raises `ConditionFailed` unless this peer still has that result of `read`. None stands for an
        absent key.

        Returns False if the value was written, but the key also keeps values that this session has not seen.
        """
        return run(_calls.put(self._ask, key, value, ttl, copies, expect))

    def delete(self, key: str, *, copies: int | None = None, expect: _calls.Expected = ...) -> bool:
        """Deletes a key, or in a session the values that it has seen. Returns False if the key is absent."""
        return run(_calls.delete(self._ask, key, copies, expect))

    def batch(
        self,
        put: Mapping[str, Any] | None = None,
        *,
        delete: Iterable[str] = (),
        expect: Mapping[str, Entry | None] | None = None,
        ttl: float | None = None,
        copies: int | None = None,
    ) -> bool:
        """Writes and deletes up to 1,000 keys with 1 MiB in all. Each peer shows all of these changes or none.

        `expect` has conditions for some of these keys. The other arguments and the result are those of `put`.
        """
        return run(_calls.batch(self._ask, put, delete, expect, ttl, copies))

    def put_many(self, values: Mapping[str, Any], *, ttl: float | None = None, copies: int | None = None) -> bool:
        """Writes any number of keys, in several batches. After an error, its `done` first keys are written.

        The arguments and the result are those of `put`.
        """
        return run(_bulk.put_many(self._ask, values, ttl, copies))

    def delete_many(self, keys: Iterable[str], *, copies: int | None = None) -> int:
        """Deletes any number of keys, in the way of `put_many`. Returns how many of them existed."""
        return run(_bulk.delete_many(self._ask, keys, copies))

    def delete_prefix(self, prefix: str, *, all: bool = False, copies: int | None = None) -> int:
        """Deletes all values that the peer has under a prefix, and returns the number of their keys.

        An empty prefix needs `all=True`, because it may be an unset variable.
        """
        return run(_bulk.delete_prefix(self._ask, prefix, all, copies))
