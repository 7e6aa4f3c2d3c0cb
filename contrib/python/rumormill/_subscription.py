"""The messages of a topic."""

from __future__ import annotations

import json
from collections import OrderedDict
from collections.abc import Iterator

from ._data import Message
from ._peer import Peer
from ._stream import Feed, Stream

# Number of messages whose ids a subscription keeps. A restarted peer may send its messages again.
_KEPT_IDS = 200_000
# Number of messages that are read ahead of the program. Each may have 1 MiB. The peer keeps the later ones.
_READ_AHEAD = 64


class MessageFeed(Feed[Message]):
    def __init__(self, peer: Peer, topic: str, retry_for: float) -> None:
        query = {"watch": True, "repeats": True, "topic": topic}
        super().__init__(peer, f"the subscription to {topic!r}", "/gossip", query, retry_for)
        self._had: OrderedDict[str, None] = OrderedDict()
        self._after_gap = False

    def prepare_item(self) -> bool:
        if len(self.items) == _READ_AHEAD // 2:
            self.wakeup.notify()
        return bool(self.items)

    def _read(self, events: Iterator[dict[str, str]]) -> None:
        # The first event has the position from which the stream resumes.
        for event in filter(None, events):
            self._after_gap |= event.get("event") == "missed"
            if "data" in event and "event" not in event:
                self._add(event["data"])
            self._last_id = event.get("id", self._last_id)
            self._mark_working()
            if len(self.items) >= _READ_AHEAD:
                self.wakeup.wait_for(lambda: len(self.items) <= _READ_AHEAD // 2 or not self._is_wanted())
            if not self._is_wanted():
                return

    def _add(self, text: str) -> None:
        data = json.loads(text)
        if data["id"] in self._had:
            return
        incomplete = data.get("incomplete", False)
        self.items.append(Message(data["id"], data["message"], data["origin"], incomplete, self._after_gap))
        self._had[data["id"]], self._after_gap = None, False
        if len(self._had) > _KEPT_IDS:
            self._had.popitem(last=False)


class Subscription(Stream[Message]):
    """Yields each message of a topic that is published after its start, once."""

    def __init__(self, peer: Peer, topic: str, retry_for: float) -> None:
        super().__init__(MessageFeed(peer, topic, retry_for))

    def __enter__(self) -> Subscription:
        return self
