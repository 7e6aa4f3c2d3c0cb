"""A client without a session, and the errors with which a session names it."""

import shutil

import rumormill
from network import TIMEOUT, PeerCase, in_thread, until
from proxy import Proxy


class ConnectTest(PeerCase):
    def test_a_deleted_flag_stays_deleted(self) -> None:
        one, two = self.peer.connect(), self.peer.connect()
        self.assertEqual([one.get("flag"), two.get("flag")], [None, None])
        self.assertEqual([one.put("flag", "on"), two.put("flag", "off"), two.delete("flag")], [True] * 3)
        self.assertEqual([one.get("flag"), one.delete("flag"), one.items()], [None, False, {}])

    def test_rewrites_of_many_keys_leave_no_sibling(self) -> None:
        clients = {"one": self.peer.connect(), "two": self.peer.connect()}
        # A session has forgotten its first keys by the second round.
        for value, keys in enumerate([1200, 50]):
            for number in range(keys):
                for name, client in clients.items():
                    self.assertTrue(client.put(f"{name}/{number}", value))

    def test_keys_with_the_names_of_routes_are_keys(self) -> None:
        client = self.peer.connect()
        for key in ["export", "import"]:
            self.assertEqual([client.get(key), client.put(key, 1), client.get(key)], [None, True, 1])

    def test_requests_run_side_by_side(self) -> None:
        proxy = Proxy(self)
        self.peer.freeze()
        with rumormill.connect(proxy.address) as client:
            requests = [in_thread(lambda: client.get("key", "absent")) for _ in range(8)]
            until("all are sent", lambda: len(proxy.requests) == 8)
            self.peer.thaw()
            self.assertEqual([request.result(TIMEOUT) for request in requests], ["absent"] * 8)

    def test_metadata_needs_a_session(self) -> None:
        session = self.peer.client()
        session.put("key", 1)
        with self.assertRaisesRegex(ValueError, r"rumormill\.Client"):
            self.peer.connect().metadata = session.metadata

    def test_a_write_that_is_lost_with_the_disk_stops_only_a_session(self) -> None:
        client, session = self.peer.connect(), self.peer.client(retry_for=0)
        client.put("key", 1)
        session.put("key", 2)
        self.peer.kill()
        shutil.rmtree(next(self.folder.glob("data/peer-*")))
        self.peer.start("--causal-wait", "100ms")
        self.assertIsNone(client.get("key"))
        with self.assertRaisesRegex(rumormill.Unavailable, r"client\.metadata = None.*rumormill\.connect"):
            session.get("key")
        session.metadata = None
        self.assertIsNone(session.get("key"))

    def test_a_session_that_cannot_delete_a_value_names_the_way_out(self) -> None:
        one, two = self.peer.client(), self.peer.client()
        self.assertEqual([one.get("flag"), two.get("flag")], [None, None])
        one.put("flag", "on")
        with self.assertRaisesRegex(rumormill.Conflict, r"rumormill\.connect"):
            two.delete("flag")
        two.put("flag", "off")
        with self.assertLogs("rumormill", "WARNING") as log:
            self.assertTrue(two.delete("flag"))
        self.assertRegex(log.output[0], r"'flag' keeps values.*rumormill\.connect")
        self.assertEqual(two.get("flag"), "on")
