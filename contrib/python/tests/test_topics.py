"""Subscriptions, and the streams that they share."""

import asyncio
import itertools
import sys
import threading
import unittest
import urllib.request
import uuid
from collections import Counter
from typing import Any
from unittest import mock

import rumormill
from network import TIMEOUT, NetworkCase, PeerCase, in_thread, until
from proxy import Proxy
from rumormill import Gap, aio
from rumormill._backlogs import _ITEM_BYTES
from rumormill._fanout import Ids
from rumormill._hub import _Reader
from rumormill._subscription import MessageFeed
from rumormill._topics import Topics, filter_for


def unread(subscription: rumormill.Subscription[Any]) -> list[str]:
    return ["gap" if item == Gap() else item.payload for item in iter(lambda: subscription.next(0), None)]


def has_payload(batch: dict[str, Any], payload: str) -> bool:
    return any(item["message"] == payload for item in batch["messages"])


@mock.patch("rumormill._hub._FEW_HUBS", 1)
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
            self.assertEqual([kept, unread(quiet)], [["gap", *payloads[1 - len(kept) :]], ["kept"]])
            self.assertIn(len(kept), range(20, 70))


@mock.patch("rumormill._hub._FEW_HUBS", 1)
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
        client, payloads = self.peer.connect(), [f"{number:3000}" for number in range(20)]
        with client.subscribe("large") as large, client.subscribe("small", gaps=True) as small:
            # Each backlog alone is within the limit.
            self.publish(client, "large", [str(number) * 45_000 for number in range(4)])
            until("all have arrived", lambda: len(large._feed.items) == 4)
            self.publish(client, "small", payloads)
            until("all have arrived", lambda: len(small._feed.items) == 20)
            self.assert_has(small, payloads)
            rest = [(message.payload[0], message.after_gap) for message in itertools.islice(large, 2)]
            self.assertEqual(rest, [("2", True), ("3", False)])

    def test_the_limit_holds_for_all_streams_together(self) -> None:
        client = self.peer.connect()
        with mock.patch("rumormill._hub._FEW_HUBS", 8):
            idle = [client.subscribe(str(number)) for number in range(8)]
        for number in range(8):
            self.publish(client, str(number), ["x" * 10_000] * 10)
        self.assertIn(sum(len(unread(subscription)) for subscription in idle), range(10, 24))


