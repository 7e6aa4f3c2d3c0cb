"""A copy of the keys with a prefix, and its changes."""

from __future__ import annotations

from collections import OrderedDict
from typing import Any

from ._data import Change
from ._peer import Peer
from ._stream import Stream


class Watch(Stream[Change]):
    """Yields each key of a prefix, and then each change of their values."""

    def __init__(self, peer: Peer, prefix: str, retry_for: float) -> None:
        super().__init__(peer, "/kvs", {"watch": True, "initial": True, "changed": True, "prefix": prefix})
        #: The value of each key. It is whole from the start. A change puts a new dict here, for other threads to read.
        self.values: dict[str, Any] = {}
        self._known: dict[str, Change] = {}
        self._pending: OrderedDict[str, Change] = OrderedDict()
        self._list(retry_for)

    def __enter__(self) -> Watch:
        return self

    def __next__(self) -> Change:
        while not self._pending or self._closed.is_set():
            kind, data = self._next_event()
            if kind == "missed":
                self._list(float("inf"))
            elif not kind and data is not None:
                self._apply([Change(data["key"], data["value"], data.get("siblings", []))])
        return self._pending.popitem(last=False)[1]

    def _list(self, retry_for: float) -> None:
        """Reads all keys over a new stream. Only their differences from the known ones are changes."""
        self._events, self._last_id = None, None
        listed: dict[str, Change] = {}
        while (event := self._next_event(retry_for))[0] != "synced":
            kind, data = event
            if kind == "missed":
                # The stream has broken, and begins again with the first key.
                listed.clear()
            elif not kind and data is not None:
                listed[data["key"]] = Change(data["key"], data["value"], data.get("siblings", []))
        self._apply([*listed.values(), *(Change(key, None, []) for key in self._known if key not in listed)])

    def _apply(self, changes: list[Change]) -> None:
        values = dict(self.values)
        for change in changes:
            before = self._known.pop(change.key, Change(change.key, None, []))
            values.pop(change.key, None)
            if change.value is not None:
                self._known[change.key], values[change.key] = change, change.value
            # Python takes 1 and True for equal.
            if repr(change) != repr(before):
                self._pending[change.key] = change
        self.values = values
