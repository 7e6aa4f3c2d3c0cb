"""Each call ends within its stated time. The limits here are far above that time, and far below that of the fault."""

import rumormill
from network import TIMEOUT, PeerCase, in_thread
from proxy import Proxy


class RequestTest(PeerCase):
    def test_a_request_ends_although_its_answer_trickles(self) -> None:
        self.peer.client().put("key", "x" * 1000)
        proxy = Proxy(self)
        proxy.pause = 0.5
        request = in_thread(lambda: rumormill.Client(proxy.address).get("key"))
        self.assertIsInstance(request.exception(2 * TIMEOUT), rumormill.Unavailable)
