"""Runs this client and those of earlier releases in turns, under drawn loads: python compare.py REVISION...

A load is one program for asyncio, with a network of its own. Its tasks write, while it holds locks and follows topics,
and its threads compute. The number of a load replays it. Each ratio is above 1 if this client is better.

It needs Linux, a clone, and git, strace, seed and peer in PATH.
"""

import argparse
import asyncio
import contextlib
import dataclasses
import http.client
import json
import logging
import multiprocessing
import os
import random
import resource
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
# Seconds for which a load runs at least, and for which a client may prepare it.
SHORTEST_RUN = 6
PREPARATION = 60
# Alarms a second on the quiet topic, and the seconds for which a client may still read them after the run.
ALARMS_A_SECOND = 4
LAST_ALARM = 2
# Seconds after which the program cancels its wait for a taken lock.
LOCK_TIMEOUT = 0.02

#: Whether more is better, for each figure.
FIGURES = {
    "writes a second": True,
    "ms of a publish": False,
    "ms of a cancelled lock": False,
    "locks kept": True,
    "alarms received": True,
    "failed calls": False,
    "threads": False,
    "files": False,
}
Figures = dict[str, float]


@dataclasses.dataclass
class Load:
    files: int
    tasks: int
    locks: int
    ttl: int
    subscriptions: int
    #: Messages a second on a topic that the program follows and never reads.
    flood: int
    computing_threads: int
    sync_ms: int
    #: The round trip between the peer and the seed.
    distance_ms: int

    @classmethod
    def draw(cls, number: int) -> "Load":
        choose = random.Random(number).choice
        return cls(
            files=choose([256, 1024, 1024, 8192]),
            tasks=choose([1, 20, 200, 1000]),
            locks=choose([0, 10, 100, 300]),
            ttl=choose([5, 10]),
            subscriptions=choose([2, 12, 100, 1000]),
            flood=choose([0, 0, 20_000]),
            computing_threads=choose([0, 0, 4, 8]),
            sync_ms=choose([0, 5, 50]),
            distance_ms=choose([0, 0, 80]),
        )

    @property
    def seconds(self) -> int:
        """A lock that is not renewed has to end within the run."""
        return max(SHORTEST_RUN, self.ttl + 1 if self.locks else 0)


def end_with_parent() -> None:
    """Lets the running loop end this process once the comparison has ended, even by SIGKILL."""
    if parent := multiprocessing.parent_process():
        asyncio.get_running_loop().add_reader(parent.sentinel, os._exit, 1)


# The network.


def relay(listener: socket.socket, port: int, delay: float) -> None:
    """Passes the connections of `listener` on to a port, and delays each direction."""

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        loop = asyncio.get_running_loop()
        with contextlib.suppress(OSError):
            while data := await reader.read(1 << 16):
                loop.call_later(delay, writer.write, data)
        loop.call_later(delay, writer.close)

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError):
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
            await asyncio.gather(forward(reader, far_writer), forward(far_reader, writer))

    async def listen() -> None:
        end_with_parent()
        await (await asyncio.start_server(serve, sock=listener)).serve_forever()

    asyncio.run(listen())


def request(address: str, method: str, path: str, body: object = None) -> int:
    """Returns the status, or 0 without an answer. It uses none of the clients that are compared."""
    with contextlib.closing(http.client.HTTPConnection(address, timeout=PREPARATION)) as connection:
        try:
            connection.request(method, path, json.dumps(body) if body else None, {"Content-Type": "application/json"})
            return connection.getresponse().status
        except OSError:
            return 0


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as free:
        return int(free.getsockname()[1])


