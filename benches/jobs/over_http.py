"""The jobs over HTTP: one request at a time through `http.client`, and 32 at a time through wrk."""

import base64
import itertools
import json
import re
import subprocess
from collections.abc import Iterable
from typing import Any

from in_shell import PeerShell
from servers import Connection, HttpError, fetch
from work import Contestant, Lacking, require

# Writes in one request: the limits of a peer, and of etcd with its defaults.
PEER_BATCH = 1000
ETCD_BATCH = 128
# Payloads in one request, which is the limit of a peer.
PAYLOADS = 10_000
# wrk runs for a time. Its rate is shown as the seconds of this many requests.
WRK_REQUESTS = 10_000


class PeerHttp(Contestant):
    def connect(self) -> None:
        self.connection = Connection(self.servers.peers[0])
        self.callback(self.connection.close)
        self.connection.connect()
        self.ask = self.connection.ask

    def get(self) -> list[str]:
        return [self.ask("GET", f"/kvs/{key}")["value"] for key in self.work.items]

    def put(self) -> None:
        for key, value in self.work.items.items():
            self.ask("PUT", f"/kvs/{key}", {"value": value})

    def delete(self) -> None:
        for key in self.work.items:
            self.ask("DELETE", f"/kvs/{key}")

    def items(self) -> list[str]:
        return list(self.ask("GET", f"/kvs?values=true&prefix={self.work.prefix}")["values"].values())

    def put_many(self) -> None:
        self._write({"key": key, "value": value} for key, value in self.work.items.items())

    def delete_many(self) -> None:
        self._write({"key": key, "delete": True} for key in self.work.items)

    def delete_prefix(self) -> None:
        try:
            self.ask("DELETE", f"/kvs?prefix={self.work.prefix}")
        except HttpError as error:
            if error.status == 405:
                raise Lacking from error
            raise

    def import_all(self) -> None:
        lines = PeerShell.backup(self.work).encode()
        self.start()
        self.ask("POST", "/kvs/import", lines)

    def export_all(self) -> list[str]:
        return [json.loads(line)["value"] for line in self.connection.open("GET", "/kvs/export").read().splitlines()]

    def watch(self) -> list[str]:
        stream = self.connection.open("GET", f"/kvs?watch=true&initial=true&prefix={self.work.prefix}")
        return self._read_events(stream, "value")

    def publish(self) -> None:
        for payload in self.work.values:
            self.ask("POST", "/gossip", {"topic": self.work.prefix, "payload": payload})

    def publish_many(self) -> None:
        for payloads in self.work.batches(self.work.values, PAYLOADS):
            self.ask("POST", "/gossip", {"topic": self.work.prefix, "payloads": payloads})

    def receive(self) -> list[str]:
        stream = self.connection.open("GET", f"/gossip?watch=true&topic={self.work.prefix}")
        PeerShell.publish_to(self)
        return self._read_events(stream, "message")

    def lock(self) -> None:
        for _ in self.work.items:
            token = self.ask("PUT", f"/claims/{self.work.prefix}?ttl=10s&wait=10s")["token"]
            self.ask("DELETE", f"/claims/{self.work.prefix}?token={token}")

    def _write(self, writes: Iterable[object]) -> None:
        for batch in self.work.batches(writes, PEER_BATCH):
            self.ask("POST", "/kvs", {"writes": batch})

    def _read_events(self, stream: Iterable[bytes], field: str) -> list[str]:
        events = (json.loads(line.removeprefix(b"data:")) for line in stream if line.startswith(b"data:"))
        return [event[field] for event in itertools.islice(events, len(self.work.items))]


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class EtcdHttp(Contestant):
    """The JSON gateway of etcd, which turns each request into one of gRPC."""

    def connect(self) -> None:
        self.connection = Connection(self.servers.etcd)
        self.callback(self.connection.close)
        self.connection.connect()
        # "0" follows "/" in ASCII.
        self.range = {"key": encode(f"{self.work.prefix}/"), "range_end": encode(f"{self.work.prefix}0")}

    def get(self) -> list[str]:
        return [value for key in self.work.items for value in self._read({"key": encode(key)})]

    def put(self) -> None:
        for key, value in self.work.items.items():
            self._ask("kv/put", {"key": encode(key), "value": encode(value)})

    def delete(self) -> None:
        for key in self.work.items:
            self._ask("kv/deleterange", {"key": encode(key)})

    def items(self) -> list[str]:
        return self._read(self.range)

    def put_many(self) -> None:
        pairs = self.work.items.items()
        self._write({"request_put": {"key": encode(key), "value": encode(value)}} for key, value in pairs)

    def delete_many(self) -> None:
        self._write({"request_delete_range": {"key": encode(key)}} for key in self.work.items)

    def delete_prefix(self) -> None:
        self._ask("kv/deleterange", self.range)

    def lock(self) -> None:
        """One transaction with a lease that exists already, which is the quickest lock of etcd."""
        key = encode(self.work.prefix)
        lease = self._ask("lease/grant", {"TTL": 60})["ID"]
        is_free = {"key": key, "target": "CREATE", "create_revision": 0}
        claim = {"compare": [is_free], "success": [{"request_put": {"key": key, "lease": lease}}]}

        self.start()
        for _ in self.work.items:
            require(self._ask("kv/txn", claim).get("succeeded"), "the lock is taken")
            self._ask("kv/deleterange", {"key": key})

    put_two_copies = put
    import_all = put_many
    export_all = watch = items

    def _ask(self, call: str, body: object) -> Any:
        return self.connection.ask("POST", f"/v3/{call}", body)

    def _read(self, keys: object) -> list[str]:
        return [base64.b64decode(pair["value"]).decode() for pair in self._ask("kv/range", keys).get("kvs", [])]

    def _write(self, writes: Iterable[object]) -> None:
        for batch in self.work.batches(writes, ETCD_BATCH):
            self._ask("kv/txn", {"success": batch})


