"""A holder whose store lacks writes that no member has."""

import asyncio
import os
import shutil
import subprocess
import sys
from typing import Any
from unittest import mock

import rumormill
import rumormill.aio
from cancelling import cancel_at_each_await
from network import PROGRAMS, Node, PeerCase, example


class LostWritesTest(PeerCase):
    def lose_a_write_under(self, name: str) -> None:
        with self.peer.connect().lock(name) as held:
            held.store.put("rounds", 7)
        self.peer.kill()
        shutil.rmtree(next(self.folder.glob("data/peer-*")))
        self.peer.start("--delivery-wait", "500ms")

    def test_each_holder_learns_of_the_loss_until_one_gives_the_writes_up(self) -> None:
        self.lose_a_write_under("job")
        client = self.peer.connect()
        with self.assertRaisesRegex(rumormill.WritesLost, "give_up_lost_writes") as raised, client.lock("job") as held:
            held.store.put("rounds", 1)
        self.assertFalse(raised.exception.may_have_taken_effect)
        self.assertNotIn("Start the writer", str(raised.exception))
        with client.lock("job") as held:
            self.assertRaises(rumormill.WritesLost, held.store.get, "rounds")
            held.give_up_lost_writes()
            self.assertIsNone(held.store.get("rounds"))
        self.assertRaises(rumormill.LockLost, held.give_up_lost_writes)
        with client.lock("job") as held:
            self.assertFalse(held.incomplete)
            self.assertIsNone(held.store.get("rounds"))

    def test_a_block_that_never_uses_the_store_gives_nothing_up(self) -> None:
        self.lose_a_write_under("job")
        for client in [self.peer.connect(), self.peer.client()]:
            with client.lock("job") as held:
                self.assertTrue(held.incomplete)
            with client.lock("job") as held:
                self.assertRaises(rumormill.WritesLost, held.store.get, "rounds")

    def test_the_clients_own_calls_inside_the_block_are_refused_too(self) -> None:
        self.lose_a_write_under("job")
        for client in [self.peer.connect(), self.peer.client()]:
            with client.lock("job"), client.lock("inner"):
                self.assertRaisesRegex(rumormill.WritesLost, "give-up job", client.get, "rounds")
                self.assertRaises(rumormill.WritesLost, client.put, "rounds", 1)
        with client.lock("job") as held:
            held.give_up_lost_writes()
            self.assertIsNone(client.get("rounds"))

    def test_the_command_in_the_refusal_gives_the_writes_up(self) -> None:
        self.lose_a_write_under("job")
        client = self.peer.connect()
        with self.assertRaisesRegex(rumormill.WritesLost, "peer --attach ADDR give-up job "):
            with client.lock("job") as held:
                held.store.get("rounds")
        command = [str(PROGRAMS / "peer"), "--attach", self.peer.address, "give-up", "job"]
        self.assertEqual(self.run_process(command, subprocess.DEVNULL).wait(), 0)
        with client.lock("job") as held:
            self.assertIsNone(held.store.get("rounds"))

    def test_a_task_gives_nothing_up_wherever_it_is_cancelled(self) -> None:
        async def hold() -> None:
            async with rumormill.aio.connect(self.peer.address) as client, client.lock("job", ttl=600):
                pass

        self.lose_a_write_under("job")
        asyncio.run(cancel_at_each_await(hold))
        with self.peer.connect().lock("job") as held:
            self.assertRaises(rumormill.WritesLost, held.store.get, "rounds")

    def deposit_after_a_loss(self, file: str) -> Any:
        self.lose_a_write_under("balance")
        Node(self, "peer").start()
        module: dict[str, Any] = {"__name__": "__main__"}
        with mock.patch.dict(os.environ, PEER=self.peer.address):
            exec(example(file), module)
        self.addCleanup(module["client"].close)
        return module["deposit"]()

    def test_the_deposit_of_the_example_goes_on(self) -> None:
        self.assertEqual(self.deposit_after_a_loss("app.py"), {"balance": 1})

    def test_the_deposit_for_asyncio_goes_on(self) -> None:
        self.assertEqual(asyncio.run(self.deposit_after_a_loss("aio_app.py")), {"balance": 1})

    def test_the_service_of_the_example_reports_the_loss_and_goes_on(self) -> None:
        self.lose_a_write_under("leader")
        Node(self, "peer").start()
        script = example("service.py")
        service = self.run_process([sys.executable, "-c", script, self.peer.address, "one"], subprocess.PIPE)
        assert service.stdout
        lines = (line for line in service.stdout if not line.startswith("instances/"))
        self.assertRegex(next(lines), "^going on without lost writes: .*no member has")
        self.assertRegex(next(lines), "^round 1 ")
