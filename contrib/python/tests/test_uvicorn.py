"""The example aio_app.py under uvicorn."""

import os
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import httpx
from network import TIMEOUT, NetworkCase, example, in_thread, until

# Further routes. The first one cancels a deposit through anyio, as Starlette does with a request.
ROUTES = """
import anyio

@app.post("/deposits/within/{seconds}")
async def deposit_within(seconds: float):
    with anyio.move_on_after(seconds):
        return await deposit()
    return {}

@app.get("/alive")
async def alive():
    return True
"""


class UvicornTest(NetworkCase):
    def test_the_service_counts_through_cancellations_and_an_outage(self) -> None:
        (self.folder / "aio_app.py").write_text(example("aio_app.py") + ROUTES)
        listener = socket.create_server(("127.0.0.1", 0))
        self.addCleanup(listener.close)
        words = [sys.executable, "-m", "uvicorn", "--fd", str(listener.fileno()), "--log-level", "error", "aio_app:app"]
        settings = {"env": {**os.environ, "PEER": self.peer.address}, "pass_fds": [listener.fileno()]}
        server = self.run_process(words, subprocess.DEVNULL, stderr=subprocess.PIPE, **settings)
        web = httpx.Client(base_url=f"http://127.0.0.1:{listener.getsockname()[1]}", timeout=TIMEOUT, trust_env=False)
        self.addCleanup(web.close)

        self.other.connect().put("flags/new", True)
        until("the flag is there", lambda: web.get("/flags").json() == {"flags/new": True})

        paths = [path for step in range(20) for path in ["/deposits", f"/deposits/within/{0.001 * 1.4**step:f}"]]
        with ThreadPoolExecutor(4) as threads:
            answers = [answer.raise_for_status().json() for answer in threads.map(web.post, paths)]
        balances = [answer["balance"] for answer in answers if answer]
        self.assertEqual(len(set(balances)), len(balances))
        self.assertIn({}, answers)

        self.peer.freeze()
        waiter = in_thread(lambda: web.post("/deposits"))
        self.assertEqual([web.get("/alive").json() for _ in range(20)], [True] * 20)
        self.assertFalse(waiter.done())
        self.peer.thaw()
        # A cancelled deposit may have been counted.
        self.assertIn(waiter.result().json()["balance"], range(max(balances) + 1, len(paths) + 2))

        server.send_signal(signal.SIGTERM)
        self.assertEqual(server.communicate(timeout=TIMEOUT)[1], "")
