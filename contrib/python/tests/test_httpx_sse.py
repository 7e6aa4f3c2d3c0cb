"""A peer's streams with the usual library for server-sent events, and its default timeout."""

import threading

import httpx
from httpx_sse import connect_sse
from network import NetworkCase


class QuietStreamTest(NetworkCase):
    def test_each_event_of_a_quiet_stream_has_an_id_and_json(self) -> None:
        url, events = f"http://{self.peer.address}/kvs?watch=true&prefix=quiet", []
        with httpx.Client(trust_env=False) as client, connect_sse(client, "GET", url) as source:
            threading.Timer(7, self.peer.client().put, ["quiet", 1]).start()
            for event in source.iter_sse():
                events.append((event.event, bool(event.id), event.json().get("value")))
                if event.event == "message":
                    break
        self.assertEqual(events, [("position", True, None), ("message", True, 1)])
