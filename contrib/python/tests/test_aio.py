"""The client for asyncio. A call that blocked the loop would keep these tests from the step that lets it end."""

import asyncio
import contextlib
import functools
import inspect
import socket
import threading
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar
from unittest import mock

import rumormill
from cancelling import Cancelling, cancel_at_each_await
from network import TIMEOUT, PeerCase, answers, until
from proxy import Proxy
from rumormill import Change, aio
from rumormill._connection import Connection

_Case = TypeVar("_Case", bound=PeerCase)


def in_loop(test: Callable[[_Case, aio.Client], Coroutine[Any, Any, None]]) -> Callable[[_Case], None]:
    @functools.wraps(test)
    def run(case: _Case) -> None:
        with contextlib.closing(aio.connect(case.peer.address, retry_for=TIMEOUT)) as client:
            asyncio.run(test(case, client))

    return run


async def take(client: aio.Client, name: str, wait: float | None = None) -> str | None:
    async with client.lock(name, ttl=600, wait=wait) as held:
        return held.last_holder


class CallTest(PeerCase):
    def test_each_call_has_its_twin_with_the_same_arguments(self) -> None:
        def calls_of(kind: type) -> dict[str, object]:
            calls = inspect.getmembers(kind, inspect.isfunction)
            return {name: inspect.signature(call).parameters for name, call in calls if not name.startswith("_")}

        for name in ["Client", "Held", "Store", "Subscription"]:
            self.assertEqual(calls_of(getattr(aio, name)), calls_of(getattr(rumormill, name)))
        self.assertEqual(inspect.signature(aio.connect).parameters, inspect.signature(rumormill.connect).parameters)

    @in_loop
    async def test_each_call_gives_its_result(self, client: aio.Client) -> None:
        large = "ü" * 400_000
        watch = await client.watch("key")
        self.assertEqual([await client.get("key", 0), await client.put("key", large)], [0, True])
        self.assertEqual(await client.read("key"), rumormill.Entry("key", large, []))
        self.assertEqual([await anext(watch), await watch.values()], [Change("key", large, []), {"key": large}])
        self.assertEqual([await client.delete("key"), await client.delete("key")], [True, False])
        async with client.register("here", 1, ttl=600), client.lock("job") as held:
            await held.store.put("count", 2)
            self.assertEqual([await held.store.items(), await held.wait(0)], [{"count": 2, "here": 1}, False])
        self.assertEqual([await client.items(), await take(client, "job")], [{"count": 2}, "released"])
        self.assertEqual([member.address for member in await client.members({"role": "web"})], [self.peer.address])
        async with client.subscribe("news") as messages:
            self.assertIsNone(await messages.next(0.01))
            sent = await client.publish("news", "text")
            self.assertEqual((await messages.next()).id, sent)
        asyncio.get_running_loop().call_later(0.1, watch.close)
        self.assertEqual([change.value async for change in watch], [None])
        with self.assertRaises(StopAsyncIteration):
            await asyncio.create_task(watch.next(1))

    @in_loop
    async def test_the_errors_are_those_of_connect(self, client: aio.Client) -> None:
        with self.assertRaisesRegex(rumormill.Refused, "Key is too long"):
            await client.put("k" * 1025, 1)
        with self.assertRaises(rumormill.LockLost) as lost:
            async with client.lock("job", ttl=2) as held:
                with self.assertRaises(rumormill.LockTaken):
                    await take(client, "job", wait=0)
                self.peer.kill()
                self.assertTrue(await held.wait())
        self.assertTrue(lost.exception.may_have_taken_effect)
        with self.assertRaisesRegex(rumormill.Unavailable, "no peer at"):
            await aio.connect(self.peer.address, retry_for=0).watch("")

    def test_a_loop_that_cannot_watch_sockets_is_enough(self) -> None:
        class LoopOfWindows(asyncio.SelectorEventLoop):
            add_reader = add_writer = mock.Mock(side_effect=NotImplementedError)

        with contextlib.closing(LoopOfWindows()) as loop, contextlib.closing(aio.connect(self.peer.address)) as client:
            self.assertEqual([loop.run_until_complete(take(client, "job")) for _ in range(2)], [None, "released"])
            self.assertTrue(loop.add_reader.called)


