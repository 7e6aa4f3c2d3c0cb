"""A watch applies a batch in one step."""

import asyncio
import functools
import json
import socket
import threading
import unittest
import urllib.request
from collections.abc import Callable
from typing import Any
from unittest import mock

import rumormill
from network import TIMEOUT, NetworkCase, Node, answers, in_thread, until
from rumormill import Change, aio
from rumormill._watch import KeyFeed

HEAD = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nConnection: close\r\n\r\n"
SYNCED = b"event: synced\ndata: {}\n\n"
OLD = {"password": "old", "user": "old"}


def event(key: str, value: object, **fields: bool) -> bytes:
    return f"data: {json.dumps({'key': key, 'value': value, **fields})}\n\n".encode()


class Watcher(unittest.TestCase):
    def open(self, address: str) -> tuple[Callable[[], dict[str, Any]], Callable[[], Change | None]]:
        """Opens a watch. Returns the calls for its values and for its next change."""
        watch = rumormill.connect(address).watch("")
        self.addCleanup(watch.close)
        return lambda: watch.values, lambda: watch.next(TIMEOUT)


class AsyncWatcher(Watcher):
    def open(self, address: str) -> tuple[Callable[[], dict[str, Any]], Callable[[], Change | None]]:
        async def open_watch() -> aio.Watch:
            return await aio.connect(address).watch("")

        watch = asyncio.run(open_watch())
        self.addCleanup(watch.close)
        return lambda: asyncio.run(watch.values()), lambda: asyncio.run(watch.next(TIMEOUT))


class BatchTest(Watcher):
    """The test plays the peer, so it decides where the stream pauses or breaks."""

    def setUp(self) -> None:
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.listener.settimeout(TIMEOUT)
        self.addCleanup(self.listener.close)
        stream = in_thread(self.accept)
        self.values, self.next_change = self.open(f"127.0.0.1:{self.listener.getsockname()[1]}")
        self.stream = stream.result()
        self.assertEqual([self.next_change() for _ in OLD], [Change(key, "old", []) for key in OLD])

    def accept(self) -> socket.socket:
        stream = self.listener.accept()[0]
        self.addCleanup(stream.close)
        stream.recv(1 << 16)
        stream.sendall(HEAD + b"".join(event(key, value) for key, value in OLD.items()) + SYNCED)
        return stream

    def test_a_stream_that_breaks_within_a_batch_applies_none_of_it(self) -> None:
        for end in [b"", b'event: missed\ndata: {"missed": 1}\n\n', event("password", "new")[:-1]]:
            self.stream.sendall(event("user", "new", more=True) + end)
            self.stream.close()
            self.stream = self.accept()
            self.stream.sendall(event("other", 1) + event("other", None))
            self.assertEqual(
                [self.next_change() for _ in range(2)], [Change("other", 1, []), Change("other", None, [])]
            )
            self.assertEqual(self.values(), OLD)

    def test_a_reader_sees_no_values_between_two_changes_of_a_batch(self) -> None:
        def apply(feed: KeyFeed, change: Change, size: int) -> None:
            real_apply(feed, change, size)
            if change.key == "user":
                reader.start()
                # The reader has to wait for the rest of the batch. If it does not, this is its time to show that.
                reader.join(0.2)

        seen: list[dict[str, Any]] = []
        reader, real_apply = threading.Thread(target=lambda: seen.append(self.values())), KeyFeed._apply
        before = self.values()
        with mock.patch.object(KeyFeed, "_apply", apply):
            self.stream.sendall(event("user", "new", more=True) + b": comment\n\n" + event("password", None))
            changes = [self.next_change() for _ in range(2)]
        reader.join()
        self.assertEqual(changes, [Change("user", "new", []), Change("password", None, [])])
        self.assertEqual([before, *seen], [OLD, {"user": "new"}])


class AsyncBatchTest(AsyncWatcher, BatchTest):
    pass


class RealPeerTest(Watcher, NetworkCase):
    # The events of so many keys take several reads of a stream.
    KEYS = tuple(f"key {number:03}" for number in range(200))

    def write_batch(self, number: int) -> None:
        writes = [{"key": key, "value": [number, "x" * 1_000]} for key in self.KEYS]
        body, headers = json.dumps({"writes": writes}).encode(), {"Content-Type": "application/json"}
        self.assertTrue(answers(urllib.request.Request(f"http://{self.peer.address}/kvs", body, headers)))

    def has_batch(self, node: Node, number: int) -> bool:
        return bool(node.connect().get(self.KEYS[0], [None])[0] == number)

    def test_the_first_keys_and_each_batch_are_whole_at_the_writer_and_at_another_peer(self) -> None:
        self.write_batch(0)
        for number, node in [(1, self.peer), (2, self.other)]:
            until("the peer has the last batch", functools.partial(self.has_batch, node, number - 1))
            values, next_change = self.open(node.address)
            self.assertEqual([getattr(next_change(), "key", None) for _ in self.KEYS], list(self.KEYS))

            # The first change of a batch wakes the program, which then finds all of them.
            written = in_thread(functools.partial(self.write_batch, number))
            for _ in self.KEYS:
                next_change()
                self.assertEqual([value[0] for value in values().values()], [number] * len(self.KEYS))
            written.result()


class AsyncRealPeerTest(AsyncWatcher, RealPeerTest):
    pass
