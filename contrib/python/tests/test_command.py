"""A program that runs as the command of `peer --attach ADDR lock`."""

import asyncio
import os
import shutil
import subprocess
import sys
from unittest import mock

import rumormill
import rumormill.aio
from network import PROGRAMS, TIMEOUT, Node, PeerCase, until

# Evaluates each line of its input, and prints the value or the error.
JOB = """
import asyncio, os, sys, rumormill, rumormill.aio
from concurrent.futures import ThreadPoolExecutor
address = sys.argv[1]
client, session, tasks = rumormill.connect(address), rumormill.Client(address), rumormill.aio.connect(address)
for line in sys.stdin:
    try: print(eval(line))
    except rumormill.Error as error: print(type(error).__name__, error)
"""
# A write of each kind of client, and one of another thread.
WRITES = [
    "client.put('key', 1)",
    "session.put('key', 1)",
    "asyncio.run(tasks.put('key', 1))",
    "ThreadPoolExecutor().submit(client.put, 'key', 1).result()",
]
ADVICE = "RUMORMILL_CLAIM_FENCE is 'job'.*use the peer of that lock, or unset RUMORMILL_CLAIM_FENCE"


class CommandTest(PeerCase):
    def lock(self, name: str, *options: str) -> list[str]:
        return [str(PROGRAMS / "peer"), "--attach", self.peer.address, "lock", name, *options, "--"]

    def start_job(self, *words: str) -> None:
        self.job = self.run_process([*words, sys.executable, "-u", "-c", JOB, self.peer.address], subprocess.PIPE)

    def start_stray_job(self, *locks: str) -> None:
        """Starts a job with the variables of these locks, which their guards do not end. `holder` is their command."""
        self.holder = self.run_process([*locks, "sh", "-c", "env | grep ^RUMORMILL; echo; read _"], subprocess.PIPE)
        assert self.holder.stdout
        self.start_job("env", *(line.rstrip("\n") for line in iter(self.holder.stdout.readline, "\n")))

    def ask(self, line: str) -> str:
        assert self.job.stdin and self.job.stdout
        print(line, file=self.job.stdin, flush=True)
        return self.job.stdout.readline().strip()

    def test_each_client_and_thread_is_refused_after_a_loss_but_watches_and_registrations_are_not(self) -> None:
        self.start_stray_job(*self.lock("job"))
        for write in WRITES:
            self.assertEqual(self.ask(f"[session.get('key'), {write}][1]"), "True")
        self.peer.revoke("job")
        self.peer.connect().put("key", 2)
        for request in [*WRITES, "client.get('key')", "client.items()", "client.delete('key')"]:
            self.assertRegex(self.ask(request), f"^LockLost .*{ADVICE}")
        self.assertEqual(self.ask("(registration := client.register('here', 1)).__enter__()"), "None")
        self.assertEqual(self.ask("client.watch('').values"), "{'here': 1, 'key': 2}")

    def test_another_peer_refuses_the_job_until_it_unsets_the_variable(self) -> None:
        other = Node(self, "peer").start()
        self.start_job(*self.lock("job"))
        write = f"rumormill.connect({other.address!r}).put('key', 1)"
        self.assertRegex(self.ask(write), f"^LockLost .*{ADVICE}")
        self.ask("os.environ.pop('RUMORMILL_CLAIM_FENCE')")
        self.assertEqual(self.ask(write), "True")

    def test_a_block_inside_the_job_needs_each_lock(self) -> None:
        for lost in ["outer", "job", "inner"]:
            self.start_stray_job(*self.lock("outer", "--wait", "20s"), *self.lock("job", "--wait", "20s"))
            self.ask("(held := (block := client.lock('inner', ttl=600)).__enter__())")
            writes = ["client.put('key', 1)", "held.store.put('key', 1)"]
            self.assertEqual(list(map(self.ask, writes)), ["True", "True"])
            self.peer.revoke(lost)
            for write in writes:
                self.assertRegex(self.ask(write), f"^LockLost one of the locks 'outer', 'job', 'inner' .*{ADVICE}")
            if lost != "inner":
                self.assertEqual(self.ask("held.lost"), "False")
            self.ask("block.__exit__(None, None, None)")
            self.assertRegex(self.ask(writes[0]), "True" if lost == "inner" else "^LockLost .*RUMORMILL_CLAIM_OUTER")
            self.holder.communicate("\n", TIMEOUT)

    def test_only_kept_children_are_served_after_a_release(self) -> None:
        for options, outcome in [([], "^LockLost"), (["--keep-children"], "True")]:
            self.start_stray_job(*self.lock("job", "--wait", "20s", *options))
            self.holder.communicate("\n", TIMEOUT)
            with self.peer.connect().lock("job"):
                self.assertRegex(self.ask(WRITES[0]), outcome)
                self.ask("(block := client.lock('inner')).__enter__()")
                self.assertRegex(self.ask(WRITES[0]), outcome)
                self.ask("block.__exit__(None, None, None)")

    def test_kept_children_are_refused_after_a_loss(self) -> None:
        self.start_stray_job(*self.lock("job", "--keep-children"))
        self.peer.revoke("job")
        until("lock ends", lambda: self.holder.poll() is not None)
        self.assertRegex(self.ask(WRITES[0]), f"^LockLost .*{ADVICE}")

    def test_lost_writes_name_the_repair(self) -> None:
        with self.peer.connect().lock("job") as held:
            held.store.put("key", 7)
        self.peer.kill()
        shutil.rmtree(next(self.folder.glob("data/peer-*")))
        self.peer.start("--delivery-wait", "500ms")
        self.start_job(*self.lock("job", "--wait", "20s"))
        for write in WRITES:
            self.assertRegex(self.ask(write), f"^WritesLost .*give-up job; {ADVICE}")

    def test_a_garbled_variable_is_named_and_fails_only_the_store(self) -> None:
        cases = [("TOKEN", text) for text in ["", "x", "-1", "true", str(1 << 64)]]
        cases += [("OUTER", text) for text in ["[", "{}", '["a",1]', '[["a","1"]]']]
        for name, text in cases:
            variables = {"RUMORMILL_CLAIM_FENCE": "job", "RUMORMILL_CLAIM_TOKEN": "1", f"RUMORMILL_CLAIM_{name}": text}
            with mock.patch.dict(os.environ, variables):
                client, tasks = self.peer.connect(), rumormill.aio.connect(self.peer.address)
            error = f"^RUMORMILL_CLAIM_{name} is .*; pass it on as lock has set it, or unset RUMORMILL_CLAIM_FENCE"
            self.assertRaisesRegex(rumormill.Refused, error, client.put, "key", 1)
            self.assertRaisesRegex(rumormill.Refused, error, asyncio.run, tasks.get("key"))
            self.assertEqual(len(client.members()), 1)
