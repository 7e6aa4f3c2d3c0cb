"""Payloads of bytes, unordered messages, and the batches in which messages arrive."""

import asyncio
import dataclasses
import pickle
import random
from typing import Any
from unittest import mock

import rumormill
from network import TIMEOUT, NetworkCase, PeerCase, until
from proxy import Proxy
from rumormill import Gap, Message, aio
from rumormill._hub import _Reader

NOT_TEXT = b"\x08\x96\x01\xff"


class BytesTest(NetworkCase):
    def test_any_bytes_reach_another_peer_unchanged(self) -> None:
        payloads = [
            NOT_TEXT,
            bytes(range(256)),
            b"",
            b"\0\r\n",
            "ü\ufffd".encode(),
            random.Random(1).randbytes((1 << 20) - 300),
        ]
        publisher = self.other.connect()
        with self.peer.connect().subscribe("news") as news:
            sent = [publisher.publish("news", payload) for payload in payloads]
            sent += publisher.publish_many("news", payloads * 2)
            received = [next(news) for _ in sent]
        self.assertEqual([message.id for message in received], sent)
        self.assertEqual([message.data for message in received], payloads * 3)
        self.assertEqual([message.is_text for message in received], [False, False, True, True, True, False] * 3)

    def test_a_string_that_needs_many_escapes_arrives_as_text(self) -> None:
        zeros = "\0" * 1_000_000
        client = self.peer.connect()
        with client.subscribe("news") as news:
            sent = [client.publish("news", zeros), *client.publish_many("news", ["a", zeros])]
            self.assertEqual([next(news).payload for _ in sent], [zeros, "a", zeros])

    def test_asyncio_keeps_the_order_of_strings_and_bytes(self) -> None:
        async def main() -> list[bytes]:
            async with aio.connect(self.peer.address) as client, client.subscribe("news") as news:
                sent = [await client.publish("news", bytearray(NOT_TEXT))]
                sent += await client.publish_many("news", ["YQ==", "ü", NOT_TEXT, memoryview(b"YQ=="), "last"])
                return [(await anext(news)).data for _ in sent]

        self.assertEqual(asyncio.run(main()), [NOT_TEXT, b"YQ==", "ü".encode(), NOT_TEXT, b"YQ==", b"last"])


class MessageTest(PeerCase):
    def test_a_program_for_text_sees_the_same_fields_and_always_a_string(self) -> None:
        client = self.peer.connect()
        with client.subscribe("news") as news:
            sent = client.publish_many("news", ["text", NOT_TEXT])
            text, binary = next(news), next(news)

        fields = {"id": sent[0], "payload": "text", "origin": self.peer.address, "topic": "news"}
        self.assertEqual(dataclasses.asdict(text), {**fields, "incomplete": False, "after_gap": False})
        self.assertEqual(binary.payload, "\x08\ufffd\x01\ufffd")
        self.assertEqual(pickle.loads(pickle.dumps(binary)).data, NOT_TEXT)

    def test_an_error_counts_the_strings_and_bytes_before_it(self) -> None:
        with self.assertRaises(rumormill.Refused) as raised:
            self.peer.connect().publish_many("news", ["a", "b", NOT_TEXT, "x" * (3 << 20), NOT_TEXT])
        self.assertEqual(raised.exception.done, 3)

    @mock.patch("rumormill._backlogs._MOST_BYTES", 200_000)
    def test_bytes_count_as_backlog_and_survive_a_gap(self) -> None:
        # Each message takes 75 kB: 25 kB as bytes, and twice that as a string.
        client, payloads = self.peer.connect(), [bytes([0xF8 + number]) * 25_000 for number in range(3)]
        with client.subscribe("news") as slow:
            client.publish_many("news", payloads)
            until("the backlog is cut", lambda: any(message.after_gap for message in slow._feed.items.copy()))
            message = next(slow)
            self.assertEqual([message.data, message.after_gap], [payloads[2], True])

    def test_only_a_message_that_asks_for_it_is_unordered(self) -> None:
        async def publish_in_task(client: aio.Client) -> list[str]:
            async with client:
                first = await client.publish("news", "d", unordered=True)
                return [first, *await client.publish_many("news", [b"e"], unordered=True)]

        proxy = Proxy(self)
        with rumormill.connect(proxy.address) as client, self.peer.connect().subscribe("news") as news:
            sent = [client.publish("news", "a"), client.publish("news", "b", unordered=True)]
            sent += client.publish_many("news", ["c"], unordered=True)
            sent += asyncio.run(publish_in_task(aio.connect(proxy.address)))
            self.assertCountEqual([next(news).id for _ in sent], sent)
        self.assertEqual([line.split()[1] for line in proxy.requests], ["/gossip", *["/gossip?unordered=true"] * 4])


@mock.patch("rumormill._hub._FEW_HUBS", 1)
class BatchTest(PeerCase):
    def test_a_list_arrives_in_few_events(self) -> None:
        client = self.peer.connect()
        with mock.patch.object(_Reader, "_deliver", autospec=True, side_effect=_Reader._deliver) as deliver:
            with client.subscribe("news") as news:
                sent = client.publish_many("news", ["text"] * 5000)
                self.assertEqual([next(news).id for _ in sent], sent)
        self.assertLess(deliver.call_count, 50)

    def test_each_subscription_gets_its_part_of_a_batch_in_order(self) -> None:
        def deliver(reader: _Reader, batch: dict[str, Any]) -> None:
            # Only concurrent publishers would make the peer mix topics, and not reliably.
            real_deliver(
                reader, {**batch, "messages": [{**item, "topic": item["message"][0]} for item in batch["messages"]]}
            )

        client, real_deliver = self.peer.connect(), _Reader._deliver
        with client.subscribe("a") as one, client.subscribe(["a", "b"]) as both:
            with mock.patch.object(_Reader, "_deliver", deliver):
                client.publish_many("a", ["a1", "b2", "b3", "c4", "a5", "b6", "a7"])
                self.assertEqual([next(one).payload for _ in range(3)], ["a1", "a5", "a7"])
                self.assertEqual([next(both).payload for _ in range(6)], ["a1", "b2", "b3", "a5", "b6", "a7"])

    def test_only_the_first_message_of_a_batch_follows_a_gap(self) -> None:
        client = self.peer.connect()
        with client.subscribe("news", gaps=True) as news:
            self.peer.kill()
            self.peer.start()
            self.assertEqual(news.next(TIMEOUT), Gap())
            client.publish_many("news", ["a", "b", "c"])
            received = [news.next(TIMEOUT) for _ in range(3)]
        self.assertEqual([item.after_gap for item in received if isinstance(item, Message)], [True, False, False])
