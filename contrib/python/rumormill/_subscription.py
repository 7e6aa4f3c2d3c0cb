"""The messages of a topic."""

from __future__ import annotations

from collections import OrderedDict

from ._data import Message
from ._peer import Peer
from ._stream import Stream

# Number of messages whose ids a subscription keeps. A restarted peer may send its messages again.
_KEPT_IDS = 200_000


class Subscription(Stream[Message]):
    """Yields each message of a topic that is published after its start, once."""

    def __init__(self, peer: Peer, topic: str, retry_for: float) -> None:
        super().__init__(peer, "/gossip", {"watch": True, "repeats": True, "topic": topic})
        self._had: OrderedDict[str, None] = OrderedDict()
        # The first event has the position from which the stream resumes.
        self._next_event(retry_for)

    def __enter__(self) -> Subscription:
        return self

    def __next__(self) -> Message:
        after_gap = False
        while True:
            kind, data = self._next_event()
            after_gap |= kind == "missed"
            if kind or data is None or data["id"] in self._had:
                continue
            self._had[data["id"]] = None
            if len(self._had) > _KEPT_IDS:
                self._had.popitem(last=False)
            return Message(data["id"], data["message"], data["origin"], data.get("incomplete", False), after_gap)
