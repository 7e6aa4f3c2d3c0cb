"""Thousands of calls in a process with few files, and the lines in which they wait."""

import asyncio
import contextlib
import threading
from typing import Any
from unittest import mock

import rumormill
from network import GEVENT, TIMEOUT, PeerCase, in_thread, until
from proxy import Proxy
from rumormill import aio
from test_aio import in_loop, take

ONLY_SOCKETS = GEVENT.replace("()", "(thread=False)")
# The start of a script that may open 256 files, and keeps 100 of its own. A failed connection is not tried again.
FEW_FILES = """
import asyncio, contextlib, logging, resource, rumormill.aio
resource.setrlimit(resource.RLIMIT_NOFILE, (256, 256))
own_files = [open("/dev/null") for _ in range(100)]
logging.disable()
"""


class CrowdTest(PeerCase):
    def test_tasks_share_256_files(self) -> None:
        script = """
            client, order = rumormill.aio.connect(address, retry_for=0), []
            async def wait(number):
                async with client.lock("job", ttl=60): order.append(number)
            async def main():
                async with contextlib.AsyncExitStack() as stack:
                    enter = lambda block: asyncio.gather(*(stack.enter_async_context(block(n)) for n in range(1000)))
                    await enter(lambda n: client.register(f"here/{n}", n, ttl=600))
                    rooms = await enter(lambda n: client.subscribe(f"room/{n}"))
                    async with client.lock("job", ttl=60) as held:
                        waiters = [asyncio.create_task(wait(n)) for n in range(1000)]
                        reads = asyncio.gather(*(client.get("here/7") for _ in range(10_000)))
                        print(await held.store.get("here/8"), set(await reads), threading.active_count() < 18)
                        for waiter in waiters[100:]: waiter.cancel()
                    await asyncio.wait(waiters)
                    await client.publish("room/999", "text")
                    print(order == list(range(100)), (await rooms[999].next()).payload)
                    os._exit(0)
            asyncio.run(main())
        """
        self.assertEqual(self.output_of(script, FEW_FILES), ["8 {7} True", "True text"])

    def test_threads_and_greenlets_share_256_files(self) -> None:
        script = """
            from concurrent.futures import ThreadPoolExecutor
            client = rumormill.connect(address, retry_for=0)
            def work(n):
                with client.register(f"here/{n}", n, ttl=600), client.subscribe(f"room/{n}") as room:
                    with client.lock("job", ttl=60) as held: held.store.put("count", held.store.get("count", 0) + 1)
                    return client.publish(f"room/{n}", "text") == next(room).id
            if "gevent" in sys.modules: import gevent.pool
            crowd = gevent.pool.Pool() if "gevent" in sys.modules else ThreadPoolExecutor(200)
            print(set(crowd.map(work, range(200))), client.get("count"), client.delete("count"))
        """
        for first in ["", GEVENT, ONLY_SOCKETS]:
            self.assertEqual(self.output_of(script, first + FEW_FILES), ["{True} 200 True"])

    def test_real_threads_beside_greenlets_leave_no_file_behind(self) -> None:
        script = """
            for _ in range(100):
                with rumormill.connect(address, retry_for=0).watch("") as watch: watch.values
            print("done")
        """
        self.assertEqual(self.output_of(script, ONLY_SOCKETS + FEW_FILES), ["done"])

    def test_more_locks_than_files_are_held_and_waited_for(self) -> None:
        script = """
            client, holders = rumormill.aio.connect(address, retry_for=0), []
            async def hold(name, all_held):
                async with client.lock(name, ttl=60):
                    holders.append(threading.active_count())
                    if len(holders) == 300: all_held.set()
                    await all_held.wait()
            async def main():
                all_held = asyncio.Event()
                await asyncio.gather(*(hold(str(n % 300), all_held) for n in range(600)))
                print(len(holders), max(holders) < 30)
            asyncio.run(main())
        """
        self.assertEqual(self.output_of(script, FEW_FILES), ["600 True"])

    def test_a_watch_beyond_the_limit_names_it(self) -> None:
        script = """
            watches = [client.watch(str(n)) for n in range(64)]
            try: client.watch("more")
            except rumormill.Refused as error: print(error)
            watches.pop()
            print(client.watch("more").values)
        """
        self.assertRegex("\n".join(self.output_of(script, FEW_FILES)), "at most 64 .*ulimit -n\n{}")

    def test_cancelled_tasks_end_their_blocks_in_one_thread(self) -> None:
        script = """
            import anyio
            async def stay(n, entered):
                async with tasks_client.register(f"here/{n}", n, ttl=600):
                    entered.release()
                    await anyio.sleep_forever()
            async def main():
                entered = asyncio.Semaphore(0)
                async with anyio.create_task_group() as group:
                    for n in range(300): group.start_soon(stay, n, entered)
                    for n in range(300): await entered.acquire()
                    group.cancel_scope.cancel()
                print(threading.active_count() < 10)
            tasks_client = rumormill.aio.connect(address, retry_for=0)
            rumormill._registration.FAREWELL = 30
            asyncio.run(main())
        """
        self.assertEqual([self.output_of(script, FEW_FILES), self.peer.connect().items()], [["True"], {}])


