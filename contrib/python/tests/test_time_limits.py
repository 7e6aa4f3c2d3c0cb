"""Each call ends within its stated time. The limits here are far above that time, and far below that of the fault."""

import itertools
from concurrent.futures import wait
from unittest import mock

import rumormill
from network import TIMEOUT, NetworkCase, Node, PeerCase, answers, in_thread, until
from proxy import Proxy


class RequestTest(PeerCase):
    @mock.patch("rumormill._connection.TIMEOUT", 3)
    @mock.patch("rumormill._turns._LONGEST_WAIT", 2)
    def test_a_steady_answer_may_take_longer_than_the_limit(self) -> None:
        # At 1,000 bytes a second, each answer takes 4 s at least.
        values = {f"key/{number}": "x" * 400 for number in range(10)}
        for key, value in values.items():
            self.peer.connect().put(key, value)
        proxy = Proxy(self)
        client, session = rumormill.connect(proxy.address, retry_for=0), rumormill.Client(proxy.address, retry_for=0)
        with client, session, client.lock("job", ttl=600) as held:
            proxy.pause = 0.1
            first = in_thread(session.items)
            until("the session's turn is taken", lambda: proxy.requests[-1].startswith("GET /kvs?"))
            behind = in_thread(lambda: session.get("absent", values))
            others = map(in_thread, [client.items, held.store.items, lambda: client.watch("").values])
            self.assertEqual([request.result(TIMEOUT) for request in [first, behind, *others]], [values] * 5)
            proxy.pause = 0

    @mock.patch("rumormill._connection.TIMEOUT", 2)
    @mock.patch("rumormill._peer._WORK_PROBE", 0.5)
    def test_a_delete_by_prefix_waits_while_its_peer_answers(self) -> None:
        client = self.peer.connect(retry_for=0)
        client.put("tree/key", 1)
        # A peer that is alone waits 5 s for the second copy, and sends nothing meanwhile.
        with self.assertRaisesRegex(rumormill.Uncertain, "no other peer has it"):
            client.delete_prefix("tree/", copies=2)

        self.peer.freeze()
        self.assertRaisesRegex(rumormill.Uncertain, "timed out", client.delete_prefix, "tree/")

    @mock.patch("rumormill._connection.TIMEOUT", 4)
    def test_a_watch_ends_at_a_peer_without_the_data_whether_or_not_its_keys_change(self) -> None:
        # With seeds, such a peer refuses a watch at once.
        self.peer.freeze()
        client = Node(self, "peer", contact=self.peer.address).start(route="/health").connect(retry_for=0)
        quiet, busy = in_thread(lambda: client.watch("quiet/")), in_thread(lambda: client.watch("busy/"))
        keys = (f"busy/{number:09}" for number in itertools.count())
        until("both watches have ended", lambda: client.put(next(keys), 1) and quiet.done() and busy.done())
        for watch in [quiet, busy]:
            self.assertRaisesRegex(rumormill.Unavailable, "has not got the data.*/ready", watch.result)

    @mock.patch("rumormill._connection.TIMEOUT", 4)
    def test_a_watch_waits_for_a_peer_that_fetches_the_data(self) -> None:
        self.peer.kill()
        self.peer = Node(self, "peer", contact="")
        proxy, values = Proxy(self), {f"key/{number}": "x" * 10_000 for number in range(100)}
        writer = self.peer.start("--advertise", proxy.address).connect()
        for key, value in values.items():
            writer.put(key, value)
        proxy.pause = 0.003
        # A peer refuses new requests while it fetches, so the watch has to begin before.
        self.peer.freeze()
        client = Node(self, "peer", contact=proxy.address).start(route="/health").connect(retry_for=0)
        client.put("served", 1)
        opening = in_thread(lambda: client.watch("key/"))
        wait([opening], 1)
        self.peer.thaw()
        self.assertFalse(wait([opening], 8).done)
        proxy.pause = 0
        with opening.result(TIMEOUT) as watch:
            self.assertEqual(watch.values, values)


class ThreadTest(PeerCase):
    def assert_threads_fail_together(self, client: rumormill.Client, threads: int) -> None:
        requests = [in_thread(lambda: client.get("key")) for _ in range(threads)]
        self.assertFalse(wait(requests, 2 * TIMEOUT).not_done)
        self.assertEqual({type(request.exception()) for request in requests}, {rumormill.Unavailable})

    def test_threads_of_a_session_fail_together_at_a_dead_peer(self) -> None:
        self.peer.kill()
        self.assert_threads_fail_together(self.peer.client(retry_for=2), 80)

    def test_threads_of_a_session_fail_together_at_a_frozen_peer(self) -> None:
        self.peer.freeze()
        self.assert_threads_fail_together(self.peer.client(retry_for=0), 8)

    def test_threads_of_a_session_wait_for_each_other_and_leave_no_sibling(self) -> None:
        client = self.peer.client(retry_for=0)
        writers = [in_thread(lambda: all(client.put("key", number) for number in range(20))) for _ in range(8)]
        self.assertEqual([writer.result() for writer in writers], [True] * 8)


class LockTest(NetworkCase):
    def test_the_wait_for_a_lock_ends_at_a_frozen_peer(self) -> None:
        self.peer.freeze()
        waiter = in_thread(lambda: self.peer.connect().lock("job", wait=1).__enter__())
        self.assertIsInstance(waiter.exception(TIMEOUT), rumormill.Unavailable)

    def test_a_grant_may_be_late_while_its_peer_waits_for_writes(self) -> None:
        with self.assertRaises(rumormill.LockLost), self.other.connect().lock("job", ttl=2) as held:
            self.other.freeze()
            held.wait()
        until("the name is free", lambda: not answers(f"http://{self.peer.address}/claims/job"))
        # The frozen peer may have writes of the last holder, so the grant takes --delivery-wait, which is 5 s.
        with self.peer.connect().lock("job", wait=0) as held:
            self.assertEqual(held.last_holder, "lost")
