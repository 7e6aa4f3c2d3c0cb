"""The processes of all systems, on free ports of loopback and in a temporary folder."""

import contextlib
import http.client
import json
import os
import shlex
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import redis

# Seconds in which a server has to start, or a replica to catch up.
PATIENCE = 60
# Seconds between two checks of a condition that has no event.
POLL = 0.005

NGINX = """daemon off; user root; worker_processes auto; pid nginx.pid; events {}
http { access_log off; sendfile on; keepalive_requests 1000000; server { listen ADDRESS; root www; } }"""


class HttpError(RuntimeError):
    def __init__(self, status: int, body: bytes) -> None:
        super().__init__(f"HTTP {status}: {body[:200]!r}")
        self.status = status


class Connection(http.client.HTTPConnection):
    def open(self, method: str, path: str, body: object = None) -> http.client.HTTPResponse:
        """Sends bytes as they are, and other bodies as JSON."""
        self.request(method, path, body if body is None or isinstance(body, bytes) else json.dumps(body).encode())
        answer = self.getresponse()
        if answer.status >= 300:
            raise HttpError(answer.status, answer.read())
        return answer

    def ask(self, method: str, path: str, body: object = None) -> Any:
        return json.load(self.open(method, path, body))


def fetch(address: str, path: str, method: str = "GET", body: object = None) -> bytes:
    with contextlib.closing(Connection(address, timeout=PATIENCE)) as connection:
        return connection.open(method, path, body).read()


def wait_for(what: str, condition: Callable[..., object], *arguments: object) -> None:
    end = time.monotonic() + PATIENCE
    while time.monotonic() < end:
        with contextlib.suppress(OSError, HttpError, redis.ConnectionError):
            if condition(*arguments):
                return
        time.sleep(POLL)
    raise RuntimeError(f"waited {PATIENCE} s for {what}")


def free_addresses(count: int) -> list[str]:
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"127.0.0.1:{free.getsockname()[1]}" for free in sockets]


def guarded(command: str, folder: Path) -> "subprocess.Popen[str]":
    """Starts a shell command, whose processes end with the `with` block, or with this process even after SIGKILL."""
    script = f"{command} & exec >&-; read _; kill -KILL 0"
    pipe = subprocess.PIPE
    return subprocess.Popen(script, shell=True, cwd=folder, stdin=pipe, stdout=pipe, text=True, start_new_session=True)


class Servers(contextlib.ExitStack):
    """Closing it stops the servers and removes their folder."""

    def __init__(self, programs: Path, rust_program: Path | None) -> None:
        super().__init__()
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True)))
        self._programs = programs.resolve()
        self._rust_program = rust_program and rust_program.resolve()
        self._rust_processes: dict[str, subprocess.Popen[str]] = {}

    def start(self) -> None:
        # Each system has its ports before the next one draws any.
        self._start_rumormill()
        self._start_redis()
        self._start_etcd()
        self._start_nginx()

    def rust_process(self, interface: str) -> "subprocess.Popen[str]":
        """Starts tools/jobs.rs at its first use. For the library, the network has a fourth peer from then on."""
        if interface not in self._rust_processes:
            arguments = ["key", "embedded", *self._seeds] if interface == "library" else [self.peers[0]]
            command = [str(self._rust_program), interface, *arguments]
            pipe = subprocess.PIPE
            process = self.enter_context(subprocess.Popen(command, cwd=self.folder, stdin=pipe, stdout=pipe, text=True))
            self.callback(process.kill)
            if not process.stdout or not process.stdout.readline():
                raise RuntimeError(f"{shlex.join(command)} has not started")
            self._rust_processes[interface] = process
        return self._rust_processes[interface]

    def _run(self, command: str) -> None:
        self.enter_context(guarded(f"{command} > /dev/null", self.folder))

    def _start_rumormill(self) -> None:
        seed, peer = (shlex.quote(str(self._programs / name)) for name in ["seed", "peer"])
        addresses = free_addresses(6)
        self._seeds, self.peers = addresses[:3], addresses[3:]
        (self.folder / "config.txt").write_text("\n".join(self._seeds))
        subprocess.run(f"umask 077; {peer} --generate-key > key", shell=True, cwd=self.folder, check=True)

        for address in self._seeds:
            self._run(f"{seed} {address} config.txt --key-file key")
        for address in self.peers:
            self._run(f"{peer} {address} config.txt --key-file key --http {address} --gossip-count 0")
            wait_for("a peer", fetch, address, "/ready")
        self.attach = f"{peer} --attach {self.peers[0]}"

    def _start_redis(self) -> None:
        ports = [address.split(":")[1] for address in free_addresses(3)]
        for port in ports:
            os.mkdir(self.folder / port)
            role = "--repl-diskless-sync-delay 0" if port == ports[0] else f"--replicaof 127.0.0.1 {ports[0]}"
            durable = "--appendonly yes --appendfsync always --save ''"
            self._run(f"redis-server --bind 127.0.0.1 --port {port} --dir {port} {durable} {role}")

        self.redis_url = f"redis://127.0.0.1:{ports[0]}?decode_responses=True&socket_timeout={PATIENCE}"
        self.redis_cli = f"redis-cli -e -p {ports[0]}"
        with redis.Redis.from_url(self.redis_url) as client:
            wait_for("the replicas of Redis", lambda: client.set("ready", "") and client.wait(2, 100) == 2)

    def _start_etcd(self) -> None:
        addresses = free_addresses(6)
        members, links = addresses[:3], addresses[3:]
        cluster = ",".join(f"m{number}=http://{link}" for number, link in enumerate(links))
        for number, (member, link) in enumerate(zip(members, links, strict=True)):
            self._run(
                f"etcd --name m{number} --initial-cluster {cluster} 2> /dev/null"
                f" --listen-peer-urls http://{link} --initial-advertise-peer-urls http://{link}"
                f" --listen-client-urls http://{member} --advertise-client-urls http://{member}"
            )

        # The clients use the leader, because it answers soonest.
        for member in members:
            wait_for("etcd", fetch, member, "/health")
            status = json.loads(fetch(member, "/v3/maintenance/status", "POST", {}))
            if status["leader"] == status["header"]["member_id"]:
                self.etcd = member

    def _start_nginx(self) -> None:
        [self.nginx] = free_addresses(1)
        (self.folder / "www").mkdir()
        (self.folder / "www/ready").write_text("yes")
        (self.folder / "nginx.conf").write_text(NGINX.replace("ADDRESS", self.nginx))
        self._run('nginx -p "$PWD/" -c nginx.conf -e stderr')
        wait_for("nginx", fetch, self.nginx, "/ready")
