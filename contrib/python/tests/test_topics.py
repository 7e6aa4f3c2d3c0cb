"""Subscriptions, with streams of their own and with a shared one."""

import asyncio
import itertools
import json
import threading
import unittest
import urllib.request
import uuid
from typing import Any
from unittest import mock

import httpx
import rumormill
from network import TIMEOUT, NetworkCase, PeerCase, in_thread, until
from proxy import Proxy
from rumormill import Gap, aio
from rumormill._backlogs import ReadAhead
from rumormill._fanout import Fanout, _Ids
from rumormill._subscription import ALWAYS_KEPT, MessageFeed
from rumormill._topics import Topics


def unread(subscription: rumormill.Subscription[Any]) -> list[str]:
    return ["gap" if item == Gap() else item.payload for item in iter(lambda: subscription.next(0), None)]


@mock.patch("rumormill._hub._OWN_STREAMS", 0)
class TopicTest(PeerCase):
    def assert_each_gets_its_topics(self, client: rumormill.Client) -> None:
        with client.subscribe(["news", "room/1"], prefix="room/") as many, client.subscribe("room/*") as plain:
            for mistake in ["", "ü" * 128]:
                self.assertRaisesRegex(rumormill.Refused, "1 to 255 bytes", client.subscribe, mistake)
            for topic in ["newsletter", "room", "room/1", "news", "room/*"]:
                client.publish(topic, "text")
            self.assertEqual([next(many).topic for _ in range(3)], ["room/1", "news", "room/*"])
            self.assertEqual(next(plain).topic, "room/*")

    def test_a_subscription_has_several_topics_and_prefixes(self) -> None:
        self.assert_each_gets_its_topics(self.peer.connect())
        self.assertRaisesRegex(ValueError, "needs a topic or a prefix", self.peer.connect().subscribe, [])

    def test_none_selects_all_messages_even_those_without_a_topic(self) -> None:
        client, web = self.peer.connect(), urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with client.subscribe(prefix="") as topics, client.subscribe(None) as everything, client.subscribe("other"):
            web.open(f"http://{self.peer.address}/gossip", b'{"payload": "text"}', TIMEOUT).close()
            client.publish("news", "text")
            # The peer publishes sample messages too.
            ours = (message.topic for message in everything if message.payload == "text")
            self.assertEqual([next(ours), next(ours), next(topics).topic], ["", "news", "news"])

    def test_subscriptions_that_come_and_go_cost_another_no_message(self) -> None:
        client = self.peer.connect()
        with client.subscribe("news", gaps=True) as news:
            sent = in_thread(lambda: [client.publish("news", "text") for _ in range(300)])
            for number in itertools.takewhile(lambda _: not sent.done(), itertools.count()):
                client.publish(str(number), "before")
                with client.subscribe(str(number)) as room:
                    self.assertEqual(client.publish(str(number), "after"), next(room).id)
            self.assertEqual([getattr(next(news), "id", "gap") for _ in range(300)], sent.result())

    @mock.patch("rumormill._waiting.LONGEST_SLEEP", 0.001)
    def test_a_reader_that_waits_does_not_poll(self) -> None:
        async def wait() -> None:
            await (await aio.connect(self.peer.address).subscribe("quiet")).next(0.3)

        with mock.patch("rumormill._stream.Feed.has_news", return_value=False) as checks:
            asyncio.run(wait())
            in_thread(lambda: self.peer.connect().subscribe("quiet").next(0.3)).result()
        self.assertIn(checks.call_count, range(2, 12))

    def test_the_topic_of_a_closed_subscription_leaves_the_filter(self) -> None:
        proxy, publisher = Proxy(self), self.peer.connect()
        client = rumormill.connect(proxy.address)
        with client.subscribe("quiet"):
            with client.subscribe("busy"):
                self.assertIn("topic=busy&topic=quiet", proxy.requests[-1])
            until("it has left", lambda: publisher.publish("busy", "text") and "busy" not in proxy.requests[-1])

    @mock.patch("rumormill._backlogs._MOST_BYTES", 20_000)
    def test_an_unread_subscription_holds_up_nobody_and_gets_a_gap(self) -> None:
        client, payloads = self.peer.connect(), [str(number) for number in range(200)]
        with client.subscribe("busy", gaps=True) as slow, client.subscribe("quiet") as quiet:
            with client.subscribe("busy") as reader:
                client.publish("quiet", "kept")
                for payload in payloads:
                    self.assertEqual(client.publish("busy", payload), next(reader).id)
            # Once this has begun, the thread is done with all earlier messages.
            client.subscribe("other").close()
            kept = unread(slow)
            self.assertEqual([kept, unread(quiet)], [[*payloads[:64], "gap", *payloads[65 - len(kept) :]], ["kept"]])
            self.assertLess(len(kept), 150)


