"""The calls for many keys and messages, batches, and conditions."""

import asyncio
import json
from collections.abc import Callable
from typing import Any
from unittest import mock

import rumormill
import rumormill.aio
from network import TIMEOUT, NetworkCase, PeerCase
from proxy import Proxy
from rumormill._answer import Answer
from rumormill._errors import error_of
from rumormill._peer import Peer
from rumormill._steps import Steps

# The longest string that is a value. Its quotes count too.
LONGEST = "x" * ((1 << 20) - 2)


def numbered(count: int, value: Any) -> dict[str, Any]:
    return {f"key/{number:05}": value for number in range(count)}


def failing(change: Callable[[Any], tuple[int, dict[str, Any]] | None]) -> Any:
    """Lets the peer serve each request, and replaces its answer by the status and body that `change` returns."""
    send = Peer.send

    def send_and_fail(*arguments: Any, **options: Any) -> Steps[Any]:
        data = yield from send(*arguments, **options)
        if not (failure := change(data)):
            return data
        answer = Answer()
        answer.add(b"HTTP/1.1 %d\r\ncontent-type: application/json\r\nretry-after: 1\r\n\r\n" % failure[0])
        answer.add(json.dumps({"error": "failed", **failure[1]}).encode())
        raise error_of(answer, is_write=True, has_session=False)

    return mock.patch.object(Peer, "send", send_and_fail)


class ErrorCodeTest(PeerCase):
    def test_an_error_has_its_code_which_decides_whatever_the_text(self) -> None:
        with self.assertRaises(rumormill.Refused) as refused:
            self.peer.connect().put("k" * 2000, 1)
        self.assertEqual(refused.exception.code, "key_too_long")

        for status, body, says in [
            (404, {"code": "unknown_path"}, "that of a seed"),
            (400, {"code": "unknown_parameter"}, "upgrade the peer"),
            (404, {}, "no error code"),
        ]:
            with failing(mock.Mock(return_value=(status, body))), self.assertRaisesRegex(rumormill.Refused, says):
                self.peer.connect().put("key", 1)


