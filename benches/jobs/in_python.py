"""The jobs in a Python program, with the project's client and with redis-py."""

import importlib
import itertools
from typing import Any

import redis
from in_shell import PeerShell, RedisShell
from work import Contestant, Lacking, require

# Keys in one SCAN, MGET or DEL. The default of SCAN is 10, which would cost Redis many round trips.
REDIS_BATCH = 1000


class Release:
    """A client of any release. A call that it does not have raises `Lacking`."""

    def __init__(self, module: str, address: str) -> None:
        # The import is late, because the client's path is an argument.
        self._client = importlib.import_module(module).connect(address)

    def __getattr__(self, name: str) -> Any:
        if not hasattr(self._client, name):
            raise Lacking
        # Later calls find the attribute without this method, and so cost no more than a user's.
        setattr(self, name, getattr(self._client, name))
        return getattr(self, name)


class PeerPython(Contestant):
    def connect(self) -> None:
        self.client = Release("rumormill", self.servers.peers[0])
        self.callback(self.client.close)
        self.client.get("connect")

    def get(self) -> list[str]:
        return [self.client.get(key) for key in self.work.items]

    def put(self) -> None:
        for key, value in self.work.items.items():
            self.client.put(key, value)

    def put_one_copy(self) -> None:
        for key, value in self.work.items.items():
            self.client.put(key, value, copies=1)

    def put_two_copies(self) -> None:
        for key, value in self.work.items.items():
            self.client.put(key, value, copies=2)

    def delete(self) -> None:
        for key in self.work.items:
            self.client.delete(key)

    def items(self) -> list[str]:
        return list(self.client.items(self.work.prefix).values())

    def put_many(self) -> None:
        self.client.put_many(self.work.items)

    def put_many_one_copy(self) -> None:
        self.client.put_many(self.work.items, copies=1)

    def delete_many(self) -> None:
        self.client.delete_many(list(self.work.items))

    def delete_many_one_copy(self) -> None:
        self.client.delete_many(list(self.work.items), copies=1)

    def delete_prefix(self) -> None:
        self.client.delete_prefix(self.work.prefix)

    def watch(self) -> list[str]:
        return list(self.enter_context(self.client.watch(self.work.prefix)).values.values())

    def publish(self) -> None:
        for payload in self.work.values:
            self.client.publish(self.work.prefix, payload)

    def publish_many(self) -> None:
        self.client.publish_many(self.work.prefix, self.work.values)

    def receive(self) -> list[str]:
        messages = self.enter_context(self.client.subscribe(self.work.prefix))
        PeerShell.publish_to(self)
        return [message.payload for message in itertools.islice(messages, len(self.work.items))]

    def lock(self) -> None:
        for _ in self.work.items:
            with self.client.lock(self.work.prefix, ttl=10, wait=10):
                pass


class RedisPython(Contestant):
    def connect(self) -> None:
        self.client: Any = self.enter_context(redis.Redis.from_url(self.servers.redis_url))
        self.client.ping()

    def get(self) -> list[str]:
        return [self.client.get(key) for key in self.work.items]

    def put(self) -> None:
        for key, value in self.work.items.items():
            self.client.set(key, value)

    def put_two_copies(self) -> None:
        for key, value in self.work.items.items():
            self.client.set(key, value)
            require(self.client.wait(1, 5000), "no replica has the write")

    def delete(self) -> None:
        for key in self.work.items:
            self.client.delete(key)

    def items(self) -> list[str]:
        return [value for keys in self.work.batches(self._scan(), REDIS_BATCH) for value in self.client.mget(keys)]

    def put_many(self) -> None:
        pipeline = self.client.pipeline(transaction=False)
        for key, value in self.work.items.items():
            pipeline.set(key, value)
        pipeline.execute()

    def delete_many(self) -> None:
        pipeline = self.client.pipeline(transaction=False)
        for key in self.work.items:
            pipeline.delete(key)
        pipeline.execute()

    def delete_prefix(self) -> None:
        for keys in self.work.batches(self._scan(), REDIS_BATCH):
            self.client.delete(*keys)

    put_one_copy = put
    import_all = put_many_one_copy = put_many
    delete_many_one_copy = delete_many
    export_all = watch = items

    def publish(self) -> None:
        for payload in self.work.values:
            self.client.publish(self.work.prefix, payload)

    def publish_many(self) -> None:
        pipeline = self.client.pipeline(transaction=False)
        for payload in self.work.values:
            pipeline.publish(self.work.prefix, payload)
        pipeline.execute()

    def receive(self) -> list[str]:
        pubsub = self.enter_context(self.client.pubsub())
        pubsub.subscribe(self.work.prefix)
        pubsub.get_message(timeout=None)
        RedisShell.publish_to(self)
        return [message["data"] for message in itertools.islice(pubsub.listen(), len(self.work.items))]

    def lock(self) -> None:
        for _ in self.work.items:
            with self.client.lock(self.work.prefix, timeout=10, blocking_timeout=10):
                pass

    def _scan(self) -> set[str]:
        """SCAN may return a key twice."""
        return set(self.client.scan_iter(f"{self.work.prefix}*", count=REDIS_BATCH))
