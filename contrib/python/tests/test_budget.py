"""While the process has files to spare, no call waits for another. Beyond that, calls share them."""

import asyncio
import contextlib
import json
from collections import Counter
from typing import Any
from unittest import mock

import httpx
import rumormill
from network import TIMEOUT, PeerCase, in_thread, until
from proxy import Proxy
from rumormill import aio
from rumormill._budget import RESERVE
from rumormill._peer import Peer
from rumormill._pool import _KEPT
from test_aio import in_loop


def with_files(files: int) -> str:
    """The start of a script that may open this many files."""
    limit = f"resource.setrlimit(resource.RLIMIT_NOFILE, ({files}, {files}))"
    return f"import asyncio, contextlib, resource, rumormill.aio\n{limit}"


class RoomTest(PeerCase):
    def start_calls(self, calls: str) -> Proxy:
        """Runs the calls at once in a process with 1,024 files. The peer answers none of them."""
        proxy = Proxy(self)
        self.peer.freeze()
        self.run_client(
            f"{with_files(1024)}\nclient = rumormill.aio.connect({proxy.address!r})\n"
            # No call ends by its time limit, and so makes room for another.
            f"rumormill._connection.TIMEOUT = {10 * TIMEOUT}\n"
            f"async def main(): print(); await asyncio.gather({calls})\nasyncio.run(main())"
        )
        return proxy

    def test_200_writes_and_a_publish_wait_for_no_other_call(self) -> None:
        proxy = self.start_calls("*(client.put('key', 1) for _ in range(200)), client.publish('news', 'text')")
        until("all are sent", lambda: Counter(line.split()[0] for line in proxy.requests) == {"PUT": 200, "POST": 1})

    def test_writes_that_lack_their_copies_wait_for_no_other_call(self) -> None:
        # Ten writes a second, of which each takes 5 s.
        proxy = self.start_calls("*(client.put('key', 1, copies=2) for _ in range(50))")
        until("all are sent", lambda: len(proxy.requests) == 50)

    @mock.patch("rumormill._line._SLICE", 0)
    @in_loop
    async def test_a_publish_passes_writes_that_are_slow_to_begin(self, client: aio.Client) -> None:
        """Beside threads that compute, the start of one request uses up a slice."""
        self.peer.freeze()
        with mock.patch.object(Peer, "_request", autospec=True, side_effect=Peer._request) as begun:
            calls = asyncio.gather(*(client.put("key", 1) for _ in range(50)), client.publish("news", "text"))
            # The rounds of the loop let all begin, although the peer answers none.
            for _ in range(100):
                await asyncio.sleep(0)
            methods = [call.args[1] for call in begun.call_args_list]
        self.assertEqual([len(methods), methods.index("POST")], [51, RESERVE])

        calls.cancel()
        await asyncio.gather(calls, return_exceptions=True)

    def test_300_locks_are_kept_while_eight_threads_compute(self) -> None:
        script = """
            def compute():
                while True: pass
            with contextlib.ExitStack() as stack:
                locks = [stack.enter_context(client.lock(str(number))) for number in range(300)]
                for _ in range(8): threading.Thread(target=compute, daemon=True).start()
                locks[-1].wait(11)
                renewers = [thread for thread in threading.enumerate() if "renewals" in thread.name]
                print(sum(held.lost for held in locks), len(renewers))
                os._exit(0)
        """
        self.assertEqual(self.output_of(script, with_files(1024)), ["0 1"])

    def test_idle_subscriptions_keep_few_threads_however_many_files_there_are(self) -> None:
        script = """
            rooms = [client.subscribe(f"room/{number}") for number in range(200)]
            print(threading.active_count() <= 10)
        """
        self.assertEqual(self.output_of(script, with_files(1024)), ["True"])