@contextlib.contextmanager
def network(sync_ms: int, distance_ms: int) -> Iterator[str]:
    """Runs a seed and a peer, and gives the address of the peer."""
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        port, peer = free_port(), f"127.0.0.1:{free_port()}"
        seed = f"127.0.0.1:{port}"
        if distance_ms:
            listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
            seed = f"127.0.0.1:{listener.getsockname()[1]}"
            link = multiprocessing.get_context("spawn").Process(target=relay, args=[listener, port, distance_ms / 2000])
            link.start()
            stack.callback(link.kill)
        Path(folder, "config.txt").write_text(seed)

        syncs = "fsync,fdatasync"
        slow_disk = f"strace -f --seccomp-bpf -o /dev/null -e {syncs} -e inject={syncs}:delay_exit={1000 * sync_ms} "
        for command in [
            f"seed 127.0.0.1:{port} config.txt --advertise {seed}",
            f"{slow_disk if sync_ms else ''}peer {peer} config.txt --http {peer}",
        ]:
            # The shell ends its group once its input is closed, so no node outlasts a comparison that is killed.
            script = f"{command} > /dev/null & read _; kill -KILL 0"
            node = subprocess.Popen(script, shell=True, cwd=folder, stdin=subprocess.PIPE, start_new_session=True)
            stack.enter_context(node)

        # The programs wait for this lock in vain.
        end = time.monotonic() + PREPARATION
        while request(peer, "GET", "/ready") != 200 or request(peer, "PUT", "/claims/taken?ttl=10m") != 200:
            if time.monotonic() > end:
                sys.exit("the network has not started")
            time.sleep(0.1)
        yield peer


