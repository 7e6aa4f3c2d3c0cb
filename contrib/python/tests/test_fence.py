"""A client's own reads and writes inside the block of a lock."""

import asyncio
import contextlib
import os
import re
from collections.abc import Coroutine
from typing import Any, TypeVar
from unittest import mock

import rumormill
from network import GEVENT, TIMEOUT, NetworkCase, PeerCase, in_thread, until
from proxy import Proxy
from rumormill import LockLost, aio
from test_aio import in_loop

_Result = TypeVar("_Result")


async def after(event: asyncio.Event, work: Coroutine[Any, Any, _Result]) -> _Result:
    await event.wait()
    return await work


class ThreadTest(PeerCase):
    def test_each_call_of_the_store_is_refused_after_a_loss_until_the_block_ends(self) -> None:
        for client in [self.peer.connect(), self.peer.client()]:
            client.put("key", 1)
            calls: list[Any] = [(client.get,), (client.read,), (client.items,), (client.put, 2), (client.delete,)]
            for call, *value in calls:
                with self.assertRaises(LockLost) as lost, client.lock("job", ttl=600):
                    self.peer.revoke("job")
                    call("key", *value)
                self.assertFalse(lost.exception.may_have_taken_effect)
                self.assertEqual(client.get("key"), 1)

    def test_a_holder_whose_peer_has_restarted_cannot_write(self) -> None:
        client = self.peer.connect()
        with self.assertRaises(LockLost), client.lock("job", ttl=600):
            self.peer.kill()
            self.peer.start()
            client.put("key", 1)
        self.assertIsNone(client.get("key"))

    def test_other_calls_threads_and_clients_stay_plain(self) -> None:
        client = self.peer.connect()
        with self.assertRaises(LockLost), client.lock("job", ttl=600):
            self.peer.revoke("job")
            self.assertRaises(LockLost, client.get, "key")
            in_thread(lambda: client.put("thread", 1)).result(TIMEOUT)
            self.peer.connect().put("client", 1)
            client.publish("news", "text")
            self.assertEqual(len(client.members()), 1)
            with client.register("here", 1), client.watch("") as watch:
                values = watch.values
        self.assertEqual(values, {"client": 1, "here": 1, "thread": 1})

    def test_a_call_through_to_thread_is_fenced_as_a_task_is(self) -> None:
        client = self.peer.connect()

        async def work() -> None:
            is_released, is_lost = asyncio.Event(), asyncio.Event()
            with client.lock("job", ttl=600):
                await asyncio.to_thread(client.put, "key", 1)
                after_release = asyncio.create_task(after(is_released, asyncio.to_thread(client.put, "plain", 1)))
            is_released.set()
            await after_release

            with self.assertRaises(LockLost), client.lock("job", ttl=600):
                after_loss = asyncio.create_task(after(is_lost, asyncio.to_thread(client.put, "key", 2)))
                self.peer.revoke("job")
                await asyncio.to_thread(client.put, "key", 3)
            is_lost.set()
            with self.assertRaisesRegex(LockLost, "created inside its block"):
                await after_loss

            # The threads of the pool keep no fence.
            await asyncio.to_thread(client.put, "outside", 1)
            await asyncio.get_running_loop().run_in_executor(None, client.put, "pool", 1)

        asyncio.run(work())
        self.assertEqual(client.items(), {"key": 1, "outside": 1, "plain": 1, "pool": 1})

    def test_a_thread_that_inherits_the_context_stays_plain(self) -> None:
        script = """
            import asyncio, httpx
            with client.lock("job", ttl=600):
                httpx.delete(f"http://{address}/claims/job?force=true", trust_env=False)
                thread = threading.Thread(target=lambda: print(client.get("key", "thread")))
                thread.start()
                thread.join()
                try: asyncio.run(asyncio.to_thread(client.get, "key"))
                except rumormill.LockLost: print("refused")
                os._exit(0)
        """
        # Before Python 3.14 no thread inherits a context, and the variable has no effect.
        with mock.patch.dict(os.environ, PYTHON_THREAD_INHERIT_CONTEXT="1"):
            self.assertEqual(self.output_of(script), ["thread", "refused"])

    def test_a_forked_child_and_another_greenlet_stay_plain(self) -> None:
        script = """
            import httpx
            with client.lock("job", ttl=600):
                httpx.delete(f"http://{address}/claims/job?force=true", trust_env=False)
                if not os.fork():
                    print(client.get("key", "child"))
                    os._exit(0)
                os.wait()
                thread = threading.Thread(target=lambda: print(client.get("key", "thread")))
                thread.start()
                thread.join()
                try: client.get("key")
                except rumormill.LockLost: print("refused")
                os._exit(0)
        """
        for first in ["", GEVENT]:
            self.assertEqual(self.output_of(script, first), ["child", "thread", "refused"])

    def test_a_write_needs_each_of_the_nested_locks(self) -> None:
        client, names = self.peer.connect(), ['outer"ü/', "middle", "inner"]
        for name in names:
            with self.assertRaisesRegex(LockLost, re.escape(name)) as lost, contextlib.ExitStack() as stack:
                for each in names:
                    stack.enter_context(client.lock(each, ttl=600))
                client.put("key", name)
                self.peer.revoke(name)
                client.put("key", "late")
            self.assertEqual([client.get("key"), lost.exception.may_have_taken_effect], [name, True])

    def test_the_loss_of_one_lock_leaves_the_other_in_either_order_of_their_ends(self) -> None:
        client = self.peer.connect()
        for lost, kept in [("one", "two"), ("two", "one")]:
            blocks = {name: client.lock(name, ttl=600) for name in ["one", "two"]}
            held = {name: block.__enter__() for name, block in blocks.items()}
            self.peer.revoke(lost)
            self.assertRaises(LockLost, client.put, "key", 1)
            with contextlib.suppress(LockLost):
                blocks[lost].__exit__(None, None, None)
            self.assertEqual([client.put("key", 2), held[kept].lost], [True, False])
            self.peer.revoke(kept)
            self.assertRaises(LockLost, client.put, "key", 3)
            self.assertRaises(LockLost, blocks[kept].__exit__, None, None, None)

    def test_a_request_inside_too_many_locks_names_the_way_out(self) -> None:
        client = self.peer.connect()
        with contextlib.ExitStack() as stack:
            for number in range(120):
                held = stack.enter_context(client.lock(f"{number}{'ü' * 60}", ttl=600))
            self.assertRaisesRegex(rumormill.Refused, r"too many locks.*held\.store", client.get, "key")
            self.assertTrue(held.store.put("key", 1))

    def test_a_session_keeps_its_metadata_across_a_block(self) -> None:
        proxy = Proxy(self)
        with rumormill.Client(proxy.address) as session:
            session.put("key", 1)
            with session.lock("job"):
                session.put("key", 2)
                self.assertEqual(session.get("other", 0), 0)
                self.assertRegex(proxy.requests[-1], "claim=job.*causal-metadata=")
                session.put("key", 3)
            self.assertTrue(session.put("key", 4))
            self.assertEqual(session.read("key"), rumormill.Entry("key", 4, []))