class AfterBurstTest(PeerCase):
    def test_the_program_has_its_files_as_soon_as_a_burst_is_over(self) -> None:
        script = """
            client = rumormill.aio.connect(address)
            async def burst_then_open(files):
                await asyncio.gather(*(client.put("key", 1) for _ in range(1000)))
                with contextlib.ExitStack() as stack:
                    print(len([stack.enter_context(open("/dev/null")) for _ in range(files)]))
            async def main():
                await burst_then_open(980)
                await burst_then_open(740)
            asyncio.run(main())
        """
        self.assertEqual(self.output_of(script, with_files(1024)), ["980", "740"])

    def test_a_burst_of_threads_leaves_few_connections(self) -> None:
        proxy = Proxy(self)
        self.peer.freeze()
        with rumormill.connect(proxy.address) as client:
            requests = [in_thread(client.items) for _ in range(100)]
            until("all are sent", lambda: len(proxy.requests) == 100)
            self.peer.thaw()
            self.assertEqual([request.result(TIMEOUT) for request in requests], [{}] * 100)
            self.assertLessEqual(client._peer.pool.spare(), _KEPT + RESERVE)

    def connections_of(self, calls: str) -> int:
        """The number of connections that a process with 1,024 files opens for these calls."""
        script = f"""
            from unittest import mock
            client, Connection = rumormill.aio.connect(address), rumormill._connection.Connection
            rumormill._pool._SPARE, rumormill._line.Requests._slice_end = 600, float("inf")
            async def read(times):
                for _ in range(times): await client.get("key")
            def pause_after_each_round():
                time.sleep(0.05)
                asyncio.get_running_loop().call_later(0, pause_after_each_round)
            async def main():
                {calls}
            with mock.patch.object(Connection, "open", side_effect=Connection.open) as opened: asyncio.run(main())
            print(opened.call_count)
        """
        return int(self.output_of(script, with_files(1024))[0])

    def test_repeated_bursts_keep_their_connections(self) -> None:
        bursts = "for _ in range(10): await asyncio.gather(*(read(1) for _ in range(200)))"
        self.assertLessEqual(self.connections_of(bursts), 2 * 200)

    def test_tasks_that_get_their_answers_together_and_go_on_keep_their_connections(self) -> None:
        tasks = "pause_after_each_round(); await asyncio.gather(*(read(5) for _ in range(100)))"
        self.assertLessEqual(self.connections_of(tasks), 100)