class Wrk(Contestant):
    """Repeats one request for a second. All requests name the one key of the work."""

    def connect(self) -> None:
        [(self.key, self.value)] = self.work.items.items()

    def repeat(self, address: str, path: str, method: str = "GET", body: object = None) -> Any:
        """Returns the answer to one further request, because wrk checks only the status."""
        script = self.servers.folder / "request.lua"
        script.write_text(f"wrk.method = '{method}'\n" + (f"wrk.body = [[{json.dumps(body)}]]" if body else ""))
        command = ["wrk", "-t1", "-c32", "-d1s", "-s", str(script), f"http://{address}{path}"]
        report = subprocess.check_output(command, text=True)

        require("Non-2xx" not in report and "Socket errors" not in report, report)
        self.seconds = WRK_REQUESTS / float(re.findall(r"Requests/sec:\s*(\S+)", report)[0])
        return json.loads(fetch(address, path, method, body))


class PeerWrk(Wrk):
    def get(self) -> list[str]:
        return [self.repeat(self.servers.peers[0], f"/kvs/{self.key}")["value"]]

    def put(self) -> None:
        self.repeat(self.servers.peers[0], f"/kvs/{self.key}", "PUT", {"value": self.value})


class NginxWrk(Wrk):
    def get(self) -> list[str]:
        """The file has the bytes of the peer's answer."""
        answer = fetch(self.servers.peers[0], f"/kvs/{self.key}")
        (self.servers.folder / "www" / self.work.prefix).write_bytes(answer)
        return [self.repeat(self.servers.nginx, f"/{self.work.prefix}")["value"]]


class EtcdWrk(Wrk):
    def get(self) -> list[str]:
        answer = self.repeat(self.servers.etcd, "/v3/kv/range", "POST", {"key": encode(self.key)})
        return [base64.b64decode(answer["kvs"][0]["value"]).decode()]

    def put(self) -> None:
        self.repeat(self.servers.etcd, "/v3/kv/put", "POST", {"key": encode(self.key), "value": encode(self.value)})
