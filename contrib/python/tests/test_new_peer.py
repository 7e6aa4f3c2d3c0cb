"""Reads at a peer that has not got the data of its network yet."""

import asyncio

import rumormill
import rumormill.aio
from network import TIMEOUT, Node, PeerCase, in_thread, until
from proxy import Proxy


class NewPeerTest(PeerCase):
    def test_a_key_never_seems_absent(self) -> None:
        self.peer.connect().put("limit", 5000)
        self.seed.freeze()
        self.peer = Node(self, "peer").start(route="/health")
        # The peer accepts writes once its first attempt to reach the seed is over.
        self.peer.connect().put("own", 1)
        for client in [self.peer.connect(retry_for=0), self.peer.client(retry_for=0)]:
            for read in [client.get, client.read, client.items]:
                self.assertRaises(rumormill.Unavailable, read, "limit")
        client_for_tasks = rumormill.aio.connect(self.peer.address, retry_for=0)
        self.assertRaises(rumormill.Unavailable, asyncio.run, client_for_tasks.get("limit", 10))

        proxy = Proxy(self)
        with rumormill.connect(proxy.address, retry_for=TIMEOUT) as client:
            patient = in_thread(lambda: client.get("limit", 10))
            until("the read is repeated", lambda: len(proxy.requests) > 1)
            # The peer keeps a watch open, so it needs no second try.
            watching = in_thread(lambda: rumormill.connect(proxy.address, retry_for=0).watch("limit"))
            until("the watch is requested", lambda: any("watch=true" in request for request in proxy.requests))
            self.assertFalse(watching.done())
            self.seed.thaw()
            with watching.result(TIMEOUT) as watch:
                self.assertEqual(watch.values, {"limit": 5000})
            self.assertEqual(patient.result(TIMEOUT), 5000)