def publish(address: str, load: Load) -> None:
    """Sends the alarms and the flood of one run."""
    start, steps = time.monotonic(), 10 * ALARMS_A_SECOND
    for step in range(load.seconds * steps):
        time.sleep(max(start + step / steps - time.monotonic(), 0))
        if load.flood:
            request(address, "POST", "/gossip", {"topic": "flood", "payloads": ["x" * 100] * (load.flood // steps)})
        if step % 10 == 0:
            request(address, "POST", "/gossip", {"topic": "alarms", "payload": "alarm"})


# The program.


def compute() -> None:
    while True:
        sum(range(100))


class Calls:
    """A task that repeats one call."""

    def __init__(self, call: Callable[[], Awaitable[object]], pause: float, error: type[Exception]) -> None:
        #: The seconds of each call that has succeeded.
        self.times: list[float] = []
        self.failures, self._began = 0, time.monotonic()
        self.task = asyncio.create_task(self._repeat(call, pause, error))

    def median_ms(self) -> float:
        """If no call has ended, the first one counts with its time so far."""
        return 1000 * statistics.median(self.times or [time.monotonic() - self._began])

    async def _repeat(self, call: Callable[[], Awaitable[object]], pause: float, error: type[Exception]) -> None:
        while True:
            start = time.monotonic()
            try:
                await call()
                self.times.append(time.monotonic() - start)
            except error:
                self.failures += 1
            if pause:
                await asyncio.sleep(pause)


class Program:
    """It uses only calls that each release since 0.1.6 has."""

    def __init__(self, rumormill: Any, address: str, load: Load) -> None:
        self._client, self._error, self._load = rumormill.aio.connect(address), rumormill.Error, load
        self._blocks = contextlib.AsyncExitStack()

    async def prepare(self) -> None:
        load, client, enter = self._load, self._client, self._blocks.enter_async_context
        rooms = [f"room/{number}" for number in range(load.subscriptions - 2)]
        await asyncio.gather(*(enter(client.subscribe(room)) for room in rooms))
        await enter(client.subscribe("flood"))
        self._alarms = await enter(client.subscribe("alarms"))
        self._locks = await asyncio.gather(*(enter(client.lock(str(n), ttl=load.ttl)) for n in range(load.locks)))
        for _ in range(load.computing_threads):
            threading.Thread(target=compute, daemon=True).start()

    async def run(self) -> Figures:
        load, client, start = self._load, self._client, time.monotonic()
        publishes = self._repeat(lambda: client.publish("news", "text"), pause=0.1)
        waits = self._repeat(self._wait, pause=0.1)
        writers = [self._repeat(lambda: client.put(f"key/{random.randrange(1000)}", 1)) for _ in range(load.tasks)]
        await asyncio.sleep(load.seconds)

        figures: Figures = {
            "writes a second": sum(len(writer.times) for writer in writers) / (time.monotonic() - start),
            "ms of a publish": publishes.median_ms(),
            "ms of a cancelled lock": waits.median_ms(),
            "locks kept": sum(not held.lost for held in self._locks),
            "failed calls": sum(calls.failures for calls in [publishes, waits, *writers]),
            "threads": threading.active_count() - load.computing_threads,
        }
        for calls in [publishes, waits, *writers]:
            calls.task.cancel()

        alarms = 0
        while alarms < ALARMS_A_SECOND * load.seconds and await self._alarms.next(LAST_ALARM):
            alarms += 1
        return {**figures, "alarms received": alarms}

    async def _wait(self) -> None:
        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(self._client.lock("taken").__aenter__(), LOCK_TIMEOUT)

    def _repeat(self, call: Callable[[], Awaitable[object]], pause: float = 0) -> Calls:
        return Calls(call, pause, self._error)


def run_program(folder: Path, address: str, load: Load, parent: Connection) -> None:
    sys.path.insert(0, str(folder))
    import rumormill.aio

    async def measure() -> None:
        end_with_parent()
        program = Program(rumormill, address, load)
        with contextlib.suppress(rumormill.Error):
            await program.prepare()
            parent.send("prepared")
            parent.send(await program.run())
        os._exit(0)

    logging.disable()
    resource.setrlimit(resource.RLIMIT_NOFILE, (load.files, load.files))
    asyncio.run(measure())


# The comparison.


def measure(folder: Path, load: Load) -> Figures:
    """The figures of one run, or none if the client cannot bear the load."""
    spawn = multiprocessing.get_context("spawn")
    results, sender = spawn.Pipe(duplex=False)
    with network(load.sync_ms, load.distance_ms) as address, results, contextlib.ExitStack() as stack:
        program = spawn.Process(target=run_program, args=[folder, address, load, sender])
        with sender:
            program.start()
        stack.callback(program.kill)

        with contextlib.suppress(EOFError, FileNotFoundError):
            if results.poll(PREPARATION) and results.recv():
                publisher = threading.Thread(target=publish, args=[address, load], daemon=True)
                publisher.start()
                time.sleep(0.9 * load.seconds)
                files = len(os.listdir(f"/proc/{program.pid}/fd"))
                publisher.join()
                if results.poll(PREPARATION):
                    return {**results.recv(), "files": files}
    return {}


def ratio(figure: str, ours: float, theirs: float) -> float:
    better, worse = (ours, theirs) if FIGURES[figure] else (theirs, ours)
    return better / worse if worse else float("inf") if better else 1.0


def compare(clients: dict[str, Path], load: Load, rounds: int) -> None:
    """Prints the medians of a load. The first client is this one."""
    runs: dict[str, list[Figures]] = {name: [] for name in clients}
    for _ in range(rounds):
        for name in random.sample(list(clients), len(clients)):
            runs[name].append(measure(clients[name], load))

    own, *earlier = clients
    print("| figure |", " | ".join([*clients, *(f"ratio to {name}" for name in earlier)]), "|")
    print("| --- " * 2 * len(clients) + "|")
    for figure in FIGURES:
        medians = {name: statistics.median(run[figure] for run in runs[name]) for name in clients if all(runs[name])}
        cells = [f"{round(medians[name], 1):g}" if name in medians else "fails" for name in clients]
        for name in earlier:
            is_known = own in medians and name in medians
            cells.append(f"{ratio(figure, medians[own], medians[name]):.2f}" if is_known else "")
        print(f"| {figure} |", " | ".join(cells), "|", flush=True)


def client_of(revision: str, folder: Path) -> Path:
    folder.mkdir()
    archive = subprocess.check_output(["git", "archive", revision, "rumormill"], cwd=HERE)
    subprocess.run(["tar", "x"], cwd=folder, input=archive, check=True)
    return folder


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("revisions", nargs="+", metavar="REVISION", help="the commit of an earlier release")
    parser.add_argument("--loads", nargs="+", type=int, default=range(1, 13), metavar="NUMBER", help="1 to 12")
    parser.add_argument("--rounds", type=int, default=3, help="runs of each client under each load; 3")
    parser.add_argument("--set", nargs="+", default=[], metavar="NAME=NUMBER", help="not drawn, as in tasks=200")
    options = parser.parse_args()
    fixed = {name: int(number) for name, number in (setting.split("=") for setting in options.set)}

    # This lets the blocks remove their folders.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("the comparison was stopped"))
    with tempfile.TemporaryDirectory() as folder:
        clients = {"this": HERE}
        for number, revision in enumerate(options.revisions):
            clients[revision] = client_of(revision, Path(folder, str(number)))
        for number in options.loads:
            load = dataclasses.replace(Load.draw(number), **fixed)
            print(f"\n{number}: {load}\n")
            compare(clients, load, options.rounds)


if __name__ == "__main__":
    main()