@mock.patch("rumormill._hub._OWN_STREAMS", 0)
@mock.patch("rumormill._backlogs._MOST_BYTES", 200_000)
class BacklogTest(PeerCase):
    def publish(self, client: rumormill.Client, topic: str, payloads: list[str]) -> None:
        """Publishes to a subscription that reads each message at once."""
        with client.subscribe(topic) as reader:
            for payload in payloads:
                self.assertEqual(client.publish(topic, payload), next(reader).id)

    def assert_has(self, subscription: rumormill.Subscription[Any], payloads: list[str]) -> None:
        for payload in payloads:
            self.assertEqual(getattr(next(subscription), "payload", "gap"), payload)

    def test_read_messages_do_not_count_and_shared_ones_count_once(self) -> None:
        client, payloads = self.peer.connect(), [str(number) for number in range(100)]
        slow = [client.subscribe("quiet", gaps=True) for _ in range(20)]
        self.publish(client, "quiet", payloads)
        self.publish(client, "busy", ["x" * 50_000] * 20)
        for subscription in slow:
            self.assert_has(subscription, payloads)

    def test_the_largest_backlog_is_cut_first(self) -> None:
        client, payloads = self.peer.connect(), [f"{number:3000}" for number in range(84)]
        with client.subscribe("large") as large, client.subscribe("small", gaps=True) as small:
            # Each backlog alone is within the limit.
            self.publish(client, "large", ["first"] * 64 + [str(number) * 45_000 for number in range(4)])
            until("all have arrived", lambda: len(large._feed.items) == 68)
            self.publish(client, "small", payloads)
            until("all have arrived", lambda: len(small._feed.items) == 84)
            self.assert_has(small, payloads)
            self.assert_has(large, ["first"] * 64)
            rest = [(message.payload[0], message.after_gap) for message in itertools.islice(large, 2)]
            self.assertEqual(rest, [("2", True), ("3", False)])