class StreamsTest(PeerCase):
    def count_reads(self) -> Counter[str]:
        """The number of messages that the clients parse from now on, by topic. They hold `delivering` meanwhile."""

        def deliver(reader: _Reader, data: dict[str, Any]) -> None:
            with self.delivering:
                reads.update(item.get("topic", "") for item in data["messages"])
                real_deliver(reader, data)

        self.delivering = threading.Lock()
        reads, real_deliver = Counter[str](), _Reader._deliver
        patch = mock.patch.object(_Reader, "_deliver", deliver)
        patch.start()
        self.addCleanup(patch.stop)
        return reads

    def flood(self, topic: str, count: int = 3000, batch: int = 3000) -> list[str]:
        """No event has more than `batch` of the messages."""
        payloads, publisher = [str(number) for number in range(count)], self.peer.connect()
        for start in range(0, count, batch):
            publisher.publish_many(topic, payloads[start : start + batch])
        return payloads

    def assert_gets(self, subscription: rumormill.Subscription[Any], payloads: list[str]) -> None:
        self.assertEqual([getattr(subscription.next(TIMEOUT), "payload", "gap") for _ in payloads], payloads)

    def test_the_first_subscriptions_never_resume_which_a_balancer_could_turn_into_a_gap(self) -> None:
        proxy, publisher = Proxy(self), self.peer.connect()
        client = rumormill.connect(proxy.address)
        subscriptions = [client.subscribe(str(number)) for number in range(8)]
        for number, subscription in enumerate(subscriptions):
            self.assertEqual(publisher.publish(str(number), "text"), next(subscription).id)
        self.assertEqual(proxy.connections, 8)
        self.assertEqual([line.count("topic=") for line in proxy.requests], [1] * 8)

    def test_a_message_is_read_once_however_many_subscriptions_want_it(self) -> None:
        client, reads = self.peer.connect(), self.count_reads()
        quiet, viewers = [client.subscribe(f"quiet/{number}") for number in range(20)], []
        for number in range(4):
            viewers += [client.subscribe("live"), client.subscribe(["live", str(number)], prefix="li")]
            payloads = self.flood("live", 1000)
            for viewer in viewers:
                self.assert_gets(viewer, payloads)

            # The viewers may move to a new stream after the last message. One that began meanwhile would stay behind.
            until("the move is over", lambda: not self.delivering.locked())
        self.assertEqual([reads, unread(quiet[0])], [{"live": 4000}, []])

    def test_no_topic_is_read_beside_a_thousand_followed_ones(self) -> None:
        client, reads = self.peer.connect(), self.count_reads()
        with mock.patch("rumormill._hub._FEW_HUBS", 1):
            rooms = [client.subscribe(f"room/{number}") for number in range(1000)]
        self.flood("room/5000")
        for number, room in enumerate(rooms):
            self.assertEqual(client.publish(f"room/{number}", "text"), next(room).id)
        self.assertEqual([reads.total(), len(client._hubs.get().share.users)], [1000, 5])

    def test_a_busy_topic_leaves_the_filter_of_a_subscription_with_too_many_topics(self) -> None:
        client, reads = self.peer.connect(), self.count_reads()
        with client.subscribe([f"room/{number}" for number in range(1000)], gaps=True) as rooms:
            self.flood("room/5000", batch=64)
            sent = [client.publish(f"room/{number}", "text") for number in [500, 50, 999]]
            self.assertEqual([getattr(next(rooms), "id", "gap") for _ in sent], sent)
        self.assertEqual(reads["room/5000"], 256)

    @mock.patch("rumormill._backlogs._MOST_BYTES", 50_000)
    @mock.patch("rumormill._hub._READ_AHEAD_BYTES", 20_000)
    def test_an_unread_stream_leaves_further_messages_at_the_peer(self) -> None:
        client, reads = self.peer.connect(), self.count_reads()
        with client.subscribe("busy", gaps=True) as slow:
            payloads = self.flood("busy", batch=5)

            # It pauses after the batch that reaches the limit. The size of a string depends on Python's version.
            sizes = itertools.accumulate(_ITEM_BYTES + sys.getsizeof(payload) for payload in payloads)
            ahead = next(count for count, size in enumerate(sizes, 1) if size >= 20_000)
            until("it has read ahead", lambda: reads["busy"] >= ahead)

            with client.subscribe("quiet") as quiet:
                self.assertEqual(client.publish("quiet", "text"), next(quiet).id)
            self.assertLess(reads["busy"], ahead + 5)
            self.assert_gets(slow, payloads)

    @mock.patch("rumormill._hub._READ_AHEAD_BYTES", 20_000)
    def test_a_stream_that_is_behind_holds_up_no_other_one_and_gets_no_further_topics(self) -> None:
        def deliver(reader: _Reader, data: dict[str, Any]) -> None:
            if has_payload(data, "100"):
                done.wait()
            real_deliver(reader, data)

        client, done, real_deliver = self.peer.connect(), threading.Event(), _Reader._deliver
        self.addCleanup(done.set)
        busy, *quiet = [client.subscribe(topic) for topic in ["busy", *"abcdefg"]]
        with mock.patch.object(_Reader, "_deliver", deliver):
            self.assert_gets(busy, self.flood("busy", batch=100)[:100])
            quiet += [client.subscribe(topic) for topic in "hijklmnop"]
            for topic, subscription in zip("abcdefghijklmnop", quiet, strict=True):
                self.assertEqual(client.publish(topic, "text"), next(subscription).id)

    @mock.patch("rumormill._hub._FEW_HUBS", 1)
    @mock.patch("rumormill._traffic._SECOND", 1 << 60)
    def test_quiet_topics_do_not_wait_behind_a_flood(self) -> None:
        def deliver(reader: _Reader, data: dict[str, Any]) -> None:
            if has_payload(data, "2500"):
                may_go_on.wait()
            real_deliver(reader, data)

        may_go_on, real_deliver = threading.Event(), _Reader._deliver
        self.addCleanup(may_go_on.set)
        for selection in ["busy", None]:
            may_go_on.clear()
            with self.peer.connect() as client, mock.patch.object(_Reader, "_deliver", deliver):
                early = client.subscribe("early", gaps=True)
                with client.subscribe(selection, gaps=True) as busy, early:
                    payloads = self.flood("busy")
                    self.assertEqual(client.publish("early", "text"), getattr(early.next(TIMEOUT), "id", None))
                    with client.subscribe("late") as late:
                        self.assertEqual(client.publish("late", "text"), next(late).id)

                    may_go_on.set()
                    # The peer publishes sample messages too.
                    ours = (item for item in busy if getattr(item, "topic", "busy") == "busy")
                    self.assertEqual([getattr(next(ours), "payload", "gap") for _ in payloads], payloads)

    @mock.patch("rumormill._hub._FEW_HUBS", 1)
    @mock.patch("rumormill._traffic._SECOND", 1 << 60)
    def test_a_flood_stays_on_its_stream_without_a_further_thread(self) -> None:
        client = self.peer.connect()
        with client.subscribe("quiet"), client.subscribe("busy", gaps=True) as busy:
            with mock.patch("threading.Thread.start", side_effect=RuntimeError) as start:
                self.assert_gets(busy, self.flood("busy"))
            self.assertEqual([start.called, len(client._hubs.get().share.users)], [True, 1])

    @mock.patch("rumormill._budget.Share.has_room", lambda share: not share.users)
    def test_without_a_further_file_a_full_stream_takes_more_topics(self) -> None:
        client = self.peer.connect()
        rooms = [client.subscribe([f"{floor}/{room}" for room in range(200)]) for floor in range(3)]
        for floor, subscription in enumerate(rooms):
            self.assertEqual(client.publish(f"{floor}/199", "text"), next(subscription).id)
        self.assertEqual(len(client._hubs.get().share.users), 1)


