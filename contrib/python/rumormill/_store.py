"""The calls of the key-value store."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from . import _bulk, _calls
from ._data import Entry
from ._peer import Query
from ._steps import Steps, run


class Store:
    """The key-value store. A request without metadata is treated as having seen everything its peer has."""

    #: The writes that a session has seen. Another `Client` that is given this metadata reads nothing older.
    metadata: Any = None

    def _ask(self, method: str, path: str, query: Query, body: Mapping[str, Any]) -> Steps[Any]:
        raise NotImplementedError

    def get(self, key: str, default: Any = None) -> Any:
        """Returns the value of a key. If the key has siblings, this is normally the latest one."""
        return run(_calls.get(self._ask, key, default))

    def read(self, key: str) -> Entry | None:
        """Returns a key with all of its values. The next `put` replaces them all."""
        return run(_calls.read(self._ask, key))

    def items(self, prefix: str = "") -> dict[str, Any]:
        """Returns the value of each key with this prefix, sorted by key."""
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
        """Writes a value, which expires after `ttl`. By default, waits until a second peer has it on disk.

        If no other peer accepts it, a plain write returns with one copy, and a write under a lock raises `Uncertain`.
        `copies=1` does not wait. With 2 or 3, raises `Uncertain` unless that many peers have the value within 5 s.

        Pass a result of `read` as `expect` to raise `ConditionFailed` unless this peer still has that result.
        `expect=None` requires the key to be absent.

        Returns False if the value was written, but the key also keeps values that this session has not seen.
        """
        return run(_calls.put(self._ask, key, value, ttl, copies, expect))

    def delete(self, key: str, *, copies: int | None = None, expect: _calls.Expected = ...) -> bool:
        """Deletes a key. A session deletes only the values that it has seen. Returns False if the key is absent."""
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
        """Writes and deletes up to 1,000 keys, 1 MiB in total, atomically: every peer shows all changes or none.

        `expect` sets conditions for some of these keys. The other arguments and the result are the same as for `put`.
        """
        return run(_calls.batch(self._ask, put, delete, expect, ttl, copies))

    def put_many(self, values: Mapping[str, Any], *, ttl: float | None = None, copies: int | None = None) -> bool:
        """Writes any number of keys, in several batches.

        If this raises an error, the first `error.done` keys have been written. The arguments and the result are the
        same as for `put`.
        """
        return run(_bulk.put_many(self._ask, values, ttl, copies))

    def delete_many(self, keys: Iterable[str], *, copies: int | None = None) -> int:
        """Deletes any number of keys, in batches like `put_many`. Returns how many of them existed."""
        return run(_bulk.delete_many(self._ask, keys, copies))

    def delete_prefix(self, prefix: str, *, all: bool = False, copies: int | None = None) -> int:
        """Deletes all values that the peer has under a prefix, and returns the number of keys deleted.

        An empty prefix requires `all=True`, because it could come from an unset variable.
        """
        return run(_bulk.delete_prefix(self._ask, prefix, all, copies))
