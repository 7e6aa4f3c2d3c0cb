"""A proxy in front of a peer, which shows the requests of a client and can answer in the peer's place."""

import contextlib
import json
import socket
import threading
import time

from network import PeerCase


def _replaced(data: bytes, replacements: dict[bytes, bytes]) -> bytes:
    for part, replacement in replacements.items():
        data = data.replace(part, replacement)
    return data


class Proxy:
    def __init__(self, case: PeerCase) -> None:
        #: The first line of each request.
        self.requests: list[str] = []
        #: The status and the error with which each new connection is answered, unless it is None.
        self.refusal: tuple[int, str] | None = None
        #: The error code of that refusal.
        self.code: str | None = None
        #: The pause before each 100 bytes of an answer, in seconds.
        self.pause = 0.0
        #: Lines that are added to the head of each answer, as a proxy for HTTP does.
        self.headers = b""
        #: Parts of each answer, and what replaces them.
        self.replacements: dict[bytes, bytes] = {}
        #: The same for each request.
        self.rewrites: dict[bytes, bytes] = {}
        #: The number of connections so far.
        self.connections = 0
        #: The sockets of the clients that are connected.
        self.clients: list[socket.socket] = []
        self._port = case.peer.reserved.getsockname()[1]
        self._listener = socket.create_server(("127.0.0.1", 0), backlog=1024)
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        case.addCleanup(self.cut)
        case.addCleanup(self._listener.shutdown, socket.SHUT_RDWR)
        threading.Thread(target=self._accept, daemon=True).start()

    def cut(self) -> None:
        for client in list(self.clients):
            with contextlib.suppress(OSError):
                client.shutdown(socket.SHUT_RDWR)

    def _accept(self) -> None:
        with self._listener, contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=[self._listener.accept()[0]], daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        self.clients.append(client)
        self.connections += 1
        with client, contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self._port)) as peer:
            threading.Thread(target=self._answer, args=[peer, client], daemon=True).start()
            while data := client.recv(1 << 16):
                self.requests.append(data.partition(b"\r\n")[0].decode(errors="replace"))
                if refusal := self.refusal:
                    body = json.dumps({"error": refusal[1], "code": self.code})
                    head = f"HTTP/1.1 {refusal[0]} No\r\nContent-Type: application/json\r\nContent-Length: {len(body)}"
                    client.sendall(f"{head}\r\n\r\n{body}".encode())
                else:
                    peer.sendall(_replaced(data, self.rewrites))
            peer.shutdown(socket.SHUT_RDWR)
        self.clients.remove(client)

    def _answer(self, peer: socket.socket, client: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := peer.recv(100 if self.pause else 1 << 16):
                time.sleep(self.pause)
                data = _replaced(data, self.replacements)
                client.sendall(data.replace(b" OK\r\n", b" OK\r\n" + self.headers, 1))
            client.shutdown(socket.SHUT_RDWR)
