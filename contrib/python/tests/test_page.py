"""The examples of a chat and a fixture, and the code that docs/python.md and the readme of the package print."""

import os
import re
import socket
import subprocess
import sys
from pathlib import Path

import httpx
from network import PROGRAMS, TIMEOUT, NetworkCase, example, until

CHAT = """
import asyncio, contextlib, os, resource, fastapi
resource.setrlimit(resource.RLIMIT_NOFILE, (256, 256))
client, lines = rumormill.aio.connect(os.environ["PEER"]), [[] for _ in range(1000)]

async def listen(room):
    async for line in follow(client, str(room)): lines[room].append(line)

@contextlib.asynccontextmanager
async def lifespan(_):
    tasks = asyncio.gather(*map(listen, range(1000)))
    yield

app = fastapi.FastAPI(lifespan=lifespan)

@app.get("/")
async def show(): return lines

@app.post("/{text}")
async def say(text: str): await asyncio.gather(*(client.publish(f"room/{room}", text) for room in range(1000)))
"""
GAP = "messages may be missing"


class PageTest(NetworkCase):
    def test_a_chat_with_1000_rooms_and_256_files_outlasts_a_restart_of_its_peer(self) -> None:
        (self.folder / "rooms.py").write_text(example("rooms.py") + CHAT)
        listener = socket.create_server(("127.0.0.1", 0))
        self.addCleanup(listener.close)
        words = [sys.executable, "-m", "uvicorn", "--fd", str(listener.fileno()), "--log-level", "error", "rooms:app"]
        env = {**os.environ, "PEER": self.peer.address}
        self.run_process(words, subprocess.DEVNULL, env=env, pass_fds=[listener.fileno()])
        web = httpx.Client(base_url=f"http://127.0.0.1:{listener.getsockname()[1]}", timeout=TIMEOUT, trust_env=False)
        self.addCleanup(web.close)

        def wait_for(line: str, step: int = 1) -> None:
            until(f"the rooms have {line!r}", lambda: all(line in lines for lines in web.get("/").json()[::step]))

        wait_for("joined")
        web.post("/before").raise_for_status()
        wait_for("before")
        self.peer.kill()
        with self.other.connect() as publisher:
            for room in range(0, 1000, 10):
                publisher.publish(f"room/{room}", "away")
        self.peer.start()
        wait_for(GAP)
        wait_for("away", 10)
        for room, lines in enumerate(web.get("/").json()):
            self.assertEqual(
                [line for line in lines if line != GAP], ["joined", "before", "away"][: 2 if room % 10 else 3]
            )

    def test_the_readme_of_the_package_runs_and_its_licence_is_that_of_the_repository(self) -> None:
        package = Path(__file__).parents[1]
        script = (package / "README.md").read_text().split("```python\n")[1].split("```")[0]
        self.assertEqual(self.output_of(script.replace("127.0.0.1:8000", self.peer.address)), ["hello"])
        self.assertEqual((package / "LICENSE").read_text(), (package.parents[1] / "LICENSE").read_text())

    def test_the_code_of_the_manual_runs(self) -> None:
        page = (Path(__file__).parents[3] / "docs/python.md").read_text()
        script = "".join(re.findall(r"```python\n(.*?)```", page, re.DOTALL))
        script += 'print(client.items(), client.read("visits").siblings)'
        self.assertEqual(
            self.output_of(script.replace("127.0.0.1:8000", self.peer.address)),
            ["{'balance': 1, 'db/password': 'secret', 'db/user': 'app', 'flags/dark': True, 'visits': 1} []"],
        )

    def test_the_fixture_gives_each_test_an_empty_network(self) -> None:
        test = (
            "(client):\n    with client.lock('job') as held: assert not held.store.items() and client.put('key', 1)\n"
        )
        (self.folder / "conftest.py").write_text(example("conftest.py"))
        (self.folder / "test_service.py").write_text(f"def test_one{test}def test_two{test}")
        words = [sys.executable, "-m", "pytest", "--basetemp", "temporary"]
        pytest = self.run_process(words, subprocess.PIPE, env={**os.environ, "PATH": str(PROGRAMS)})
        self.assertIn("2 passed", pytest.communicate()[0])
