"""The client against real processes, which are frozen, killed and restarted."""

import signal
import subprocess
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import rumormill
from network import TIMEOUT, NetworkCase, freeze, until
from rumormill import Change


class StoreTest(NetworkCase):
    def test_any_key_and_value_comes_back(self) -> None:
        client = self.peer.client()
        values = {key: [key, 0, False] for key in ["a/b", "export", "import", "ü ?#%+&", "../x"]}
        for key, value in values.items():
            self.assertIsNone(client.get(key))
            self.assertTrue(client.put(key, value))
            self.assertEqual(client.get(key), value)
        self.assertEqual(client.items(), values)
        self.assertEqual(list(client.items("ü ?")), ["ü ?#%+&"])
        self.assertEqual([client.delete("a/b"), client.delete("a/b")], [True, False])
        client.put("brief", 1, ttl=0.2)
        until("it expires", lambda: client.get("brief", "gone") == "gone")
        with self.assertRaisesRegex(rumormill.Refused, "Key is too long.*--max-key-bytes"):
            client.put("k" * 1025, 1)
        self.assertIsNone(client.get("sync"))
        with self.assertRaisesRegex(rumormill.Refused, "Key is reserved"):
            client.put("sync", 1)

    def test_concurrent_writes_are_siblings_until_a_reader_writes(self) -> None:
        one, two = self.peer.client(), self.peer.client()
        self.assertEqual([one.get("colour"), two.get("colour")], [None, None])
        one.put("colour", "red")
        with self.assertRaises(rumormill.Conflict):
            two.delete("colour")
        self.assertFalse(two.put("colour", "green"))
        elsewhere = self.other.client()
        elsewhere.metadata = two.metadata
        self.assertEqual(elsewhere.read("colour"), rumormill.Entry("colour", "green", ["green", "red"]))
        self.assertTrue(elsewhere.put("colour", "yellow"))

    def test_a_first_request_has_seen_all_values(self) -> None:
        self.peer.client().put("colour", "red")
        self.assertTrue(self.peer.client().put("colour", "blue"))
        self.assertEqual(self.peer.client().read("colour"), rumormill.Entry("colour", "blue", []))

    def test_a_mistake_names_its_fix(self) -> None:
        client = self.peer.client()
        mistakes: dict[str, Callable[[], object]] = {
            "HOST:PORT": lambda: rumormill.Client("127.0.0.1:abc"),
            "cannot be empty": lambda: client.put("", 1),
            "use delete": lambda: client.put("key", None),
            "seconds above 0": lambda: client.put("key", 1, ttl=0),
            "that of a seed": lambda: self.seed.client().get("key"),
            "--http of a peer": lambda: self.seed.client().members(),
        }
        for fix, mistake in mistakes.items():
            with self.assertRaisesRegex((ValueError, rumormill.Refused), fix):
                mistake()

    def test_a_token_is_read_as_the_peer_reads_its_file(self) -> None:
        file = self.folder / "token"
        file.write_bytes(b"\xef\xbb\xbf \r\n0123456789abcdef\t\r\n\r\n")
        file.chmod(0o600)
        self.peer.kill()
        self.run_process([*self.peer.command(), "--http-token-file", "token"], subprocess.DEVNULL)
        for encoding in ["utf-8", "cp1252"]:
            with rumormill.Client(self.peer.address, token=file.read_text(encoding), retry_for=TIMEOUT) as client:
                self.assertTrue(client.put(encoding, 1))
        with self.assertRaises(rumormill.Refused):
            self.peer.client().get("utf-8")
        with self.assertRaisesRegex(ValueError, "several lines"):
            rumormill.Client(self.peer.address, token="0123456789abcdef\nmore")

    def test_an_error_says_whether_a_write_may_have_taken_effect(self) -> None:
        client = self.peer.client(retry_for=0)
        client.put("key", 1)
        self.other.kill()
        with self.assertRaises(rumormill.Uncertain) as few_copies:
            client.put("key", 2, copies=2)
        self.assertTrue(few_copies.exception.may_have_taken_effect)
        self.peer.freeze()
        threading.Timer(0.5, self.peer.kill).start()
        with self.assertRaises(rumormill.Uncertain):
            self.peer.client().put("key", 3)
        self.peer.kill()
        with self.assertRaises(rumormill.Unavailable) as down:
            client.put("key", 4)
        self.assertFalse(down.exception.may_have_taken_effect)
        self.peer.start()
        self.assertEqual(client.read("key"), rumormill.Entry("key", 2, []))

    def test_a_watch_has_each_difference_once_across_a_restart_of_its_peer(self) -> None:
        writer = self.other.client()
        for key in ["s/kept", "s/deleted", "s/changed", "elsewhere"]:
            writer.put(key, 1, copies=2)
        with self.peer.client().watch("s/") as watch:
            self.assertEqual(watch.values, {"s/changed": 1, "s/deleted": 1, "s/kept": 1})
            self.assertEqual([next(watch).key for _ in range(3)], ["s/changed", "s/deleted", "s/kept"])
            writer.put("s/kept", 1)
            writer.put("s/changed", True)
            self.assertIs(next(watch).value, True)
            self.peer.kill()
            writer.delete("s/deleted")
            writer.put("s/changed", 2)
            self.peer.start()
            writer.put("s/last", 3, copies=2)
            changes = sorted((next(watch) for _ in range(3)), key=lambda change: change.key)
            self.assertEqual(
                changes, [Change("s/changed", 2, []), Change("s/deleted", None, []), Change("s/last", 3, [])]
            )
            self.assertEqual(watch.values, {"s/changed": 2, "s/kept": 1, "s/last": 3})
            threading.Timer(0.1, watch.close).start()
            self.assertEqual(list(watch), [])


