"""One TCP connection, on which each wait has an end."""

from __future__ import annotations

import contextlib
import errno
import os
import socket
import struct
from collections.abc import Callable
from typing import Any

from ._gevent import for_caller
from ._steps import Called, Ready, Result, Steps, input_check
from ._waiting import FOR_EVER, now

# Seconds for which a peer may be silent during a request. They exceed the time for which it waits for missing writes.
TIMEOUT = 15.0
# Age in seconds at which an idle connection is dropped. The peer closes it after a minute, perhaps while a request is
# on its way.
_IDLE = 30.0
# A wait for a lock may be silent for days, and has to notice a machine that has vanished.
_KEEP_ALIVE = {"TCP_KEEPIDLE": 10, "TCP_KEEPINTVL": 5, "TCP_KEEPCNT": 3}
# Bytes that are received at a time. A task lets the others run after each piece.
_PIECE = 1 << 16
# The value of `SO_LINGER` with which a close resets the connection. Its two fields are shorter on Windows.
_NO_LINGER = struct.pack("HH" if os.name == "nt" else "ii", 1, 0)
# The errors of a process or machine that has run out of files, ports or memory.
_SHORTAGES = (errno.EMFILE, errno.ENFILE, errno.EADDRNOTAVAIL, errno.ENOBUFS, errno.ENOMEM)


class Limit:
    """The time for which a caller waits. This one is fixed, for an answer that is of no use later."""

    def __init__(self, seconds: float) -> None:
        self.end = now() + seconds

    def left(self) -> Steps[float]:
        """Called before each wait, so the limit may move."""
        yield from ()
        return self.end - now()

    def note_progress(self) -> None:
        """Called whenever bytes have moved."""


class Silence(Limit):
    """A limit that begins anew with each progress, so a slow answer may take as long as it needs."""

    def __init__(self, longest: float = FOR_EVER) -> None:
        self._seconds = min(longest, TIMEOUT)
        self.end = now() + self._seconds

    @property
    def since(self) -> float:
        return self.end - self._seconds

    def note_progress(self) -> None:
        self.end = now() + self._seconds


class Broken(Exception):
    """The connection has failed, or its time is over."""


class TimedOut(Broken):
    def __init__(self) -> None:
        super().__init__("timed out")


class Shortage(Broken):
    """This process or its machine lacks the means for a connection."""


def _raise_unless_blocked(error: OSError) -> None:
    """Returns if a socket is not ready. Raises an error of the system as `Broken`."""
    if isinstance(error, BlockingIOError):
        return
    # An error without a number is the program's own, such as the TimeoutError of a handler for SIGALRM.
    if error.errno is None:
        raise error
    raise (Shortage if error.errno in _SHORTAGES else Broken)(str(error)) from error


class _SystemCall:
    """Skips the rest of its block if the socket is not ready, and turns an error of the system into `Broken`."""

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> bool | None:
        if isinstance(error, OSError):
            _raise_unless_blocked(error)
            return True
        return None


def _addresses_of(host: bytes, port: int) -> Steps[list[Any]]:
    resolve: Callable[..., list[Any]] = for_caller(socket, "getaddrinfo")
    with contextlib.suppress(Broken), _SystemCall():
        return resolve(host, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)
    results: list[list[Any] | Broken] = []

    def look_up() -> None:
        try:
            with _SystemCall():
                results.append(resolve(host, port, type=socket.SOCK_STREAM))
        except Broken as error:
            results.append(error)

    while not results:
        yield Called(look_up)
    if isinstance(results[0], Broken):
        raise results[0]
    return results[0]


class Connection:
    """A socket that never blocks. Each wait for it ends with `limit`, which is that of its present request.

    A forked child has the same socket, so it may only close its copy.
    """

    def __init__(self, family: int, limit: Limit) -> None:
        self.limit = limit
        self.last_used = now()
        self._process = os.getpid()
        self._socket: socket.socket = for_caller(socket, "socket")(family)
        self._has_input = input_check(self._socket)

    @classmethod
    def open(cls, host: bytes, port: int, limit: Limit) -> Steps[Connection]:
        """Connects to the first address of the host that accepts. Even the wait for a lock gives that `TIMEOUT`."""
        failures, end = [], now() + TIMEOUT
        for family, _, _, _, address in (yield from _addresses_of(host, port)):
            try:
                with _SystemCall():
                    return (yield from cls(family, limit)._connect(address, end))
            except Broken as error:
                failures.append(error)
        # On a machine without IPv6, such an address of the host fails like a lack of ports.
        raise min(failures, key=lambda error: isinstance(error, Shortage), default=Broken("the name has no address"))

    def _connect(self, address: Any, end: float) -> Steps[Connection]:
        try:
            self._socket.setblocking(False)
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            for option, value in _KEEP_ALIVE.items():
                if hasattr(socket, option):
                    self._socket.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)
            with _SystemCall():
                self._socket.connect(address)
            while not Ready(self._socket, True, 0).block():
                if (left := min((yield from self.limit.left()), end - now())) <= 0:
                    raise TimedOut
                yield Ready(self._socket, True, left)
            if number := self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                raise Broken(os.strerror(number) if os.name == "posix" else errno.errorcode.get(number, number))
            return self
        except BaseException:
            self.close()
            raise

    def is_reusable(self) -> bool:
        """Whether an idle connection still leads to the peer. A write over a closed one would be uncertain."""
        if self._process != os.getpid() or now() - self.last_used > _IDLE:
            return False
        # A peer sends nothing between two requests, except for the end of the connection.
        return not self._has_input()

    def hang_up(self, sides: int = socket.SHUT_RDWR) -> None:
        """Ends the connection, even if a child has a copy of the socket. Any thread may call this."""
        if self._process == os.getpid():
            with contextlib.suppress(Broken), _SystemCall():
                self._socket.shutdown(sides)

    def close(self) -> None:
        self.hang_up()
        self._socket.close()

    def reset(self) -> None:
        """Closes an idle connection, and frees its port at once. After `close`, that stays taken for a minute."""
        with contextlib.suppress(Broken), _SystemCall():
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)
        self._socket.close()

    def send(self, data: bytes) -> Steps[None]:
        sent = 0
        self._check_process()
        # The system takes the first bytes whether or not the peer reads, so they are no progress.
        try:
            sent = self._socket.send(data)
        except OSError as error:
            _raise_unless_blocked(error)
        while sent < len(data):
            sent += yield from self._transfer(self._socket.send, memoryview(data)[sent:], to_write=True)

    def receive(self) -> Steps[bytes]:
        """Empty once the peer has closed the connection."""
        return self._transfer(self._socket.recv, _PIECE, to_write=False)

    def _transfer(self, call: Callable[[Any], Result], argument: object, to_write: bool) -> Steps[Result]:
        while True:
            left = yield from self.limit.left()
            yield Ready(self._socket, to_write, left)
            self._check_process()
            # An answer that has arrived is read even if the time is over, as after a pause of this process.
            try:
                result = call(argument)
            except OSError as error:
                _raise_unless_blocked(error)
            else:
                self.limit.note_progress()
                return result
            if left <= 0:
                raise TimedOut

    def _check_process(self) -> None:
        # Under gevent, the threads of a parent go on in its child.
        if self._process != os.getpid():
            raise Broken("the connection is that of the parent process")
