"""The service of app.py for FastAPI. A worker's start fails if no peer answers within 10 s.

For a leader, run the loop of service.py in a task that `lifespan` creates before its `yield`, and cancels and awaits
after it. Each worker then waits in line, and the leader changes whenever its worker ends.
"""

import contextlib
import os
from collections.abc import AsyncIterator
from typing import Any

import fastapi
import rumormill.aio

client = rumormill.aio.connect(os.environ["PEER"])


@contextlib.asynccontextmanager
async def lifespan(app: fastapi.FastAPI) -> AsyncIterator[None]:
    async with client.watch("flags/") as app.state.flags:
        yield


app = fastapi.FastAPI(lifespan=lifespan)


@app.get("/flags")
async def show_flags() -> dict[str, Any]:
    flags: rumormill.aio.Watch = app.state.flags
    return await flags.values()


@app.post("/deposits")
async def deposit() -> dict[str, int]:
    async with client.lock("balance", ttl=5, wait=20) as held:
        try:
            balance = await client.get("balance", 0) + 1
        except rumormill.WritesLost:
            await held.give_up_lost_writes()
            balance = await client.get("balance", 0) + 1
        await client.put("balance", balance)
    return {"balance": balance}


@app.exception_handler(rumormill.Error)
async def fail(_: fastapi.Request, error: rumormill.Error) -> fastapi.Response:
    # The caller may repeat the request only after a 503.
    return fastapi.responses.JSONResponse({"error": str(error)}, 500 if error.may_have_taken_effect else 503)
