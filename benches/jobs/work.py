"""The input of a job, its clock, and the base of the classes that do it."""

import contextlib
import random
import time
from collections.abc import Iterable, Iterator
from typing import TypeVar

from servers import Servers

# Bytes of keys and values in one request. A peer takes a body of 1 MiB, and etcd one of 1.5 MiB.
REQUEST_BYTES = 900_000
# Bytes of a key and of the JSON around a value, at most.
ITEM_BYTES = 80

Item = TypeVar("Item")


class Lacking(Exception):
    """The measured release has no such call."""


def require(condition: object, problem: str) -> None:
    if not condition:
        raise RuntimeError(problem)


class Work:
    """Drawn keys with a value each. A job with messages uses the values as payloads, and a lock only their number."""

    def __init__(self, draw: random.Random, count: int, size: int) -> None:
        #: The prefix of the keys. It is also the topic, and the name of the lock.
        self.prefix = draw.randbytes(6).hex()
        self.items = {f"{self.prefix}/{number:06}": draw.randbytes(size // 2).hex() for number in range(count)}
        self.values = list(self.items.values())
        self._size = size

    def batches(self, items: Iterable[Item], most: int) -> Iterator[list[Item]]:
        """Splits keys, values or pairs of this work into parts that fit into a request."""
        whole = list(items)
        step = min(most, REQUEST_BYTES // (self._size + ITEM_BYTES))
        return (whole[start : start + step] for start in range(0, len(whole), step))


class Contestant(contextlib.ExitStack):
    """One interface of one system, for one turn. It has a method for each feature that it can do.

    The clock runs for the whole method. A method calls `start` after preparations that a user would not repeat, and
    `stop` before it parses output for the check. A method that reads returns the values, in any order.
    """

    def __init__(self, servers: Servers, work: Work) -> None:
        super().__init__()
        self.servers = servers
        self.work = work
        self.seconds: float | None = None
        self._began = 0.0
        self.connect()

    def connect(self) -> None:
        """Opens the connections, which is not timed. They are closed with this stack."""

    def start(self) -> None:
        self._began = time.perf_counter()

    def stop(self) -> float:
        """Returns the seconds until the first call."""
        if self.seconds is None:
            self.seconds = time.perf_counter() - self._began
        return self.seconds

    def do(self, feature: str) -> list[str] | None:
        self.start()
        values: list[str] | None = getattr(self, feature)()
        return values