class ManyKeysTest(PeerCase):
    def test_rewrites_leave_no_sibling_and_deletes_leave_no_value(self) -> None:
        other = self.peer.connect()
        for client in [self.peer.connect(), self.peer.client()]:
            for writer, value in [(other, "a"), (client, "b"), (client, "c")]:
                self.assertTrue(writer.put_many(numbered(2100, value)))
            self.assertEqual(other.read("key/00000"), rumormill.Entry("key/00000", "c", []))
            self.assertEqual(client.items("key/"), numbered(2100, "c"))

            self.assertEqual(client.delete_many(["absent", "key/00000", *numbered(2100, "")]), 2100)
            self.assertEqual(other.items(), {})

    def test_a_session_removes_no_value_that_it_has_not_seen(self) -> None:
        session, other = self.peer.client(), self.peer.connect()
        session.put_many({"a": "own", "b": "own"})
        other.put_many({"a": "unseen", "b": "unseen"})

        self.assertFalse(session.put_many({"a": "new"}))
        self.assertFalse(session.put("b", "new"))
        for key in "ab":
            self.assertEqual(other.read(key), rumormill.Entry(key, "new", ["new", "unseen"]))

    def test_items_are_split_by_their_bytes(self) -> None:
        values = {**numbered(5, "ü" * 150_000), "longest": LONGEST, 'a "key"': [1.5, {"a": None}]}
        client = self.peer.client()
        self.assertTrue(client.put_many(values, ttl=600, copies=1))
        self.assertEqual(client.items(), values)

    def test_an_error_states_how_many_keys_are_done(self) -> None:
        client = self.peer.connect()
        with self.assertRaisesRegex(rumormill.Refused, "'sync'.*the first 1000 of 1501 keys are written$") as raised:
            client.put_many({**numbered(1500, 1), "sync": 1})
        self.assertEqual([raised.exception.done, raised.exception.may_have_taken_effect], [1000, True])
        self.assertEqual(client.items(), numbered(1000, 1))

        with self.assertRaisesRegex(rumormill.Refused, "the first 0 of 1 keys") as raised:
            client.put_many({"sync": 1})
        self.assertEqual([raised.exception.done, raised.exception.may_have_taken_effect], [0, False])

    def test_an_invalid_argument_or_an_empty_list_sends_nothing(self) -> None:
        proxy = Proxy(self)
        client: Any = rumormill.Client(proxy.address)
        mistakes: list[Any] = [{"key": None}, {"": 1}, {1: 1}, {"key": float("nan")}, {"key": {1}}]
        for mistake in mistakes:
            self.assertRaises((ValueError, TypeError), client.put_many, numbered(1001, 1) | mistake)
        self.assertRaisesRegex(TypeError, "one string", client.delete_many, "key")
        self.assertRaisesRegex(TypeError, "one string", client.publish_many, "news", "text")
        self.assertRaisesRegex(TypeError, "not int", client.publish_many, "news", ["text", b"bytes", 1])
        self.assertRaisesRegex(ValueError, "all=True", client.delete_prefix, "")
        self.assertRaises(TypeError, client.delete_prefix, None, all=True)

        self.assertRaisesRegex(ValueError, "1001 keys, at most 1000", client.batch, numbered(1001, 1))
        self.assertRaisesRegex(ValueError, "each key once", client.batch, {"a": 1}, delete=["a"])
        self.assertRaisesRegex(ValueError, "does not change it", client.batch, {"a": 1}, expect={"b": None})
        for expect in ["value", rumormill.Change("a", 1, []), rumormill.Entry("b", 1, [], '"etag"')]:
            self.assertRaisesRegex((ValueError, TypeError), r"read\('a'\)", client.put, "a", 1, expect=expect)

        self.assertEqual([client.put_many({}), client.delete_many([]), client.publish_many("news", [])], [True, 0, []])
        self.assertEqual(proxy.requests, [])

    def test_a_prefix_is_deleted_with_the_values_that_a_session_has_not_seen(self) -> None:
        session, other = self.peer.client(), self.peer.connect()
        session.put("kept", 1)
        other.put_many(numbered(1100, 1))
        self.assertEqual([session.delete_prefix("key/"), session.delete_prefix("key/")], [1100, 0])
        self.assertEqual([other.delete_prefix("none/", all=True), other.items()], [0, {"kept": 1}])
        self.assertEqual([other.delete_prefix("", all=True), session.items()], [1, {}])

    def test_a_prefix_that_is_partly_deleted_counts_as_an_effect(self) -> None:
        client = self.peer.connect()
        for status, kind in [(503, rumormill.Uncertain), (412, rumormill.LockLost), (507, rumormill.Refused)]:
            with self.assertRaisesRegex(kind, "2000 keys with the prefix 'a' are deleted") as raised:
                with client.lock("job"), failing(mock.Mock(return_value=(status, {"deleted": 2000}))):
                    client.delete_prefix("a")
            self.assertEqual([raised.exception.done, raised.exception.may_have_taken_effect], [2000, True])

    def test_a_lost_lock_refuses_each_call(self) -> None:
        calls: list[Callable[[rumormill.Store], object]] = [
            lambda store: store.put_many({"a": 2}),
            lambda store: store.delete_many(["a"]),
            lambda store: store.delete_prefix("a"),
            lambda store: store.batch({"a": 2}),
            lambda store: store.put("b", 2, expect=None),
        ]
        client = self.peer.connect()
        for call in calls:
            for holder, uses_store in [(client, True), (client, False), (self.peer.client(), False)]:
                with self.assertRaises(rumormill.LockLost), holder.lock("job") as held:
                    held.store.put_many({"a": 1})
                    self.peer.revoke("job")
                    call(held.store if uses_store else holder)
                self.assertEqual(client.items(), {"a": 1})