class OwnStreamTest(PeerCase):
    @mock.patch("rumormill._fanout._BUSY_BYTES", 0)
    def test_the_first_subscriptions_never_resume_which_a_balancer_could_turn_into_a_gap(self) -> None:
        proxy, publisher = Proxy(self), self.peer.connect()
        client = rumormill.connect(proxy.address)
        subscriptions = [client.subscribe(str(number)) for number in range(8)]
        for number, subscription in enumerate(subscriptions):
            for _ in range(2):
                self.assertEqual(publisher.publish(str(number), "text"), next(subscription).id)
        self.assertEqual(proxy.connections, 8)
        self.assertEqual([line.count("topic=") for line in proxy.requests], [1] * 8)

    @mock.patch("rumormill._backlogs._MOST_BYTES", 20_000)
    @mock.patch("rumormill._backlogs._READ_AHEAD_BYTES", 20_000)
    def test_an_unread_subscription_leaves_further_messages_at_the_peer(self) -> None:
        client, payloads = self.peer.connect(), [str(number) for number in range(200)]
        with client.subscribe("busy", gaps=True) as slow, client.subscribe("busy") as reader:
            with client.subscribe("busy") as closed:
                for payload in payloads:
                    self.assertEqual(client.publish("busy", payload), next(reader).id)
                until("both have paused", lambda: len(slow._feed.items) == len(closed._feed.items) == 64)
            with client.subscribe("quiet") as successor:
                self.assertEqual(client.publish("quiet", "text"), next(successor).id)
            self.assertEqual([getattr(slow.next(TIMEOUT), "payload", "gap") for _ in payloads], payloads)

    def test_a_stream_that_is_behind_holds_up_none_of_the_first_subscriptions(self) -> None:
        def deliver(fanout: Fanout, text: str) -> None:
            if '"busy"' in text:
                done.wait()
            real_deliver(fanout, text)

        client, done, real_deliver = self.peer.connect(), threading.Event(), Fanout.deliver
        self.addCleanup(done.set)
        # A closed subscription leaves its stream to a later one.
        for _ in range(10):
            client.subscribe("earlier").close()
        busy, *quiet, further = map(client.subscribe, ["busy", *["quiet"] * 7, "busy"])
        with busy, further, mock.patch.object(Fanout, "deliver", deliver):
            client.publish("busy", "text")
            client.publish("quiet", "text")
            for subscription in quiet:
                self.assertIsNotNone(subscription.next(TIMEOUT))


class BusyTest(PeerCase):
    def flood(self, topic: str) -> list[str]:
        payloads = [str(number) for number in range(3000)]
        for first in range(0, len(payloads), 1000):
            body = {"topic": topic, "payloads": payloads[first : first + 1000]}
            httpx.post(f"http://{self.peer.address}/gossip", json=body, trust_env=False, timeout=TIMEOUT)
        return payloads

    def test_a_busy_topic_holds_up_no_other_subscription_and_loses_nothing(self) -> None:
        def deliver(fanout: Fanout, text: str) -> None:
            # The stream of the busy topic falls behind for good.
            if '"message":"2900"' in text:
                done.wait()
            real_deliver(fanout, text)

        client, done, real_deliver = self.peer.connect(), threading.Event(), Fanout.deliver
        self.addCleanup(done.set)
        *_, busy, twin, alarms = [
            client.subscribe(topic, gaps=True) for topic in [*"abcdefghi", "busy", "busy", "fire"]
        ]
        with mock.patch.object(Fanout, "deliver", deliver):
            payloads = self.flood("busy")
            self.assertEqual(client.publish("fire", "text"), getattr(alarms.next(TIMEOUT), "id", "none"))
            self.assertLessEqual(len(busy._feed.items), 2900)

        done.set()
        client.publish("busy", "last")
        for subscription in [busy, twin]:
            received = [getattr(subscription.next(TIMEOUT), "payload", "gap") for _ in range(3001)]
            self.assertEqual(received, [*payloads, "last"])

    @mock.patch("rumormill._hub._OWN_STREAMS", 0)
    @mock.patch("rumormill._backlogs._READ_AHEAD_BYTES", 0)
    def test_a_subscription_that_has_moved_leaves_its_unread_messages_to_the_peer(self) -> None:
        client = self.peer.connect()
        kept_by_client = client._hubs.get()._shared.backlogs.feeds
        with client.subscribe("quiet"), client.subscribe("busy") as busy:
            payloads = self.flood("busy")
            until("its stream may pause", lambda: busy._feed not in kept_by_client)
            self.assertEqual([getattr(busy.next(TIMEOUT), "payload", "gap") for _ in payloads], payloads)

    @mock.patch("rumormill._hub._OWN_STREAMS", 0)
    def test_a_subscription_stays_on_the_shared_stream_without_room_or_a_thread(self) -> None:
        client = self.peer.connect()
        with client.subscribe("quiet"), client.subscribe("busy", gaps=True) as busy:
            for lack in [
                mock.patch("rumormill._budget.Share.has_room", return_value=False),
                mock.patch("threading.Thread.start", side_effect=RuntimeError),
            ]:
                with lack as attempts:
                    payloads = self.flood("busy")
                    self.assertEqual([getattr(busy.next(TIMEOUT), "payload", "gap") for _ in payloads], payloads)
                self.assertTrue(attempts.called)
            # Each attempt to start a thread costs the shared stream its connection.
            self.assertLess(attempts.call_count, 10)


