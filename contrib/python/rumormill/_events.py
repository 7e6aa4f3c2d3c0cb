"""The server-sent events of a stream."""

from __future__ import annotations

import json
from typing import Any

#: The fields of an event by their names. `data` is parsed JSON, and `size` is the length of its text.
Event = dict[str, Any]


class EventParser:
    def __init__(self) -> None:
        # The fields of the event whose end has not arrived.
        self._fields: Event = {}

    def events_in(self, lines: str) -> list[Event]:
        """The events that these whole lines complete. The last line comes without its line break."""
        events, fields = [], self._fields
        for line in lines.split("\n"):
            name, _, value = line.rstrip("\r").partition(":")
            if name:
                fields[name] = value.removeprefix(" ")
            elif fields and not value:
                events.append(fields)
                fields = {}
        self._fields = fields

        # One call of the parser for all of them takes half the time of one call for each.
        with_data = [event for event in events if "data" in event]
        parsed = json.loads(f"[{','.join([event['data'] for event in with_data])}]")
        for event, data in zip(with_data, parsed, strict=True):
            event["data"], event["size"] = data, len(event["data"])
        return events
