"""The example app.py under gunicorn with workers that are recycled."""

import os
import signal
import socket
import subprocess
import sys
import textwrap
from concurrent.futures import ThreadPoolExecutor

import httpx
import rumormill
from network import TIMEOUT, NetworkCase, example, until


class GunicornTest(NetworkCase):
    def start(self, *options: str, app: str = "") -> None:
        """Starts the service, with further lines for app.py."""
        (self.folder / "app.py").write_text(example("app.py") + app)
        (self.folder / "gunicorn.conf.py").write_text(example("gunicorn.conf.py"))
        listener = socket.create_server(("127.0.0.1", 0))
        self.addCleanup(listener.close)
        words = [sys.executable, "-m", "gunicorn", "--bind", f"fd://{listener.fileno()}", "--no-control-socket"]
        words += ["--workers", "2", "--max-requests", "10", "--error-logfile", "gunicorn.log", *options, "app:app"]
        settings = {"env": {**os.environ, "PEER": self.peer.address}, "pass_fds": [listener.fileno()]}
        self.master = self.run_process(words, subprocess.DEVNULL, **settings)
        url, headers = f"http://127.0.0.1:{listener.getsockname()[1]}", {"Connection": "close"}
        self.web = httpx.Client(base_url=url, headers=headers, timeout=TIMEOUT, trust_env=False)
        self.addCleanup(self.web.close)

    def ask(self, method: str, path: str) -> httpx.Response:
        """A worker that ends may close a connection that it has not read. The counts show if it had."""
        while True:
            try:
                return self.web.request(method, path)
            except (httpx.ReadError, httpx.RemoteProtocolError):
                self.assertIsNone(self.master.poll())

    def workers_started(self) -> int:
        return (self.folder / "gunicorn.log").read_text().count("Booting worker")

    def check_service(self, *options: str) -> None:
        client, deposits = self.peer.connect(), 0
        with client.watch("web/") as registrations, ThreadPoolExecutor(4) as threads:
            self.start(*options)
            self.assertEqual(next(registrations).value, {"port": 8080})
            for number in range(3):
                client.put("flags/round", number)
                for _ in range(6):
                    until("the flag is there", lambda: self.ask("GET", "/flags").json() == client.items("flags/"))
                for answer in threads.map(lambda _: self.ask("POST", "/deposits"), range(12)):
                    self.assertIn(answer.status_code, [200, 503], answer.text)
                    deposits += answer.status_code == 200
            self.assertEqual(client.get("balance"), deposits)
            until("workers were recycled", lambda: self.workers_started() > 2)
            self.assertIsNone(registrations.next(0))
            self.master.send_signal(signal.SIGTERM)
            self.assertEqual((self.master.wait(), client.items("web/")), (0, {}))

    def test_threads(self) -> None:
        self.check_service("--threads", "4")

    def test_threads_with_preload(self) -> None:
        self.check_service("--threads", "4", "--preload")

    def test_gevent_with_preload(self) -> None:
        self.check_service("--worker-class", "gevent", "--preload")

    def test_the_waiters_outlast_a_killed_holder(self) -> None:
        app = """
            import time
            def put(store, *args, put=rumormill.Store.put, **options):
                if os.path.exists("die"):
                    os.remove("die")
                    # After a renewal, the lock lasts for a whole ttl beyond the arrival of the waiters.
                    (grant,) = rumormill._fence._grants_of(client._peer)
                    first_end = grant._valid_until
                    while grant._valid_until == first_end: time.sleep(0.02)
                    os.kill(os.getpid(), 9)
                return put(store, *args, **options)
            rumormill.Store.put = put
        """
        self.start("--workers", "3", app=textwrap.dedent(app))
        (self.folder / "die").touch()
        with ThreadPoolExecutor(3) as threads:
            answers = list(threads.map(lambda _: self.ask("POST", "/deposits"), range(3)))
        self.assertEqual(sorted(answer.json().get("balance", 0) for answer in answers), [1, 2, 3])
        self.assertFalse((self.folder / "die").exists())

    def test_recycled_workers_leave_the_lock_of_the_master_and_refuse_its_watch(self) -> None:
        app = 'flags()\nleader = client.lock("leader", ttl=600)\nleader.__enter__()\n'
        self.start("--preload", app=app)
        for _ in range(40):
            self.assertRegex(self.ask("GET", "/flags").json()["error"], "belongs to the process.*after the fork")
        until("workers were recycled", lambda: self.workers_started() > 2)
        with self.assertRaises(rumormill.LockTaken), self.peer.connect().lock("leader", wait=0):
            pass
