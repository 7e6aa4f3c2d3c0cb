"""One turn of a contestant: the keys that it finds, its time, and the check of its result."""

import contextlib
import gc
import json
from collections.abc import Iterator
from typing import Any

from in_python import RedisPython
from over_http import EtcdHttp, PeerHttp
from servers import PATIENCE, Servers, fetch, wait_for
from table import Effect, Feature
from work import Contestant, Work, require

#: The interface that prepares and checks the jobs of each system. nginx serves a copy of the peer's answer.
INSPECTORS: dict[str, Any] = {"rumormill": PeerHttp, "Redis": RedisPython, "etcd": EtcdHttp, "nginx": PeerHttp}


def inspect(servers: Servers, system: str, work: Work, feature: str) -> Any:
    with INSPECTORS[system](servers, work) as inspector:
        return inspector.do(feature)


def settle(servers: Servers, work: Work) -> None:
    """Waits until all replicas have the writes so far, so that their work does not slow the next turn."""
    copies = f"copies=3&timeout={PATIENCE}s"
    fetch(servers.peers[0], f"/kvs/settled?{copies}", "PUT", {"value": True})
    fetch(servers.peers[0], f"/kvs/settled?{copies}", "DELETE")
    with RedisPython(servers, work) as rival:
        # WAIT covers the stream of replication up to the last write of its own connection.
        replies = rival.client.pipeline(transaction=False).set("settled", "").wait(2, 1000 * PATIENCE).execute()
        require(replies[-1] == 2, "the replicas of Redis are behind")


@contextlib.contextmanager
def stored(servers: Servers, system: str, work: Work, effect: Effect) -> Iterator[None]:
    """Stores the keys that a job needs, and leaves the store empty."""
    try:
        if effect in (Effect.READS, Effect.DELETES):
            inspect(servers, system, work, "put_many")
        yield
    finally:
        if INSPECTORS[system] is not PeerHttp:
            inspect(servers, system, work, "delete_prefix")
        elif effect in (Effect.READS, Effect.WRITES, Effect.DELETES):
            # Not each release deletes by prefix.
            inspect(servers, system, work, "delete_many")


def take_turn(servers: Servers, system: str, kind: type[Contestant], feature: Feature, work: Work) -> float:
    """Returns the seconds of a job whose result is right."""
    settle(servers, work)
    published_before = redis_publishes(servers, work)
    gc.collect()
    with kind(servers, work) as contestant:
        values = contestant.do(feature.name)
        seconds = contestant.stop()

    match feature.effect:
        case Effect.READS:
            require(sorted(values or []) == sorted(work.values), "it has read other values")
        case Effect.RECEIVES:
            require(values == work.values, "it has received other messages")
        case Effect.WRITES | Effect.DELETES:
            expected = sorted(work.values) if feature.effect is Effect.WRITES else []
            wait_for("the result", lambda: sorted(inspect(servers, system, work, "items")) == expected)

    if feature.effect in (Effect.PUBLISHES, Effect.RECEIVES):
        if system == "Redis":
            require(redis_publishes(servers, work) - published_before == len(work.values), "messages are missing")
        else:
            for peer in servers.peers:
                wait_for("the last message", has_last_message, peer, work)
    return seconds


def redis_publishes(servers: Servers, work: Work) -> int:
    """Redis keeps no message, so only their number can be checked."""
    with RedisPython(servers, work) as rival:
        return int(rival.client.info("commandstats").get("cmdstat_publish", {}).get("calls", 0))


def has_last_message(peer: str, work: Work) -> bool:
    """A peer delivers the messages of a publisher in order, and flags one that follows a gap."""
    messages = json.loads(fetch(peer, f"/gossip?topic={work.prefix}&last=1"))["messages"]
    return any(message["message"] == work.values[-1] and "incomplete" not in message for message in messages)