class LoopTest(PeerCase):
    @in_loop
    async def test_each_call_lets_the_loop_run_while_the_peer_is_frozen_or_dead(self, client: aio.Client) -> None:
        async def use(block: contextlib.AbstractAsyncContextManager[Any]) -> None:
            async with block:
                pass

        outages: list[tuple[Callable[[], object], Callable[[], object]]]
        outages = [(self.peer.freeze, self.peer.thaw), (self.peer.kill, self.peer.start)]
        for stop, resume in outages:
            stop()
            calls = [client.get("key"), client.items(), client.put("key", "x" * 1_000_000), client.members()]
            calls += [client.publish("news", "text"), take(client, "job", TIMEOUT), use(client.register("here", 1))]
            tasks = asyncio.gather(*calls, use(client.watch("none")), use(client.subscribe("news")))
            self.assertFalse((await asyncio.wait([tasks], timeout=0.3))[0])
            resume()
            await tasks

    @in_loop
    async def test_values_let_the_loop_run_while_the_stream_is_broken(self, client: aio.Client) -> None:
        proxy = Proxy(self)
        async with aio.connect(proxy.address, retry_for=TIMEOUT).watch("") as watch:
            proxy.refusal = (502, "no peer")
            proxy.cut()
            until("the watch has noticed", lambda: len(proxy.requests) > 1)
            values = asyncio.create_task(watch.values())
            self.assertFalse((await asyncio.wait([values], timeout=0.1))[0])
            await client.put("key", 1)
            proxy.refusal = None
            self.assertEqual(await values, {"key": 1})

    @in_loop
    async def test_the_lookup_of_a_name_lets_the_loop_run(self, _: aio.Client) -> None:
        loop, has_run, look_up = asyncio.get_running_loop(), threading.Event(), socket.getaddrinfo

        def slow_lookup(host: bytes, port: int, flags: int = 0, **options: Any) -> Any:
            if not flags & socket.AI_NUMERICHOST:
                loop.call_soon_threadsafe(has_run.set)
                self.assertTrue(has_run.wait(TIMEOUT))
            return look_up(host, port, flags=flags, **options)

        with mock.patch("socket.getaddrinfo", slow_lookup):
            async with aio.connect(self.peer.address.replace("127.0.0.1", "localhost")) as client:
                self.assertEqual([await client.items(), has_run.is_set()], [{}, True])

    @in_loop
    async def test_a_stream_that_is_never_empty_lets_the_loop_run(self, client: aio.Client) -> None:
        await client.put("key", 1)
        async with client.watch("") as watch:
            other_task = asyncio.get_running_loop().create_future()
            other_task.get_loop().call_soon(other_task.set_result, None)
            self.assertEqual([(await watch.next()).key, other_task.done()], ["key", True])

    @in_loop
    async def test_a_busy_loop_delays_no_renewal(self, client: aio.Client) -> None:
        async with client.lock("job", ttl=2) as held:
            # This wait blocks the loop for longer than the ttl.
            with self.assertRaises(rumormill.LockTaken), self.peer.connect().lock("job", wait=3):
                pass
            self.assertFalse(held.lost)

    @in_loop
    async def test_500_waiters_delay_no_renewal_and_no_read(self, client: aio.Client) -> None:
        async with client.lock("job", ttl=4) as held:
            threads = threading.active_count()
            waiters = [asyncio.create_task(take(client, "job")) for _ in range(500)]
            self.assertFalse(await held.wait(5))
            self.assertEqual(await client.get("key", "absent"), "absent")
            self.assertLessEqual(threading.active_count(), threads)
            self.assertEqual([waiter.cancel() for waiter in waiters[10:]], [True] * 490)
            await asyncio.wait(waiters[10:])
        self.assertEqual(await asyncio.gather(*waiters[:10]), ["released"] * 10)
        self.assertEqual(await take(client, "job", wait=0), "released")

    def test_waiters_that_use_up_all_files_delay_no_renewal(self) -> None:
        script = """
            import asyncio, logging, resource, rumormill.aio
            logging.disable()
            async def main(tasks_client):
                async with tasks_client.register("here", 1, ttl=2), tasks_client.lock("job", ttl=2) as held:
                    waiters = [asyncio.create_task(tasks_client.lock("job").__aenter__()) for _ in range(100)]
                    print(await held.wait(3), client.get("here"))
                    for waiter in waiters: waiter.cancel()
            client.get("here")
            resource.setrlimit(resource.RLIMIT_NOFILE, (50, 50))
            asyncio.run(main(rumormill.aio.connect(address)))
        """
        self.assertEqual(self.output_of(script), ["False 1"])