class ConditionTest(NetworkCase):
    def test_a_write_needs_the_expected_entry(self) -> None:
        for client in [self.peer.connect(), self.peer.client()]:
            self.assertTrue(client.put("key", 1, expect=client.read("key")))
            self.assertRaisesRegex(rumormill.ConditionFailed, "'key'", client.put, "key", 2, expect=None)

            # The condition names versions, so a write of the same value fails it too.
            old = client.read("key")
            self.peer.connect().put("key", 1)
            self.assertRaises(rumormill.ConditionFailed, client.put, "key", 2, expect=old)
            self.assertRaises(rumormill.ConditionFailed, client.delete, "key", expect=old)

            # A session replaces the expected versions, although another client has read them.
            self.assertTrue(client.put("key", 3, expect=self.peer.connect().read("key")))
            self.assertEqual(client.read("key"), rumormill.Entry("key", 3, []))
            self.assertTrue(client.delete("key", expect=client.read("key")))
            self.assertFalse(client.delete("key", expect=None))

    def test_a_failed_condition_stops_the_whole_batch_and_keeps_the_lock(self) -> None:
        client = self.peer.connect()
        client.batch({"user": "old", "password": "old"})
        with client.lock("job") as held:
            with self.assertRaises(rumormill.ConditionFailed) as raised:
                held.store.batch({"token": 1, "user": "new"}, delete=["password"], expect={"user": None})
            self.assertEqual(raised.exception.body["key"], "user")
            self.assertEqual(client.items(), {"user": "old", "password": "old"})

            expect = {key: client.read(key) for key in ["token", "password"]}
            self.assertTrue(client.batch({"token": 1, "user": "new"}, delete=["password"], expect=expect, copies=2))
        self.assertEqual(self.other.connect().items(), {"token": 1, "user": "new"})


class ManyMessagesTest(PeerCase):
    def test_messages_are_split_by_count_and_bytes_and_keep_their_order(self) -> None:
        payloads = [*map(str, range(10_001)), *(letter * 300_000 for letter in 'ä"c')]
        client = self.peer.connect()
        with client.subscribe("news") as messages:
            ids = client.publish_many("news", iter(payloads))
            received = [messages.next(TIMEOUT) for _ in payloads]
        self.assertEqual([each and (each.id, each.payload) for each in received], list(zip(ids, payloads, strict=True)))

    def test_only_the_payloads_that_a_504_has_not_accepted_are_sent_again(self) -> None:
        sizes = []

        def accept_two(data: Any) -> tuple[int, dict[str, Any]] | None:
            sizes.append(len(data["ids"]))
            return (504, {"accepted": 2, "ids": data["ids"][:2]}) if sizes[-1] > 2 else None

        with failing(accept_two):
            self.assertEqual(len(self.peer.connect().publish_many("news", list("abcde"))), 5)
        self.assertEqual(sizes, [5, 3, 1])

    def test_the_504_of_a_proxy_is_uncertain(self) -> None:
        answers = iter([None, (504, dict[str, Any]())])
        with failing(lambda _: next(answers)), self.assertRaises(rumormill.Uncertain) as raised:
            self.peer.connect().publish_many("news", ["x" * 600_000] * 3)
        self.assertRegex(str(raised.exception), "the first 1 of 3 messages are published, and further ones may be$")
        self.assertEqual(raised.exception.done, 1)


class AsyncTest(PeerCase):
    def test_the_client_and_the_store_of_a_lock_have_each_call(self) -> None:
        async def use(store: rumormill.aio.Store) -> None:
            self.assertTrue(await store.put_many(numbered(3, 1), ttl=600))
            self.assertTrue(await store.batch({"a": 1}, delete=["key/00000"], expect={"a": None}))
            with self.assertRaises(rumormill.ConditionFailed):
                await store.put("a", 2, expect=None)
            with self.assertRaises(rumormill.ConditionFailed):
                await store.delete("a", expect=None)
            self.assertEqual([await store.delete_many(["a", "b"]), await store.delete_prefix("key/")], [1, 2])

        async def main() -> None:
            async with rumormill.aio.connect(self.peer.address) as client, client.subscribe("news") as messages:
                await use(client)
                async with client.lock("job") as held:
                    await use(held.store)
                ids = await client.publish_many("news", ["a", "b"])
                self.assertEqual([(await anext(messages)).id for _ in ids], ids)

        asyncio.run(main())
