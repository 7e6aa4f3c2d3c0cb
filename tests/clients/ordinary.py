"""Ordinary clients with httpx and its default timeouts: python3 ordinary.py URL CLIENTS PAUSE_SECONDS NAME.

It fails if one of them is refused or cut off. tests/e2e/load/ordinary.rs runs it.
"""

import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import httpx

URL, CLIENTS, PAUSE, NAME = sys.argv[1], int(sys.argv[2]), float(sys.argv[3]), sys.argv[4]
# A busy test machine may delay any answer. Only the silence of a stream keeps the default limit of 5 s.
PATIENT = 600
client = httpx.Client(base_url=URL, limits=httpx.Limits(max_connections=None), trust_env=False)


def follow_quiet_key(number: int) -> None:
    key = f"{NAME}/{number}/"

    def write() -> None:
        # The body of a generator is sent in chunks.
        body = iter([b'{"value": ', b'"at last"}'])
        headers = {"content-type": "application/json"}
        client.put(f"/kvs/{key}", content=body, headers=headers, timeout=PATIENT).raise_for_status()

    with client.stream("GET", "/kvs", params={"watch": "true", "prefix": key}) as stream:
        stream.raise_for_status()
        threading.Timer(PAUSE, write).start()
        assert any("at last" in line for line in stream.iter_lines()), f"the watch of {key} has ended"


def back_up_with_a_pause(_: int) -> None:
    with client.stream("GET", "/kvs/export", params={"framed": "true"}, timeout=PATIENT) as export:
        export.raise_for_status()
        time.sleep(PAUSE)
        # httpx raises an error if the last chunk is missing.
        assert sum(len(part) for part in export.iter_bytes()) > 0


with ThreadPoolExecutor(2 * CLIENTS) as pool:
    watches = pool.map(follow_quiet_key, range(CLIENTS))
    backups = pool.map(back_up_with_a_pause, range(max(1, CLIENTS // 10)))
    list(watches), list(backups)