class LockTest(NetworkCase):
    def test_clients_at_two_peers_count_without_a_loss(self) -> None:
        def count(client: rumormill.Client) -> None:
            for _ in range(15):
                with client.lock("counter") as held:
                    self.assertTrue(held.store.put("count", held.store.get("count", 0) + 1))

        with ThreadPoolExecutor() as threads:
            list(threads.map(count, [self.peer.client(), self.other.client()] * 2))
        with self.peer.client().lock("counter", wait=0) as held:
            self.assertEqual(
                (held.store.items(), held.last_holder, held.incomplete), ({"count": 60}, "released", False)
            )

    def test_a_lock_outlasts_its_ttl_and_an_exception_marks_its_work(self) -> None:
        with self.assertRaises(ZeroDivisionError), self.peer.client().lock("job", ttl=2) as held:
            self.assertFalse(held.wait(4.5))
            with self.assertRaises(rumormill.LockTaken), self.other.client().lock("job", wait=0):
                pass
            raise ZeroDivisionError
        with self.other.client().lock("job") as successor:
            self.assertEqual((successor.last_holder, successor.token > held.token), ("lost", True))

    def test_a_frozen_holder_loses_its_lock_and_cannot_write(self) -> None:
        holder = self.run_client(
            "with client.lock('job', ttl=1) as held:\n"
            "    input('held\\n')\n"
            "    try: held.store.put('count', 1)\n"
            "    except rumormill.LockLost: print('refused', held.lost)"
        )
        freeze(holder)
        with self.other.client().lock("job") as held:
            held.store.put("count", 5, copies=2)
            holder.send_signal(signal.SIGCONT)
            self.assertEqual(holder.communicate("\n")[0], "refused True\n")
            self.assertEqual((holder.returncode, held.last_holder), (1, "lost"))
        self.assertEqual(self.peer.client().read("count"), rumormill.Entry("count", 5, []))

    def test_a_holder_learns_of_the_loss_before_another_gets_the_lock(self) -> None:
        with self.assertRaises(rumormill.LockLost), self.peer.client().lock("job", ttl=1) as held:
            self.peer.freeze()
            with self.other.client().lock("job") as successor:
                self.assertTrue(held.lost and successor.token > held.token)

    def test_a_lock_that_is_lost_after_a_write_says_that_the_block_has_taken_effect(self) -> None:
        def lose(held: rumormill.Held) -> None:
            self.peer.revoke(held.name)

        client = self.peer.client()
        with self.assertRaises(rumormill.LockLost) as at_the_end, client.lock("end", ttl=3) as held:
            client.put("key", 1)
            lose(held)
            held.wait()
        with self.assertRaises(rumormill.LockLost) as second_write, client.lock("second", ttl=60) as held:
            held.store.put("key", 2)
            lose(held)
            with self.assertRaises(rumormill.LockLost) as inside:
                held.store.put("key", 3)
            held.store.put("key", 3)
        with self.assertRaises(rumormill.LockLost) as first_write, client.lock("first", ttl=60) as held:
            self.assertEqual(held.store.get("key"), 2)
            lose(held)
            held.store.put("key", 4)
        errors = [at_the_end, second_write, inside, first_write]
        self.assertEqual([error.exception.may_have_taken_effect for error in errors], [True, True, False, False])
        self.assertIn("may have taken effect", str(second_write.exception))

    def test_a_waiter_outlasts_a_restart_of_its_peer(self) -> None:
        def take() -> int:
            with self.peer.client().lock("job") as held:
                return held.token

        with ThreadPoolExecutor() as threads:
            with self.other.client().lock("job") as first:
                waiter = threads.submit(take)
                time.sleep(0.2)
                self.peer.kill()
                self.peer.start()
            self.assertGreater(waiter.result(), first.token)