class LineTest(PeerCase):
    @mock.patch("rumormill._pool._SPARE", 0)
    @in_loop
    async def test_idle_connections_close_without_a_further_call(self, _: aio.Client) -> None:
        proxy = Proxy(self)
        client = aio.connect(proxy.address)
        await asyncio.gather(*(client.get("key") for _ in range(50)))
        self.assertGreater(proxy.connections, 1)
        until("they are closed", lambda: len(proxy.clients) <= 1)

    def test_the_last_connection_keeps_no_thread(self) -> None:
        script = """
            rumormill._pool._SPARE = 600
            with client.lock("job", ttl=60): client.get("key")
            client._peer.pool.take().close()
            for thread in set(threading.enumerate()) - {threading.main_thread()}: thread.join(30)
            print(client._peer.pool.spare(), threading.active_count())
        """
        self.assertEqual(self.output_of(script), ["1 1"])

    @mock.patch("rumormill._connection.TIMEOUT", 2)
    @in_loop
    async def test_a_line_fails_as_a_whole_at_a_frozen_peer(self, _: aio.Client) -> None:
        client = aio.connect(self.peer.address, retry_for=0)
        self.peer.freeze()
        errors = await asyncio.gather(*(client.put("key", 1) for _ in range(2000)), return_exceptions=True)
        self.assertEqual(set(map(type, errors)), {rumormill.Uncertain, rumormill.Unavailable})
        self.peer.thaw()
        with mock.patch("rumormill._connection.TIMEOUT", TIMEOUT):
            self.assertTrue(await client.put("other", 1))

    @in_loop
    async def test_a_holder_waits_behind_no_other_request(self, client: aio.Client) -> None:
        async with client.lock("job", ttl=60) as held:
            # Nothing resumes these calls, so they keep their turns.
            stuck = [client._peer.ask(method, "/kvs/x", {}) for method in ["GET", "DELETE"] for _ in range(50)]
            for steps in stuck:
                next(steps)
                self.addCleanup(steps.close)
            self.assertEqual([await held.store.put("key", 1), await held.store.get("key")], [True, 1])
        self.assertEqual(await take(client, "job"), "released")

    @in_loop
    async def test_a_holder_waits_behind_no_write_that_lacks_its_copies(self, client: aio.Client) -> None:
        async with client.lock("job", ttl=60) as held:
            query = {"claim": "job", "token": held.token, "copies": 2}
            for steps in [client._peer.ask("DELETE", "/kvs/x", query) for _ in range(50)]:
                next(steps)
                self.addCleanup(steps.close)
            self.assertIsNone(await asyncio.wait_for(held.store.get("key"), TIMEOUT))

    def test_the_tasks_of_a_stopped_loop_hold_up_nobody(self) -> None:
        client = aio.connect(self.peer.address)
        with contextlib.closing(asyncio.new_event_loop()) as loop:
            self.peer.freeze()
            reads = asyncio.gather(*(loop.create_task(client.get("key", 0)) for _ in range(50)))
            loop.run_until_complete(asyncio.wait([reads], timeout=0.1))
            self.peer.thaw()
            self.assertEqual([asyncio.run(client.items()), loop.run_until_complete(reads)], [{}, [0] * 50])

    @mock.patch("rumormill._waiting.CALM_SLEEP", 10 * TIMEOUT)
    def test_a_waiter_notices_that_the_loop_ahead_of_it_has_stopped(self) -> None:
        async def start_both() -> tuple[asyncio.Task[Any], Any]:
            # The peer grants the lock to this task, which cannot renew it.
            first = asyncio.create_task(client.lock("job", ttl=2).__aenter__())
            await client.items()
            second = in_thread(lambda: asyncio.run(take(client, "job")))
            await asyncio.sleep(0.3)
            return first, second

        client = aio.connect(self.peer.address)
        with contextlib.closing(asyncio.new_event_loop()) as loop:
            with self.peer.connect().lock("job"):
                first, second = loop.run_until_complete(start_both())
            second.result(TIMEOUT)
            first.cancel()
            loop.run_until_complete(asyncio.wait([first]))

    @in_loop
    async def test_another_client_gets_its_turn_and_a_short_wait_names_the_holder(self, client: aio.Client) -> None:
        async def take_until_done() -> None:
            while not other.done():
                await take(client, "job")

        async with client.lock("job", ttl=60):
            crowd = asyncio.gather(*(take_until_done() for _ in range(20)))
            other = asyncio.create_task(take(aio.connect(self.peer.address), "job"))
            await client.items()
            with self.assertRaises(rumormill.LockTaken) as taken:
                await take(client, "job", wait=0.1)
        await crowd
        self.assertEqual([taken.exception.body["holder"], await other], [self.peer.address, "released"])

    def test_a_handler_does_not_wait_behind_the_waiter_that_it_has_interrupted(self) -> None:
        script = """
            first = client.lock("job", ttl=60)
            first.__enter__()
            def handler(*_):
                first.__exit__(None, None, None)
                with client.lock("job", ttl=60): print("granted")
                os._exit(0)
            signal.signal(signal.SIGALRM, handler)
            signal.setitimer(signal.ITIMER_REAL, 0.2)
            client.lock("job", ttl=0.5).__enter__()
        """
        self.assertEqual(self.output_of(script), ["granted"])


