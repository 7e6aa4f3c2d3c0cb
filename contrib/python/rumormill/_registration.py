"""Keys that exist for as long as a block runs."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator
from typing import Any

from ._connection import within
from ._errors import Error, log
from ._peer import FAREWELL, Peer, key_path, retry, ttl_text
from ._waiting import LONGEST_PAUSE


def register(peer: Peer, key: str, value: Any, ttl: float, retry_for: float) -> Iterator[None]:
    path, body, ended = key_path(key), {"value": value, "ttl": ttl_text(ttl)}, threading.Event()

    def keep() -> None:
        pause = ttl / 3
        while not ended.wait(pause):
            try:
                # Without metadata, a write replaces all values of its key.
                peer.ask("PUT", path, {}, body)
                pause = ttl / 3
            except Error as error:
                log.info("the registration %r is not renewed yet: %s", key, error)
                pause = min(ttl / 10, LONGEST_PAUSE)

    retry(lambda: peer.ask("PUT", path, {}, body), retry_for)
    keeper = threading.Thread(target=keep, name=f"rumormill registration {key}", daemon=True)
    keeper.start()
    try:
        yield
    finally:
        ended.set()
        keeper.join(FAREWELL)
        # A renewal that is still under way could follow the delete.
        if not keeper.is_alive():
            with contextlib.suppress(Error):
                peer.ask("DELETE", path, {}, time_left=within(FAREWELL))
