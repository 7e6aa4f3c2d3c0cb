"""A seed and peers as real processes, in a folder of their own. PROGRAMS names the folder of the two programs."""

import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
import unittest
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

import rumormill

PROGRAMS = Path(os.environ["PROGRAMS"]).resolve()
# The only upper bound on time in these tests.
TIMEOUT = 30


def until(what: str, check: Callable[[], Any]) -> Any:
    end = time.monotonic() + TIMEOUT
    while not (result := check()):
        assert time.monotonic() < end, f"not in time: {what}"
        time.sleep(0.02)
    return result


def answers(url: str) -> bool:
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

    def __init__(self, case: "NetworkCase", program: str) -> None:
        # A socket that never listens keeps the port while the process is down.
        self.reserved = socket.socket()
        self.reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self.reserved.bind(("127.0.0.1", 0))
        case.addCleanup(self.reserved.close)
        self.case, self.program = case, program
        self.address = f"127.0.0.1:{self.reserved.getsockname()[1]}"

    def start(self, *options: str) -> "Node":
        words = [str(PROGRAMS / self.program), self.address, "config.txt", "--http", self.address, *options]
        self.process = self.case.run_process(words, subprocess.DEVNULL)
        until(f"{self.address} is ready", lambda: answers(f"http://{self.address}/ready"))
        return self

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def freeze(self) -> None:
        freeze(self.process)

    def client(self, retry_for: float = TIMEOUT) -> rumormill.Client:
        client = rumormill.Client(self.address, retry_for=retry_for)
        self.case.addCleanup(client.close)
        return client


class NetworkCase(unittest.TestCase):
    """A test with one seed and two peers."""

    def setUp(self) -> None:
        # A test that hangs ends the run.
        signal.alarm(4 * TIMEOUT)
        self.addCleanup(signal.alarm, 0)
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder, self.seed = Path(folder.name), Node(self, "seed")
        (self.folder / "config.txt").write_text(self.seed.address)
        self.seed.start()
        self.peer, self.other = Node(self, "peer").start("--tag", "role=web"), Node(self, "peer").start()

    def run_process(self, words: list[str], stdout: int) -> "subprocess.Popen[str]":
        process = subprocess.Popen(words, cwd=self.folder, stdin=subprocess.PIPE, stdout=stdout, text=True)
        self.addCleanup(process.communicate)
        self.addCleanup(process.kill)
        return process

    def run_client(self, script: str) -> "subprocess.Popen[str]":
        """Runs a script in a process of its own, with `client` at the first peer. Waits for its first line."""
        start = f"import rumormill\nclient = rumormill.Client({self.peer.address!r})\n"
        process = self.run_process([sys.executable, "-u", "-c", start + script], subprocess.PIPE)
        assert process.stdout and process.stdout.readline()
        return process
