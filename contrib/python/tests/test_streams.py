"""Watches and subscriptions whose program or peer does not keep up."""

import json
from collections.abc import Callable
from unittest import mock

import httpx
import rumormill
from network import TIMEOUT, PeerCase, in_thread, until
from proxy import Proxy
from rumormill import Change


def is_unavailable(watch: rumormill.Watch) -> str:
    """The text of the error of `values`, if there is one."""
    try:
        assert watch.values is not None
    except rumormill.Unavailable as error:
        return str(error)
    return ""


class StreamTest(PeerCase):
    def test_values_follow_without_an_iteration_and_a_dict_stays_as_it_was(self) -> None:
        client = self.peer.client()
        client.put("key", 0)
        with client.watch("") as watch:
            first = watch.values
            for value in [1, 2]:
                client.put("key", value)
            until("the values are current", lambda: watch.values == {"key": 2})
            self.assertEqual(json.dumps(first), '{"key": 0}')
            self.assertEqual([next(watch).value for _ in range(3)], [0, 1, 2])

    def test_values_raise_while_the_peer_is_dead_or_frozen(self) -> None:
        self.peer.connect().put("key", 1)
        with self.peer.client(retry_for=0).watch("") as watch:
            outages: list[tuple[Callable[[], object], Callable[[], object]]]
            outages = [(self.peer.freeze, self.peer.thaw), (self.peer.kill, self.peer.start)]
            for stop, resume in outages:
                stop()
                until("the values raise", lambda: is_unavailable(watch))
                resume()
                until("the values are back", lambda: not is_unavailable(watch))
                self.assertEqual(watch.values, {"key": 1})

    def test_values_wait_for_a_short_outage(self) -> None:
        proxy = Proxy(self)
        with rumormill.Client(proxy.address, retry_for=TIMEOUT).watch("") as watch:
            proxy.refusal = (502, "no peer")
            proxy.cut()
            until("the watch has noticed", lambda: len(proxy.requests) > 1)
            reader = in_thread(lambda: watch.values)
            self.peer.connect().put("key", 1)
            proxy.refusal = None
            self.assertEqual(reader.result(), {"key": 1})

    def test_the_values_of_a_closed_watch_come_with_a_word(self) -> None:
        self.peer.connect().put("key", 1)
        with self.peer.connect().watch("") as watch, self.peer.client().watch("") as released:
            pass
        with self.assertLogs("rumormill", "WARNING"):
            self.assertEqual(released.values, {"key": 1})
        self.assertRaisesRegex(rumormill.Refused, "is closed", lambda: watch.values)

    def test_a_stream_is_read_with_a_time_limit(self) -> None:
        client = self.peer.client()
        with client.watch("") as watch, client.subscribe("news") as messages:
            self.assertEqual([watch.next(0), messages.next(timeout=0.1)], [None, None])
            client.put("key", 1)
            sent = client.publish("news", "text")
            self.assertEqual(watch.next(TIMEOUT), Change("key", 1, []))
            self.assertEqual(messages.next(TIMEOUT), rumormill.Message(sent, "text", self.peer.address, False, False))
            self.peer.freeze()
            self.assertEqual([watch.next(0.1), messages.next(0.1)], [None, None])
        self.assertRaises(StopIteration, watch.next, 0)

    def test_a_refusal_is_raised_and_does_not_end_the_stream(self) -> None:
        proxy = Proxy(self)
        with rumormill.Client(proxy.address).watch("") as watch:
            proxy.refusal = (401, "wrong token")
            proxy.cut()
            self.assertRaisesRegex(rumormill.Refused, "wrong token", next, watch)
            self.peer.connect().put("key", 1)
            proxy.refusal = None
            until("the values are back", lambda: not is_unavailable(watch) and watch.values)
            self.assertEqual(next(watch), Change("key", 1, []))

    def test_a_dropped_stream_ends_its_connection(self) -> None:
        proxy = Proxy(self)
        client = rumormill.Client(proxy.address)
        streams = [client.watch(""), client.subscribe("news")]
        self.assertEqual(len(proxy.clients), 2)
        streams.clear()
        until("both have ended", lambda: not proxy.clients)

    def test_a_slow_subscriber_gets_each_message(self) -> None:
        payloads = [str(number) for number in range(300)]
        with self.peer.client().subscribe("news") as messages:
            body = {"topic": "news", "payloads": payloads}
            httpx.post(f"http://{self.peer.address}/gossip", json=body, trust_env=False, timeout=TIMEOUT)
            self.assertEqual([next(messages).payload for _ in payloads], payloads)

    def test_changes_beyond_the_queue_are_merged(self) -> None:
        client = self.peer.client()
        with client.watch("") as watch, mock.patch("rumormill._watch._QUEUE_BYTES", 1):
            for key, value in [("a", 1), ("a", 2), ("brief", 1), ("a", 3), ("b", 1)]:
                client.put(key, value)
            client.delete("brief")
            until("the values are current", lambda: watch.values == {"a": 3, "b": 1})
            changes = [(change.key, change.value) for change in iter(lambda: watch.next(0), None)]
            self.assertEqual(changes, [("a", 1), ("a", 3), ("b", 1)])

    def test_a_peer_that_is_too_old_is_named(self) -> None:
        proxy = Proxy(self)
        proxy.refusal = (400, 'unknown query parameter "changed"')
        proxy.code = "unknown_parameter"
        client = rumormill.Client(proxy.address, retry_for=0)
        self.assertRaisesRegex(rumormill.Refused, "upgrade the peer", client.watch, "")

    def test_a_change_does_not_copy_the_other_keys(self) -> None:
        client = self.peer.client()
        with client.watch("") as watch:
            # The address of the dict shows a copy on any machine, which time would not.
            address = id(watch.values)
            for value in range(3):
                client.put("key", value)
                self.assertEqual((next(watch).value, watch.values["key"], id(watch.values)), (value, value, address))