@mock.patch("rumormill._hub._OWN_STREAMS", 0)
class RestartTest(NetworkCase):
    def test_a_gap_comes_at_once_and_no_message_from_before_a_subscription_follows(self) -> None:
        client, publisher = self.peer.connect(), self.other.connect()
        with client.subscribe("quiet", gaps=True) as quiet, client.subscribe("news") as news:
            publisher.publish("room", "before")
            self.assertEqual(publisher.publish("news", "before"), next(news).id)
            # The age of a fetched message lacks its time on the link, so this one has to be clearly older.
            self.assertIsNone(quiet.next(3))
            with client.subscribe("room") as room:
                self.peer.kill()
                publisher.publish("room", "while away")
                self.peer.start()
                self.assertEqual(quiet.next(TIMEOUT), Gap())
                message = next(room)
                self.assertEqual([message.payload, message.after_gap, unread(news)], ["while away", True, []])


class PartTest(unittest.TestCase):
    def test_a_shortened_filter_covers_its_topics_and_fits_a_request(self) -> None:
        for names in [
            [f"room/{number}" for number in range(5000)],
            [f"user/{uuid.uuid5(uuid.NAMESPACE_URL, str(number))}" for number in range(200)],
            [chr(0x4E00 + number) for number in range(300)],
        ]:
            topics = Topics.of([*names, "a"], "job/")
            short = topics.shortened()
            self.assertEqual([short.covers(topics), short._is_too_long()], [True, False])
            self.assertEqual(short.covers(Topics.of("other", ())), len(names[0]) == 1)

    def test_a_backlog_is_measured_beside_its_reader(self) -> None:
        """Only a Python without the GIL runs both at once."""
        feed = MessageFeed(mock.Mock(), Topics.of("news", ()), wants_gaps=False, retry_for=0)
        messages = [rumormill.Message(str(number), "", "", False, False) for number in range(50_000)]
        feed.items.extend(messages)
        self.assertEqual(feed.backlog(), messages[ALWAYS_KEPT:])

        def read() -> rumormill.Message:
            feed.wakeup.wait_for(feed.has_news)
            message: rumormill.Message = feed.items.popleft()
            return message

        reader = in_thread(lambda: [read() for _ in messages])
        while not reader.done():
            feed.backlog()
        self.assertEqual(reader.result(), messages)

    def test_a_subscription_that_moves_takes_only_its_own_ids_along(self) -> None:
        def deliver(fanout: Fanout, topic: str, key: str) -> None:
            fanout.deliver(json.dumps({"id": key, "message": "", "origin": "peer", "topic": topic}))

        shared = Fanout(ReadAhead())
        busy, quiet = (MessageFeed(mock.Mock(), Topics.of(topic, ()), False, 0) for topic in ["busy", "quiet"])
        for feed in [busy, quiet]:
            feed.mark_working()
            shared.add(feed)
        deliver(shared, "busy", "1")
        deliver(shared, "quiet", "2")

        own = shared.successor([busy], ReadAhead())
        self.assertEqual(own._had._count, 1)

        # A restarted peer sends the first message again.
        own.add(busy)
        deliver(own, "busy", "1")
        deliver(own, "busy", "3")
        self.assertEqual([message.id for message in busy.items], ["1", "3"])

    @mock.patch("rumormill._fanout._KEPT_IDS", 50)
    def test_a_busy_origin_displaces_only_its_own_ids(self) -> None:
        ids = _Ids()
        messages = [rumormill.Message(str(n), "", "busy" if n else "quiet", False, False) for n in range(200)]
        self.assertTrue(all(map(ids.add, messages)))
        self.assertEqual([ids.add(messages[number]) for number in [0, 199, 1]], [False, False, True])