class FleetTest(NetworkCase):
    def test_a_registration_ends_with_its_process_and_returns_after_an_outage(self) -> None:
        service = self.run_client("with client.register('web/1', {'port': 80}, ttl=1): input('registered\\n')")
        up, down = Change("web/1", {"port": 80}, []), Change("web/1", None, [])
        with self.other.client().watch("web/") as watch:
            self.assertEqual(next(watch), up)
            freeze(service)
            self.assertEqual(next(watch), down)
            service.send_signal(signal.SIGCONT)
            self.assertEqual(next(watch), up)
            self.peer.kill()
            self.assertEqual(next(watch), down)
            self.peer.start()
            self.assertEqual(next(watch), up)
            service.kill()
            self.assertEqual(next(watch), down)
        with self.peer.client().register("web/2", 1, ttl=3600):
            self.assertEqual(self.peer.client().get("web/2"), 1)
        self.assertIsNone(self.peer.client().get("web/2"))

    def test_a_block_ends_without_a_frozen_peer(self) -> None:
        client = self.peer.client()
        with self.assertLogs("rumormill", "INFO") as log:
            with client.register("here", 1, ttl=60), client.lock("job", ttl=600):
                self.peer.freeze()
        self.assertRegex(log.output[0], "the lock 'job' ends with its ttl")

    def test_members_are_selected_by_their_tags(self) -> None:
        client, web = self.other.client(), rumormill.Member(self.peer.address, "alive", {"role": "web"})
        until("the tag has arrived", lambda: client.members({"role": "web"}) == [web])
        self.assertEqual(len(client.members()), 2)

    def test_a_subscriber_gets_each_message_once_across_a_restart_of_its_peer(self) -> None:
        publisher = self.other.client()
        with self.peer.client().subscribe("news") as messages:
            self.assertRaises(rumormill.Refused, publisher.publish, "", "without a topic")
            publisher.publish("other", "not wanted")
            sent = publisher.publish("news", "first\nü")
            self.assertEqual(next(messages), rumormill.Message(sent, "first\nü", self.other.address, False, False))
            self.peer.kill()
            publisher.publish("news", "while away")
            self.peer.start()
            publisher.publish("news", "last")
            self.assertEqual({next(messages).payload for _ in range(2)}, {"while away", "last"})
