"""The calls of the client on Windows, for .ci/wine: python on_windows.py PEER OTHER_PEER."""

import asyncio
import socket
import sys
import threading
import unittest

import rumormill
import rumormill.aio

PEER, OTHER = sys.argv[1:]
TIMEOUT = 60


class WindowsTest(unittest.TestCase):
    def setUp(self) -> None:
        self.assertEqual(sys.platform, "win32")
        self.client, self.other = rumormill.connect(PEER), rumormill.Client(OTHER)
        self.addCleanup(self.client.close)
        self.addCleanup(self.other.close)

    def test_a_large_value_comes_back(self) -> None:
        value = "ü" * 400_000
        for client in [self.client, self.other]:
            self.assertTrue(client.put("large", value, copies=2))
            self.assertEqual((client.get("large"), client.delete("large", copies=2)), (value, True))

    def test_a_lock_is_renewed_and_waited_for_without_a_limit(self) -> None:
        def follow() -> None:
            with self.other.lock("turn") as held:
                found.append(held.store.get("turn"))

        found: list[int] = []
        waiter = threading.Thread(target=follow)
        with self.client.lock("turn", ttl=4) as held:
            waiter.start()
            self.assertFalse(held.wait(5))
            held.store.put("turn", 1)
        waiter.join(TIMEOUT)
        self.assertEqual(found, [1])

    def test_a_watch_follows_a_registration(self) -> None:
        with self.other.watch("here") as watch:
            with self.client.register("here", 1, ttl=600):
                self.assertEqual((watch.next(TIMEOUT), watch.values), (rumormill.Change("here", 1, []), {"here": 1}))
            self.assertEqual(watch.next(TIMEOUT), rumormill.Change("here", None, []))
            threading.Timer(0.1, watch.close).start()
            self.assertEqual(list(watch), [])

    def test_a_message_arrives(self) -> None:
        with self.other.subscribe("news") as messages:
            self.assertIsNone(messages.next(0.1))
            self.client.publish("news", "Malmö")
            self.assertEqual(next(messages).payload, "Malmö")

    def test_tasks_use_the_default_loop_and_may_be_cancelled(self) -> None:
        async def count(client: rumormill.aio.Client) -> None:
            async with client.lock("tasks", ttl=600) as held:
                await held.store.put("tasks", await held.store.get("tasks", 0) + 1)

        async def main() -> None:
            async with rumormill.aio.connect(PEER) as client, client.watch("tasks") as watch:
                async with client.lock("tasks"):
                    with self.assertRaises(asyncio.TimeoutError):
                        await asyncio.wait_for(count(client), 0.5)
                await asyncio.wait_for(asyncio.gather(count(client), count(client)), TIMEOUT)
                self.assertEqual([(await anext(watch)).value for _ in range(2)], [1, 2])

        asyncio.run(main())

    def test_a_closed_port_and_a_silent_one_are_unavailable(self) -> None:
        with socket.socket() as port:
            port.bind(("127.0.0.1", 0))
            client = rumormill.connect(f"127.0.0.1:{port.getsockname()[1]}", retry_for=0)
            self.assertRaisesRegex(rumormill.Unavailable, "no peer at.*REFUSED", client.put, "key", 1)
            port.listen()
            with self.assertRaisesRegex(rumormill.Unavailable, "timed out"), client.lock("job", wait=0):
                pass


unittest.main(argv=sys.argv[:1])
