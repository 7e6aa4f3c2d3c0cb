"""The copies of a write."""

import asyncio
import contextlib
from unittest import mock

import rumormill
import rumormill.aio
from network import NetworkCase, until
from proxy import Proxy


class CopiesTest(NetworkCase):
    def test_only_a_write_with_copies_sends_that_parameter(self) -> None:
        async def write_in_task() -> None:
            async with rumormill.aio.connect(proxy.address) as client:
                await client.put("key", 1)
                await client.delete("key")
                await client.put("key", 1, copies=1)

        proxy = Proxy(self)
        for client in [rumormill.connect(proxy.address), rumormill.Client(proxy.address)]:
            with client:
                client.put("key", 1)
                client.delete("key")
                client.put("key", 1, copies=1)
        asyncio.run(write_in_task())
        sent = [line.removesuffix(" HTTP/1.1") for line in proxy.requests]
        self.assertEqual(sent, ["PUT /kvs/key", "DELETE /kvs/key", "PUT /kvs/key?copies=1"] * 3)

    def test_a_confirmed_write_survives_its_peer(self) -> None:
        client = self.peer.connect()
        client.put("linked", 1, copies=2)
        client.put("key", "x" * 900_000)
        self.peer.kill()
        self.assertEqual(len(self.other.connect().get("key", "")), 900_000)

    def test_writes_with_one_copy_succeed_and_only_changes_are_logged(self) -> None:
        client = self.peer.connect()
        client.put("linked", 1, copies=2)
        with self.assertLogs("rumormill", "INFO") as log:
            client.put("fast", 1, copies=1)
            self.assertEqual(log.output, [])
            self.other.freeze()
            self.assertEqual([client.put("key", 1), client.put("key", 2), client.delete("key")], [True] * 3)
            self.assertEqual(len(log.output), 1)
            self.other.thaw()
            until("writes have two copies", lambda: client.put("key", 3) and len(log.output) > 1)
        self.assertRegex("\n".join(log.output), "^WARNING.*have one copy.*\nINFO.*have two copies again$")

    # The peer's own answer has to arrive, although the request is silent for longer than this.
    @mock.patch("rumormill._connection.TIMEOUT", 5)
    def test_a_holders_write_is_uncertain_without_a_second_copy_unless_it_requests_one(self) -> None:
        with self.peer.connect().lock("job") as held:
            held.store.put("key", 1, copies=2)
            self.other.freeze()
            self.assertTrue(held.store.put("key", 2, copies=1))
            self.assertRaisesRegex(rumormill.Uncertain, "no other peer has it", held.store.put, "key", 3)

    def test_registrations_wait_for_no_copy(self) -> None:
        proxy = Proxy(self)
        with rumormill.connect(proxy.address) as client, contextlib.ExitStack() as stack:
            stack.enter_context(client.register("one", 1, ttl=1))
            until("one is renewed alone", lambda: len(proxy.requests) > 1)
            for number in range(10):
                stack.enter_context(client.register(str(number), 1, ttl=1))
            until("several are renewed together", lambda: any(line.startswith("POST") for line in proxy.requests))
        self.assertEqual([line for line in proxy.requests if "HTTP/1.1" in line and "?copies=1 " not in line], [])
