"""The lines of a chat room for one visitor, with a notice where messages may be missing."""

from collections.abc import AsyncIterator

import rumormill.aio


async def follow(client: rumormill.aio.Client, room: str) -> AsyncIterator[str]:
    async with client.subscribe(f"room/{room}", gaps=True) as items:
        yield "joined"
        async for item in items:
            yield "messages may be missing" if isinstance(item, rumormill.Gap) else item.payload