class CancelTest(PeerCase):
    def is_held(self, name: str) -> bool:
        return answers(f"http://{self.peer.address}/claims/{name}")

    @in_loop
    async def test_a_cancelled_task_keeps_no_lock_and_no_registration(self, client: aio.Client) -> None:
        other = self.peer.connect()

        async def work(wait: float | None) -> None:
            async with client.register("here", 1, ttl=600), client.lock("job", ttl=600, wait=wait) as held:
                await held.store.put("count", await held.store.get("count", 0) + 1)

        def check() -> None:
            for thread in threading.enumerate():
                if "cancelled" in thread.name:
                    thread.join()
            with other.lock("job", wait=TIMEOUT):
                self.assertIsNone(other.get("here"))

        # The peer ends a claim that waits, and finishes one that does not.
        for wait, again in [(None, False), (None, True), (0, False), (0, True)]:
            self.assertGreater(await cancel_at_each_await(functools.partial(work, wait), check, again), 8)

    @in_loop
    async def test_a_grant_that_meets_the_cancellation_is_released_as_unused(self, client: aio.Client) -> None:
        await take(client, "job")
        waiter = asyncio.ensure_future(
            Cancelling(take(client, "job"), lambda count: count == 1 and until("granted", lambda: self.is_held("job")))
        )
        await asyncio.wait([waiter])
        self.assertEqual([waiter.cancelled(), await take(client, "job", wait=0)], [True, "released"])

    @mock.patch("rumormill._lock._PROMPT_GRANT", 10 * TIMEOUT)
    @mock.patch("rumormill._peer.FAREWELL", 10 * TIMEOUT)
    @in_loop
    async def test_a_cancelled_waiter_hangs_up_at_once(self, client: aio.Client) -> None:
        async with client.lock("job", ttl=600):
            # Any wait for a grant would make this test hang.
            with self.assertRaises(asyncio.TimeoutError):
                await asyncio.wait_for(take(aio.connect(self.peer.address), "job"), 0.02)
        self.assertEqual(await take(client, "job", wait=0), "released")

    @in_loop
    async def test_a_cancelled_waiter_needs_no_further_round_of_the_loop_to_hang_up(self, client: aio.Client) -> None:
        def is_due(count: int) -> bool:
            hang_ups.append(hang_up.call_count)
            return count == 1

        hang_ups: list[int] = []
        await client.items()
        with self.peer.connect().lock("job", ttl=600):
            with mock.patch.object(Connection, "hang_up", autospec=True, side_effect=Connection.hang_up) as hang_up:
                await asyncio.wait([asyncio.ensure_future(Cancelling(take(client, "job"), is_due))])
        self.assertEqual(hang_ups, [0, 0, 1])

    @mock.patch("rumormill._lock._PROMPT_GRANT", TIMEOUT)
    @mock.patch("rumormill._peer.FAREWELL", TIMEOUT)
    @in_loop
    async def test_behind_a_proxy_a_cancelled_waiter_takes_its_grant_and_releases_it(self, other: aio.Client) -> None:
        proxy = Proxy(self)
        client, proxy.headers = aio.connect(proxy.address), b"Server: nginx\r\n"
        await take(client, "job")
        # The proxy drops the answer for a client that has hung up.
        proxy.pause = 0.2
        waiter = asyncio.ensure_future(
            Cancelling(take(client, "job"), lambda count: count == 1 and until("granted", lambda: self.is_held("job")))
        )
        await asyncio.wait([waiter])
        self.assertEqual([waiter.cancelled(), await take(other, "job", wait=0)], [True, "released"])

    @in_loop
    async def test_a_cancellation_after_a_long_wait_releases_the_grant(self, client: aio.Client) -> None:
        def is_due(count: int) -> bool:
            if count == 1:
                # The grant arrives after more than a tenth of its ttl, so the next await is that of a renewal.
                until("granted", lambda: self.is_held("job"))
                clock.return_value += 61
            return count == 2

        await take(client, "job")
        with mock.patch("rumormill._lock.now", return_value=rumormill._waiting.now()) as clock:
            waiter = asyncio.ensure_future(Cancelling(take(client, "job"), is_due))
            await asyncio.wait([waiter])
        self.assertEqual([waiter.cancelled(), await take(client, "job", wait=0)], [True, "released"])

    def test_the_end_of_the_process_waits_for_the_release_of_a_cancelled_task(self) -> None:
        script = """
            import asyncio, httpx, rumormill.aio
            async def main(tasks_client):
                await tasks_client.get("key")
                task = asyncio.create_task(tasks_client.lock("job", ttl=600).__aenter__())
                for _ in range(2): await asyncio.sleep(0)
                # The task has sent its claim, and does not run until the peer has granted it.
                while httpx.get(f"http://{address}/claims/job", trust_env=False).is_error: pass
                # The end of the loop cancels it again.
                task.cancel()
            asyncio.run(main(rumormill.aio.connect(address)))
        """
        self.output_of(script)
        self.assertFalse(self.is_held("job"))

    @in_loop
    async def test_a_cancelled_task_loses_no_item(self, client: aio.Client) -> None:
        streams: list[aio.Watch | aio.Subscription] = [await client.watch("key"), await client.subscribe("news")]
        other, taken, sent = self.peer.connect(), [], 0

        async def take_one(stream: aio.Watch | aio.Subscription) -> None:
            item = await stream.next()
            taken.append(item.value if isinstance(item, Change) else int(item.payload))

        for stream in streams:
            # The item arrives before the first await, or while the task waits.
            for delay in [0, 0.05]:
                sent += 1
                send = (other.put, "key", sent) if isinstance(stream, aio.Watch) else (other.publish, "news", str(sent))
                threading.Timer(delay, send[0], send[1:]).start()
                self.assertGreater(await cancel_at_each_await(functools.partial(take_one, stream)), 0)
            stream.close()
        self.assertEqual(taken, [1, 2, 3, 4])
