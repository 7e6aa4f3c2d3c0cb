"""A chat with many rooms, with rumormill.aio and with redis.asyncio: python benchmark.py [ROOMS]

Prints the files, threads and processor time of the client's process, which may open 256 files. It needs Linux, the
package redis, and seed, peer and redis-server in PATH.
"""

import asyncio
import contextlib
import multiprocessing
import os
import resource
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

import redis.asyncio
import rumormill.aio

FILES = 256
IDLE_SECONDS = 10
MESSAGES = 10_000
PUBLISHERS = 10

Publish = Callable[[str, str], Awaitable[object]]
#: A call that publishes, and the tasks that read.
Chat = tuple[Publish, list["asyncio.Task[None]"]]
Join = Callable[[int, list[str], Callable[[], None]], Awaitable[Chat]]


async def read(messages: rumormill.aio.Subscription, received: Callable[[], None]) -> None:
    async for _ in messages:
        received()


async def a_subscription_each(port: int, rooms: list[str], received: Callable[[], None]) -> Chat:
    client = rumormill.aio.connect(f"127.0.0.1:{port}")
    return client.publish, [asyncio.create_task(read(await client.subscribe(room), received)) for room in rooms]


async def one_subscription(port: int, rooms: list[str], received: Callable[[], None]) -> Chat:
    client = rumormill.aio.connect(f"127.0.0.1:{port}")
    return client.publish, [asyncio.create_task(read(await client.subscribe(rooms), received))]


async def one_pubsub(port: int, rooms: list[str], received: Callable[[], None]) -> Chat:
    client = redis.asyncio.Redis(host="127.0.0.1", port=port)
    pubsub = client.pubsub()
    await pubsub.subscribe(*rooms)
    for _ in rooms:
        await pubsub.get_message(timeout=None)

    async def listen() -> None:
        async for _ in pubsub.listen():
            received()

    return client.publish, [asyncio.create_task(listen())]


async def measure(name: str, join: Join, port: int, rooms: list[str]) -> None:
    arrivals, start = asyncio.Semaphore(0), time.process_time()
    publish, _readers = await join(port, rooms, arrivals.release)
    joined = time.process_time()
    await asyncio.sleep(IDLE_SECONDS)
    rested = time.process_time()

    async def talk(first: int) -> None:
        for number in range(first, MESSAGES, PUBLISHERS):
            await publish(rooms[number % len(rooms)], "x" * 100)

    await asyncio.gather(*map(talk, range(PUBLISHERS)))
    for _ in range(MESSAGES):
        await arrivals.acquire()
    each, idle = (time.process_time() - rested) / MESSAGES, (rested - joined) / IDLE_SECONDS
    # The listing takes a file itself.
    files, threads = len(os.listdir("/proc/self/fd")) - 1, len(os.listdir("/proc/self/task"))
    print(f"| {name} | {files} | {threads} | {joined - start:.2f} s | {100 * idle:.2f} % | {1e6 * each:.0f} µs |")


def run(name: str, join: Join, port: int, rooms: list[str]) -> None:
    resource.setrlimit(resource.RLIMIT_NOFILE, (FILES, FILES))
    asyncio.run(asyncio.wait_for(measure(name, join, port, rooms), 300))


def main() -> None:
    rooms = [f"room/{number}" for number in range(int(sys.argv[1]) if sys.argv[1:] else 1000)]
    with contextlib.ExitStack() as stack:
        free = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(3)]
        seed, peer, rival = (port.getsockname()[1] for port in free)
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        Path(folder, "config.txt").write_text(f"127.0.0.1:{seed}")
        for command in [
            f"redis-server --bind 127.0.0.1 --port {rival}",
            f"seed 127.0.0.1:{seed} config.txt",
            f"peer 127.0.0.1:{peer} config.txt --http 127.0.0.1:{peer}",
        ]:
            server = subprocess.Popen(command.split(), cwd=folder, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)
            stack.callback(stack.enter_context(server).kill)
        rumormill.connect(f"127.0.0.1:{peer}").members()
        print(f"{len(rooms)} rooms, {MESSAGES} messages, {PUBLISHERS} publishing tasks; times are processor time\n")
        print("| client | files | threads | subscribing | idle | a message, sent and received |")
        print("| --- " * 6 + "|", flush=True)
        for row in [
            ("rumormill.aio, a subscription for each room", a_subscription_each, peer),
            ("rumormill.aio, one subscription", one_subscription, peer),
            ("redis.asyncio, one subscription", one_pubsub, rival),
        ]:
            process = multiprocessing.get_context("spawn").Process(target=run, args=[*row, rooms])
            process.start()
            process.join()
            if process.exitcode:
                sys.exit(f"failed: {row[0]}")


if __name__ == "__main__":
    main()
