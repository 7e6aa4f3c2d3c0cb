"""The jobs of in_python.py in one task of asyncio."""

import asyncio
from typing import Any

import redis.asyncio
from in_python import REDIS_BATCH, Release
from in_shell import PeerShell, RedisShell
from work import Contestant


class InLoop(Contestant):
    """Its features are coroutines, and share one event loop with its client."""

    def connect(self) -> None:
        self.loop = asyncio.new_event_loop()
        self.callback(self.loop.close)

    def do(self, feature: str) -> list[str] | None:
        self.start()
        values: list[str] | None = self.loop.run_until_complete(getattr(self, feature)())
        return values


class PeerAsyncio(InLoop):
    def connect(self) -> None:
        super().connect()
        self.client = Release("rumormill.aio", self.servers.peers[0])
        self.callback(self.client.close)
        self.loop.run_until_complete(self.client.get("connect"))

    async def get(self) -> list[str]:
        return [await self.client.get(key) for key in self.work.items]

    async def put(self) -> None:
        for key, value in self.work.items.items():
            await self.client.put(key, value)

    async def delete(self) -> None:
        for key in self.work.items:
            await self.client.delete(key)

    async def items(self) -> list[str]:
        return list((await self.client.items(self.work.prefix)).values())

    async def put_many(self) -> None:
        await self.client.put_many(self.work.items)

    async def delete_many(self) -> None:
        await self.client.delete_many(list(self.work.items))

    async def delete_prefix(self) -> None:
        await self.client.delete_prefix(self.work.prefix)

    async def watch(self) -> list[str]:
        watch = await self.client.watch(self.work.prefix)
        self.callback(watch.close)
        return list((await watch.values()).values())

    async def publish(self) -> None:
        for payload in self.work.values:
            await self.client.publish(self.work.prefix, payload)

    async def publish_many(self) -> None:
        await self.client.publish_many(self.work.prefix, self.work.values)

    async def receive(self) -> list[str]:
        messages = await self.client.subscribe(self.work.prefix)
        self.callback(messages.close)
        PeerShell.publish_to(self)
        return [(await anext(messages)).payload for _ in self.work.items]

    async def lock(self) -> None:
        for _ in self.work.items:
            async with self.client.lock(self.work.prefix, ttl=10, wait=10):
                pass


class RedisAsyncio(InLoop):
    def connect(self) -> None:
        super().connect()
        self.client: Any = redis.asyncio.Redis.from_url(self.servers.redis_url)
        self.callback(lambda: self.loop.run_until_complete(self.client.aclose()))
        self.loop.run_until_complete(self.client.ping())

    async def get(self) -> list[str]:
        return [await self.client.get(key) for key in self.work.items]

    async def put(self) -> None:
        for key, value in self.work.items.items():
            await self.client.set(key, value)

    async def delete(self) -> None:
        for key in self.work.items:
            await self.client.delete(key)

    async def items(self) -> list[str]:
        batches = self.work.batches(await self._scan(), REDIS_BATCH)
        return [value for keys in batches for value in await self.client.mget(keys)]

    async def put_many(self) -> None:
        pipeline = self.client.pipeline(transaction=False)
        for key, value in self.work.items.items():
            pipeline.set(key, value)
        await pipeline.execute()

    async def delete_many(self) -> None:
        pipeline = self.client.pipeline(transaction=False)
        for key in self.work.items:
            pipeline.delete(key)
        await pipeline.execute()

    async def delete_prefix(self) -> None:
        for keys in self.work.batches(await self._scan(), REDIS_BATCH):
            await self.client.delete(*keys)

    watch = items

    async def publish(self) -> None:
        for payload in self.work.values:
            await self.client.publish(self.work.prefix, payload)

    async def publish_many(self) -> None:
        pipeline = self.client.pipeline(transaction=False)
        for payload in self.work.values:
            pipeline.publish(self.work.prefix, payload)
        await pipeline.execute()

    async def receive(self) -> list[str]:
        async with self.client.pubsub() as pubsub:
            await pubsub.subscribe(self.work.prefix)
            await pubsub.get_message(timeout=None)
            RedisShell.publish_to(self)
            return [(await pubsub.get_message(timeout=None))["data"] for _ in self.work.items]

    async def lock(self) -> None:
        for _ in self.work.items:
            async with self.client.lock(self.work.prefix, timeout=10, blocking_timeout=10):
                pass

    async def _scan(self) -> set[str]:
        return {key async for key in self.client.scan_iter(f"{self.work.prefix}*", count=REDIS_BATCH)}