class TaskTest(PeerCase):
    @in_loop
    async def test_only_the_tasks_of_a_block_are_fenced(self, client: aio.Client) -> None:
        is_lost = asyncio.Event()
        earlier = asyncio.create_task(after(is_lost, client.put("earlier", 1)))
        with self.assertRaises(LockLost):
            async with client.lock("job", ttl=600):
                self.peer.revoke("job")
                is_lost.set()
                results = await asyncio.gather(client.put("child", 1), client.get("key"), return_exceptions=True)
                self.assertEqual(list(map(type, results)), [LockLost] * 2)
                await earlier
                with self.assertRaises(LockLost):
                    await asyncio.to_thread(lambda: asyncio.run(client.put("thread", 1)))
                await client.publish("news", "text")
                await client.members()
                await client.put("own", 1)
        self.assertEqual(await asyncio.create_task(client.items()), {"earlier": 1})

    @in_loop
    async def test_a_task_that_outlives_a_release_is_plain(self, client: aio.Client) -> None:
        is_over = asyncio.Event()
        async with client.lock("job", ttl=600):
            task = asyncio.create_task(after(is_over, client.put("key", 1)))
        with self.peer.connect().lock("job"):
            is_over.set()
            self.assertTrue(await task)

    @in_loop
    async def test_a_read_that_a_release_overtakes_is_repeated_plainly(self, _: aio.Client) -> None:
        proxy = Proxy(self)
        async with aio.connect(proxy.address) as client:
            async with client.lock("job", ttl=600):
                proxy.refusal = (503, "not now")
                read = asyncio.create_task(client.get("key", "absent"))
                await asyncio.to_thread(until, "the read is repeated", lambda: len(proxy.requests) > 2)
                proxy.refusal = None
            self.assertEqual(await read, "absent")

    @in_loop
    async def test_a_task_that_outlives_a_loss_is_refused_until_it_takes_the_lock(self, client: aio.Client) -> None:
        async def work() -> None:
            with self.assertRaisesRegex(LockLost, "created inside its block"):
                await client.put("key", "late")
            async with client.lock("job"):
                self.assertIsNone(await client.get("key"))
            await client.put("other", 1)

        # In the first round, only the answer to the release shows the loss.
        for is_noticed in [False, True]:
            is_over = asyncio.Event()
            with contextlib.suppress(LockLost):
                async with client.lock("job", ttl=600):
                    task = asyncio.create_task(after(is_over, work()))
                    self.peer.revoke("job")
                    if is_noticed:
                        await client.get("key")
                    is_over.set()
            is_over.set()
            await task

    @in_loop
    async def test_a_block_that_another_task_ends_no_longer_fences_its_own(self, client: aio.Client) -> None:
        stack = contextlib.AsyncExitStack()
        await stack.enter_async_context(client.lock("job", ttl=600))
        self.peer.revoke("job")
        await asyncio.create_task(stack.aclose())
        self.assertTrue(await client.put("key", 1))


class ReleaseTest(NetworkCase):
    @in_loop
    async def test_tasks_that_use_the_store_during_a_release_get_no_error(self, client: aio.Client) -> None:
        async def count(key: str) -> None:
            for _ in range(5):
                await client.put(key, await client.get(key, 0) + 1)

        for number in range(20):
            async with client.lock("job", ttl=600):
                tasks = asyncio.gather(*(count(str(key)) for key in range(8)))
                await asyncio.sleep(number / 2000)
            await tasks
        self.assertEqual(list((await client.items()).values()), [100] * 8)

    @in_loop
    async def test_a_release_waits_for_the_second_copy_of_a_write(self, client: aio.Client) -> None:
        reader = self.peer.connect()
        async with client.lock("job", ttl=600):
            await client.put("linked", 1, copies=2)
            self.other.freeze()
            write = asyncio.create_task(client.put("key", 1))
            await asyncio.to_thread(until, "the write has one copy", lambda: reader.get("key"))
            asyncio.get_running_loop().call_later(0.3, self.other.thaw)
        self.assertTrue(await write)
