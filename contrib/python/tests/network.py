"""A seed and peers as real processes, in a folder of their own. PROGRAMS names the folder of the two programs."""

import contextlib
import os
import signal
import socket
import subprocess
import sys
import tempfile
import textwrap
import threading
import time
import unittest
import urllib.request
from collections.abc import Callable
from concurrent.futures import Future
from pathlib import Path
from typing import Any
from urllib.parse import quote

import rumormill

PROGRAMS = Path(os.environ["PROGRAMS"]).resolve()
# The only upper bound on time in these tests.
TIMEOUT = 30
# The first line of a script whose threads are greenlets.
GEVENT = "import gevent.monkey; gevent.monkey.patch_all()"


def until(what: str, check: Callable[[], Any]) -> Any:
    end = time.monotonic() + TIMEOUT
    while not (result := check()):
        assert time.monotonic() < end, f"not in time: {what}"
        time.sleep(0.02)
    return result


def in_thread(call: Callable[[], Any]) -> "Future[Any]":
    """Unlike that of an executor, this thread does not keep a failed test from ending."""
    future: Future[Any] = Future()

    def run() -> None:
        try:
            future.set_result(call())
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


def example(name: str) -> str:
    """The text of a file in the folder `examples`."""
    return (Path(__file__).parents[1] / "examples" / name).read_text()


def answers(url: str | urllib.request.Request) -> bool:
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=TIMEOUT):
            return True
    except OSError:
        return False


def freeze(process: "subprocess.Popen[str]") -> None:
    """Returns once all threads have stopped. Just after the signal, some of them may still answer a request."""
    process.send_signal(signal.SIGSTOP)
    _, status = os.waitpid(process.pid, os.WUNTRACED)
    assert os.WIFSTOPPED(status), "the process has ended"


class Node:
    """A process that serves HTTP at its own address."""

    def __init__(self, case: "PeerCase", program: str, contact: str | None = None) -> None:
        """With `contact`, it is a peer without seeds. The first one of its network has an empty contact."""
        # A socket that never listens keeps the port while the process is down.
        self.reserved = socket.socket()
        self.reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self.reserved.bind(("127.0.0.1", 0))
        case.addCleanup(self.reserved.close)
        self.case, self.program, self.contact = case, program, contact
        self.address = f"127.0.0.1:{self.reserved.getsockname()[1]}"

    def command(self) -> list[str]:
        network = ["config.txt"] if self.contact is None else ["--peers", self.contact or self.address]
        return [str(PROGRAMS / self.program), self.address, *network, "--http", self.address]

    def start(self, *options: str, route: str = "/ready") -> "Node":
        self.process = self.case.run_process([*self.command(), *options], subprocess.DEVNULL)
        until(f"{self.address} answers {route}", lambda: answers(f"http://{self.address}{route}"))
        return self

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def freeze(self) -> None:
        freeze(self.process)

    def thaw(self) -> None:
        self.process.send_signal(signal.SIGCONT)

    def revoke(self, lock: str) -> None:
        """Takes a lock from its holder, which notices that only at its next request."""
        request = urllib.request.Request(
            f"http://{self.address}/claims/{quote(lock, safe='')}?force=true", method="DELETE"
        )
        assert answers(request)

    def connect(self, retry_for: float = TIMEOUT) -> rumormill.Client:
        client = rumormill.connect(self.address, retry_for=retry_for)
        self.case.addCleanup(client.close)
        return client

    def client(self, retry_for: float = TIMEOUT) -> rumormill.Client:
        client = rumormill.Client(self.address, retry_for=retry_for)
        self.case.addCleanup(client.close)
        return client


class PeerCase(unittest.TestCase):
    """A test with one seed and one peer."""

    def setUp(self) -> None:
        # A test that hangs fails.
        signal.signal(signal.SIGALRM, lambda *_: self.fail("the test hangs"))
        signal.alarm(4 * TIMEOUT)
        self.addCleanup(signal.alarm, 0)
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder, self.seed = Path(folder.name), Node(self, "seed")
        (self.folder / "config.txt").write_text(self.seed.address)
        self.seed.start()
        self.peer = Node(self, "peer").start("--tag", "role=web")

    def run_process(self, words: list[str], stdout: int, **settings: Any) -> "subprocess.Popen[str]":
        process = subprocess.Popen(
            words, cwd=self.folder, stdin=subprocess.PIPE, stdout=stdout, text=True, start_new_session=True, **settings
        )

        def end() -> None:
            # The group has the children that the process has forked.
            with process, contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)

        self.addCleanup(end)
        return process

    def run_client(self, script: str) -> "subprocess.Popen[str]":
        """Runs a script in a process of its own, with `client` at the first peer. Waits for its first line."""
        start = f"import rumormill\nclient = rumormill.Client({self.peer.address!r})\n"
        process = self.run_process([sys.executable, "-u", "-c", start + script], subprocess.PIPE)
        assert process.stdout and process.stdout.readline()
        return process

    def output_of(self, script: str, first: str = "") -> list[str]:
        """Runs a script to its end, with `client` at the first peer and `first` before all else. Returns its lines."""
        start = f"{first}\nimport os, signal, sys, threading, time, rumormill\naddress = {self.peer.address!r}\n"
        script = f"{start}client = rumormill.Client(address)\n{textwrap.dedent(script)}"
        process = self.run_process([sys.executable, "-u", "-c", script], subprocess.PIPE)
        output = process.communicate(timeout=3 * TIMEOUT)[0]
        self.assertEqual(process.returncode, 0, output)
        return output.splitlines()


class NetworkCase(PeerCase):
    """A test with one seed and two peers."""

    def setUp(self) -> None:
        super().setUp()
        self.other = Node(self, "peer").start()
        # A newcomer is ready some milliseconds before the first peer lists it, and so counts it for fenced writes.
        with rumormill.connect(self.peer.address) as client:
            until("the first peer lists the second", lambda: len(client.members()) == 2)