class BeyondTest(PeerCase):
    def test_a_burst_fits_the_selector_loop_of_windows(self) -> None:
        script = """
            import selectors, types
            rumormill._budget.sys = types.SimpleNamespace(platform="win32")
            client, selector = rumormill.aio.connect(address), selectors.DefaultSelector()
            async def main():
                kinds = [client.get, client.delete, lambda topic: client.publish(topic, "text")]
                calls = [asyncio.ensure_future(call("a")) for call in kinds for _ in range(600)]
                for _ in range(2000): await asyncio.sleep(0)
                print(len(selector.get_map()))
                os._exit(0)
            asyncio.SelectorEventLoop(selector).run_until_complete(main())
        """
        # Each request that is sent keeps its socket.
        self.peer.freeze()
        self.assertIn(int(self.output_of(script, with_files(1024))[0]), range(200, 512))

    def test_the_files_that_the_program_has_open_are_not_in_the_budget(self) -> None:
        script = """
            own_files = [open("/dev/null") for _ in range(900)]
            client = rumormill.aio.connect(address, retry_for=0)
            async def main(): print(set(await asyncio.gather(*(client.get("key") for _ in range(2000)))))
            asyncio.run(main())
        """
        self.assertEqual(self.output_of(script, with_files(1024)), ["{None}"])

    def test_all_clients_of_a_process_have_one_budget(self) -> None:
        script = """
            clients = [rumormill.aio.connect(address, retry_for=0) for _ in range(5)]
            async def read(client): await asyncio.gather(*(client.get("key") for _ in range(200)))
            async def main():
                for client in clients: await read(client)
                await asyncio.gather(*map(read, clients))
                print(len([open("/dev/null") for _ in range(100)]))
            asyncio.run(main())
        """
        self.assertEqual(self.output_of(script, with_files(256)), ["100"])

    @mock.patch("rumormill._budget.Budget.free", lambda *_: 0)
    @mock.patch("rumormill._line._LONGEST_WAIT", 1 / 15)
    @in_loop
    async def test_a_wait_behind_writes_that_lack_their_copies_has_an_end(self, _: aio.Client) -> None:
        client = aio.connect(self.peer.address, retry_for=0)
        writes = asyncio.gather(*(client.put(str(n), 1, copies=2) for n in range(200)), return_exceptions=True)
        self.assertEqual(Counter(map(type, await writes)), {rumormill.Uncertain: 8, rumormill.Unavailable: 192})
        self.assertEqual(len(await client.items()), 8)

    @mock.patch("rumormill._budget.Budget.free", lambda *_: 0)
    @mock.patch("rumormill._line._LONGEST_WAIT", 0)
    @in_loop
    async def test_a_wait_behind_calls_that_succeed_does_not_count(self, _: aio.Client) -> None:
        client = aio.connect(self.peer.address, retry_for=0)
        self.assertEqual(await asyncio.gather(*(client.put("key", 1) for _ in range(200))), [True] * 200)

    def test_a_renewal_under_way_keeps_no_second_connection_from_other_calls(self) -> None:
        proxy = Proxy(self)
        with rumormill.connect(proxy.address) as client, client.lock("job", ttl=600):
            pool = client._peer.pool
            renewal = pool.take(is_urgent=True)
            assert renewal
            self.assertEqual([client.items(), client.items(), proxy.connections], [{}, {}, 2])
            pool.keep(renewal)

    def test_a_late_renewal_is_a_warning(self) -> None:
        client = self.peer.connect()
        with self.assertLogs("rumormill", "WARNING") as log, client.lock("job", ttl=600) as held:
            (renewer,) = client._peer.pool.locks._share.users
            held._grant.due -= 2 * held._grant.period
            renewer.add(held._grant)
            until("it is logged", lambda: log.records)
        self.assertRegex(log.output[0], "renews locks such as 'job' late.*ulimit -n")


