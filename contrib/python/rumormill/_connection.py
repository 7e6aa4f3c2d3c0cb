"""One TCP connection, on which each wait has an end."""

from __future__ import annotations

import contextlib
import errno
import io
import os
import select
import socket
from collections.abc import Callable, Iterator
from typing import Any

from ._waiting import LONGEST_SLEEP, now

# Age in seconds at which an idle connection is dropped. The peer closes it after a minute, perhaps while a request is
# on its way.
_IDLE = 30.0
# A wait for a lock may be silent for days, and has to notice a machine that has vanished.
_KEEP_ALIVE = {"TCP_KEEPIDLE": 10, "TCP_KEEPINTVL": 5, "TCP_KEEPCNT": 3}

#: Returns the seconds for which a caller still waits. It is called before each wait, so the limit may move.
TimeLeft = Callable[[], float]


def within(seconds: float) -> TimeLeft:
    end = now() + seconds
    return lambda: end - now()


class Broken(Exception):
    """The connection has failed, or its time is over."""


@contextlib.contextmanager
def _system_call() -> Iterator[None]:
    """Skips the rest of its block if the socket is not ready, and turns an error of the system into `Broken`."""
    try:
        yield
    except BlockingIOError:
        pass
    except OSError as error:
        # An error without a number is the program's own, such as the TimeoutError of a handler for SIGALRM.
        if error.errno is None:
            raise
        raise Broken(str(error)) from error


class Connection:
    """A socket that never blocks, from which `http.client.HTTPResponse` can read.

    A socket's own timeout begins anew with each byte. Here the whole request has one limit, which is `time_left`.
    A forked child has the same socket, so it may only close its copy.
    """

    def __init__(self, family: int, time_left: TimeLeft) -> None:
        self.time_left = time_left
        self.last_used = now()
        self._process = os.getpid()
        self._socket = socket.socket(family)

    @classmethod
    def open(cls, host: bytes, port: int, time_left: TimeLeft) -> Connection:
        """Connects to the first address of the host that accepts."""
        failure = Broken("the name has no address")
        with _system_call():
            for family, _, _, _, address in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM):
                try:
                    with _system_call():
                        return cls(family, time_left)._connect(address)
                except Broken as error:
                    failure = error
        raise failure

    def _connect(self, address: Any) -> Connection:
        try:
            self._socket.setblocking(False)
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            for option, value in _KEEP_ALIVE.items():
                if hasattr(socket, option):
                    self._socket.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)
            with _system_call():
                self._socket.connect(address)
            while not self._wait(left := self.time_left(), to_write=True):
                if left <= 0:
                    raise Broken("timed out")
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
        try:
            with _system_call():
                self._socket.recv(1, socket.MSG_PEEK)
                return False
        except Broken:
            return False
        return True

    def hang_up(self) -> None:
        """Ends the connection, even if a child has a copy of the socket. Any thread may call this."""
        if self._process == os.getpid():
            with contextlib.suppress(Broken), _system_call():
                self._socket.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self.hang_up()
        self._socket.close()

    def send(self, data: bytes) -> None:
        rest = memoryview(data)
        while rest:
            rest = rest[self._transfer(self._socket.send, rest, to_write=True) :]

    def receive(self, buffer: Any) -> int:
        return self._transfer(self._socket.recv_into, buffer, to_write=False)

    def makefile(self, _mode: str) -> io.BufferedReader:
        return io.BufferedReader(_Reader(self))

    def _transfer(self, call: Callable[[Any], int], buffer: Any, to_write: bool) -> int:
        while True:
            self._wait(left := self.time_left(), to_write)
            # Under gevent, the threads of a parent go on in its child.
            if self._process != os.getpid():
                raise Broken("the connection is that of the parent process")
            # An answer that has arrived is read even if the time is over, as after a pause of this process.
            with _system_call():
                return call(buffer)
            if left <= 0:
                raise Broken("timed out")

    def _wait(self, seconds: float, to_write: bool) -> bool:
        """Returns whether the socket is ready. It may return before that time."""
        seconds = min(max(seconds, 0), LONGEST_SLEEP)
        # `select` fails for descriptors from 1,024 on, except on Windows, which has no `poll`.
        if hasattr(select, "poll"):
            poll = select.poll()
            poll.register(self._socket, select.POLLOUT if to_write else select.POLLIN)
            return bool(poll.poll(1000 * seconds))
        own = [self._socket]
        return any(select.select([] if to_write else own, own if to_write else [], own, seconds))


class _Reader(io.RawIOBase):
    """The file of one answer. Closing it leaves the connection open."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        return self._connection.receive(buffer)