@mock.patch("rumormill._hub._FEW_HUBS", 1)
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

    @mock.patch("rumormill._traffic._FLOOD_BYTES", 20_000)
    def test_a_subscription_that_has_moved_gets_no_message_twice(self) -> None:
        client, publisher = self.peer.connect(), self.other.connect()
        with client.subscribe("quiet"), client.subscribe("busy") as busy:
            for payload in ["small", "x" * 20_000, "small"]:
                self.assertEqual(publisher.publish("busy", payload), next(busy).id)
            self.assertEqual(len(client._hubs.get().share.users), 2)

            self.peer.kill()
            sent = publisher.publish("busy", "while away")
            self.peer.start()
            self.assertEqual(next(busy).id, sent)

    @mock.patch("rumormill._fanout._KEPT_IDS", 500)
    def test_a_restarted_peer_repeats_no_message_whose_id_was_evicted(self) -> None:
        client, publisher = self.peer.connect(), self.other.connect()
        with client.subscribe("news") as news:
            for _ in range(10):
                sent = publisher.publish_many("news", ["before"] * 200)
                self.assertEqual([next(news).id for _ in sent], sent)

            self.peer.kill()
            publisher.publish("news", "while away")
            self.peer.start()
            message = next(news)
            self.assertEqual([message.payload, message.after_gap], ["while away", True])

    def test_an_old_message_that_a_restarted_peer_takes_for_newer_does_not_come(self) -> None:
        def deliver(reader: _Reader, data: dict[str, Any]) -> None:
            # The age of a fetched message lacks its time on links, which is a second here.
            real_deliver(reader, {**data, "clock": data["clock"] + 1_000_000})

        client, publisher, real_deliver = self.peer.connect(), self.other.connect(), _Reader._deliver
        with client.subscribe("news") as news:
            publisher.publish("room", "before")
            self.assertEqual(publisher.publish("news", "before"), next(news).id)
            self.assertIsNone(news.next(0.01))
            with client.subscribe("room") as room:
                self.assertEqual(publisher.publish("room", "first"), next(room).id)
                self.peer.kill()
                publisher.publish("room", "while away")
                with mock.patch.object(_Reader, "_deliver", deliver):
                    self.peer.start()
                    self.assertEqual(next(room).payload, "while away")


class PartTest(unittest.TestCase):
    def test_a_shortened_filter_covers_its_topics_and_fits_a_request(self) -> None:
        for names in [
            [f"room/{number}" for number in range(5000)],
            [f"user/{uuid.uuid5(uuid.NAMESPACE_URL, str(number))}" for number in range(200)],
            [chr(0x4E00 + number) for number in range(300)],
        ]:
            topics = Topics.of([*names, "a"], "job/")
            short = filter_for(topics, ())
            self.assertEqual([short.covers(topics), short.size <= 1], [True, True])
            self.assertEqual(short.covers(Topics.of("other", ())), len(names[0]) == 1)

    def test_a_shortened_filter_leaves_out_the_last_avoided_topics(self) -> None:
        topics = Topics.of([f"room/{number}" for number in range(20_000)], "room/7/")
        avoided = (*(f"room/{number}x" for number in range(10_000, 20_000, 700)), "room/7x", "room/")
        short = filter_for(topics, avoided)
        self.assertEqual([short.covers(topics), short.size <= 1], [True, True])
        self.assertEqual([short.covers(Topics.of(topic, ())) for topic in avoided[-6:]], [False] * 6)

    def test_a_backlog_is_measured_beside_its_reader(self) -> None:
        """Only a Python without the GIL runs both at once."""
        feed = MessageFeed(mock.Mock(), Topics.of("news", ()), wants_gaps=False, retry_for=0)
        messages = [rumormill.Message(str(number), "", "", False, False) for number in range(50_000)]
        feed.items.extend(messages)
        self.assertEqual(feed.backlog(), messages)

        def read() -> rumormill.Message:
            feed.wakeup.wait_for(feed.has_news)
            message: rumormill.Message = feed.items.popleft()
            return message

        reader = in_thread(lambda: [read() for _ in messages])
        while not reader.done():
            feed.backlog()
        self.assertEqual(reader.result(), messages)

    @mock.patch("rumormill._fanout._KEPT_IDS", 50)
    def test_a_busy_origin_displaces_only_its_own_ids(self) -> None:
        ids = Ids()

        def is_new(number: int) -> bool:
            message = rumormill.Message(str(number), "", "busy" if number else "quiet", False, False)
            return ids.add("stream", message.origin, f"{number:03}", [message]) == [message]

        self.assertTrue(all(map(is_new, range(200))))
        times = [("quiet", "000"), ("busy", "199"), ("busy", "001")]
        self.assertEqual([ids.may_have_evicted("stream", *time) for time in times], [False, False, True])
        self.assertEqual([is_new(number) for number in [0, 199, 1]], [False, False, True])