class BatchTest(PeerCase):
    """One request renews many locks."""

    def hold(self, proxy: Proxy, names: list[Any], ttl: float = 3) -> list[rumormill.Held]:
        client, blocks = rumormill.connect(proxy.address), contextlib.ExitStack()
        self.addCleanup(blocks.close)
        blocks.enter_context(contextlib.suppress(rumormill.LockLost))
        return [blocks.enter_context(client.lock(name, ttl=ttl)) for name in names]

    def assert_kept(self, locks: list[rumormill.Held]) -> None:
        locks[-1].wait(4)
        self.assertEqual([held.name for held in locks if held.lost], [])

    def test_a_lock_that_is_taken_away_costs_no_other_its_renewal(self) -> None:
        proxy = Proxy(self)
        taken, *others = self.hold(proxy, [f"{number}/ü".encode() for number in range(150)])
        with mock.patch.object(taken._grant, "_valid_until", float("inf")):
            httpx.delete(f"http://{self.peer.address}/claims/0/ü?force=true", trust_env=False, timeout=TIMEOUT)
            self.assertTrue(taken.wait(TIMEOUT))
        self.assert_kept(others)
        self.assertLess(sum("token=" in line for line in proxy.requests), 50)

    def test_long_names_keep_a_request_within_the_room_that_the_peer_has_for_it(self) -> None:
        with mock.patch.object(Peer, "send", autospec=True, side_effect=Peer.send) as send:
            self.assert_kept(self.hold(Proxy(self), [f"{number:x>255}" for number in range(40)]))
        bodies = [call.args[4] for call in send.call_args_list if call.args[1] == "POST"]
        self.assertIn(max(len(json.dumps(body)) for body in bodies), range(1000, 4097))

    def test_a_peer_that_does_not_announce_the_route_gets_single_renewals_from_enough_threads(self) -> None:
        proxy = Proxy(self)
        proxy.replacements = {b"max-renewals": b"unknown"}
        locks = self.hold(proxy, [str(number) for number in range(20)])
        # One thread would need 4 s for a round.
        proxy.pause = 0.1
        self.assert_kept(locks)
        proxy.pause = 0
        self.assertNotIn("POST /claims HTTP/1.1", proxy.requests)

    def test_locks_are_renewed_one_by_one_once_the_route_is_refused(self) -> None:
        def send(peer: Peer, method: str, *rest: Any, **options: Any) -> Any:
            return real_send(peer, method.replace("POST", "PATCH"), *rest, **options)

        proxy, real_send = Proxy(self), Peer.send
        with mock.patch.object(Peer, "send", send):
            self.assert_kept(self.hold(proxy, ["a", "b", "c"]))
        self.assertEqual(proxy.requests.count("PATCH /claims HTTP/1.1"), 1)

    def test_locks_behind_a_proxy_that_names_itself_are_renewed_one_by_one(self) -> None:
        proxy = Proxy(self)
        proxy.headers = b"Server: nginx\r\n"
        self.assert_kept(self.hold(proxy, ["a", "b", "c"]))
        self.assertNotIn("POST /claims HTTP/1.1", proxy.requests)

    def test_locks_whose_names_a_proxy_changes_are_kept(self) -> None:
        proxy = Proxy(self)
        proxy.rewrites = {b"/claims/%2F": b"/claims/"}
        self.assert_kept(self.hold(proxy, ["/a", "/b", "/c"]))

    def test_locks_whose_names_a_proxy_changes_get_enough_threads(self) -> None:
        proxy = Proxy(self)
        proxy.rewrites = {b"/claims/%2F": b"/claims/"}
        locks = self.hold(proxy, [f"/{number}" for number in range(20)])
        renewals = locks[0]._grant._peer.pool.locks
        # Each of these locks needs a request a second, and a thread gets two.
        until("the locks are spread", lambda: renewals.threads() >= 5)
        self.assert_kept(locks)

    def test_a_proxy_that_answers_503_for_the_route_gets_single_renewals_from_enough_threads(self) -> None:
        proxy = Proxy(self)
        proxy.rewrites = {b"POST /claims ": b"POST /nowhere "}
        proxy.replacements = {b"404 Not Found\r\ncontent-type: application/json": b"503 No backend"}
        locks = self.hold(proxy, [str(number) for number in range(20)])
        # One thread would need 4 s for a round.
        proxy.pause = 0.1
        self.assert_kept(locks)
        proxy.pause = 0
        self.assertIn("POST /claims HTTP/1.1", proxy.requests)

    def test_a_request_without_an_answer_is_repeated_in_time(self) -> None:
        proxy = Proxy(self)
        locks = self.hold(proxy, ["a", "b", "c"], ttl=9)
        # The peer waits for the rest of this body.
        proxy.rewrites = {b"Content-Length: ": b"Content-Length: 9"}
        until("a renewal hangs", lambda: "POST /claims HTTP/1.1" in proxy.requests)
        proxy.rewrites = {}
        locks[-1].wait(7)
        self.assertEqual([held.name for held in locks if held.lost], [])

    def test_a_lock_without_a_further_try_cuts_no_renewal_short(self) -> None:
        proxy = Proxy(self)
        kept, doomed = (held._grant for held in self.hold(proxy, ["kept", "doomed"], ttl=600))
        # The renewal of this lock has failed, and the next one would come after its end.
        doomed._valid_until = doomed.due - 1
        with mock.patch.object(Peer, "send", autospec=True, side_effect=Peer.send) as send:
            kept.renew_with([])
        self.assertGreater(send.call_args.kwargs["limit"].end, doomed._valid_until)