class RenewalTest(PeerCase):
    @mock.patch("rumormill._renewals.LONGEST_SLEEP", 10 * TIMEOUT)
    @mock.patch("rumormill._waiting.LONGEST_SLEEP", 10 * TIMEOUT)
    def test_locks_that_follow_each_other_share_a_thread_which_wakes_for_a_shorter_ttl(self) -> None:
        proxy = Proxy(self)
        with rumormill.connect(proxy.address) as client:
            with mock.patch.object(
                threading.Thread, "start", autospec=True, side_effect=threading.Thread.start
            ) as start:
                for _ in range(20):
                    with client.lock("job", ttl=600):
                        pass
            self.assertLess(sum("renewals" in call.args[0].name for call in start.call_args_list), 10)

            with client.lock("job", ttl=3):
                proxy.requests.clear()
                until("it is renewed", lambda: proxy.requests)

    def test_a_lock_does_not_wait_behind_the_renewal_of_a_released_one(self) -> None:
        client, has_begun, may_end = self.peer.connect(), threading.Event(), threading.Event()
        self.addCleanup(may_end.set)

        def hang(_: object) -> None:
            has_begun.set()
            may_end.wait()

        with client.lock("old", ttl=600) as old, mock.patch.object(old._grant, "renew_with", hang):
            old._grant.due = 0
            client._peer.pool.locks.reassign(old._grant)
            self.assertTrue(has_begun.wait(TIMEOUT))

        with client.lock("new", ttl=3) as new:
            first_end = new._grant._valid_until
            until("it is renewed", lambda: new._grant._valid_until > first_end)

    def test_many_locks_are_kept_although_each_renewal_is_slow(self) -> None:
        proxy = Proxy(self)
        client = rumormill.connect(proxy.address)
        with mock.patch("rumormill._budget.file_limit", lambda: 1024), contextlib.ExitStack() as stack:
            locks = [stack.enter_context(client.lock(str(number), ttl=6)) for number in range(160)]
            # An answer has at least two parts, so 8 connections need 8 s for one round.
            proxy.pause = 0.2
            locks[-1].wait(9)
            lost, proxy.pause = [held.name for held in locks if held.lost], 0
            self.assertEqual(lost, [])

    def test_a_spoilt_or_double_registration_costs_no_other_its_renewal(self) -> None:
        client, spoilt = self.peer.connect(), [0.0]
        with contextlib.ExitStack() as stack:
            for key, value in [("spoilt", spoilt), *((f"here/{number % 19}", 1) for number in range(20))]:
                stack.enter_context(client.register(key, value, ttl=2))
            spoilt[0] = float("nan")
            for key in client.items():
                client.delete(key)
            until("all others are back", lambda: len(client.items("here/")) == 19 and not client.get("spoilt"))

    def test_a_failed_renewal_is_followed_by_a_pause(self) -> None:
        client = self.peer.connect()
        with self.assertLogs("rumormill", "INFO") as log, client.register("here", 1, ttl=600):
            self.peer.kill()
            (renewer,) = client._peer.pool.registrations._share.users
            (lease,) = renewer.leases
            lease.due = 0
            renewer.add(lease)
            until("two have failed", lambda: len(log.records) >= 2)
        self.assertGreater(log.records[1].created - log.records[0].created, 0.5)

    @mock.patch("rumormill._peer.FAREWELL", TIMEOUT)
    @in_loop
    async def test_a_cancellation_is_undone_behind_a_proxy_that_drops_half_closed_clients(self, _: aio.Client) -> None:
        proxy, other = Proxy(self), self.peer.connect()
        client, proxy.pause = aio.connect(proxy.address), 0.1
        block = client.register("here", 1, ttl=600)
        task = asyncio.create_task(block.__aenter__())
        # The task gets no time to read the answer.
        while not proxy.requests:
            await asyncio.sleep(0)
        until("it is written", lambda: other.get("here"))
        if not task.cancel():
            await block.__aexit__(None, None, None)
        await asyncio.wait([task])
        until("it is deleted", lambda: not other.get("here"))
