"""The jobs: each feature through each interface that has it, with a small and a large input."""

import enum
from dataclasses import dataclass

from in_asyncio import PeerAsyncio, RedisAsyncio
from in_python import PeerPython, RedisPython
from in_rust import PeerClient, PeerLibrary
from in_shell import EtcdShell, PeerShell, RedisShell
from over_http import EtcdHttp, EtcdWrk, NginxWrk, PeerHttp, PeerWrk
from work import Contestant

Effect = enum.Enum("Effect", "READS WRITES DELETES PUBLISHES RECEIVES LOCKS")


@dataclass(frozen=True)
class Input:
    count: int
    #: Bytes of each value or payload.
    size: int = 100


@dataclass(frozen=True)
class Feature:
    #: The method of a contestant.
    name: str
    effect: Effect
    inputs: dict[str, Input]
    #: How the guarantees differ from those of Redis.
    guarantees: str


@dataclass(frozen=True)
class Job:
    name: str
    feature: Feature
    input: Input
    #: By system, with rumormill first.
    contestants: dict[str, type[Contestant]]
    #: The greatest ratio to Redis or nginx that the project aims at.
    goal: float | None


CALLS = {"small": Input(200), "large": Input(10, 480_000)}
KEYS = {"small": Input(100), "large": Input(5000)}
MESSAGES = {"small": Input(100), "large": Input(10_000)}
DISKS = "ours on two disks, Redis on one"
KEPT = "ours are signed and kept"

FEATURES = [
    Feature("get", Effect.READS, {**CALLS, "small": Input(1000)}, "equal"),
    Feature("put", Effect.WRITES, CALLS, DISKS),
    Feature("put_two_copies", Effect.WRITES, {"small": Input(200)}, "equal: `SET` and `WAIT 1`"),
    Feature("put_one_copy", Effect.WRITES, CALLS, "equal"),
    Feature("delete", Effect.DELETES, CALLS, DISKS),
    Feature("items", Effect.READS, KEYS, "equal: `SCAN` and `MGET`"),
    Feature("put_many", Effect.WRITES, KEYS, DISKS),
    Feature("put_many_one_copy", Effect.WRITES, KEYS, "equal"),
    Feature("delete_many", Effect.DELETES, KEYS, DISKS),
    Feature("delete_many_one_copy", Effect.DELETES, KEYS, "equal"),
    Feature("delete_prefix", Effect.DELETES, KEYS, DISKS),
    Feature("import_all", Effect.WRITES, KEYS, DISKS),
    Feature("export_all", Effect.READS, KEYS, "only ours shows one moment"),
    Feature("watch", Effect.READS, KEYS, "the rivals only read the keys"),
    Feature("publish", Effect.PUBLISHES, CALLS, KEPT),
    Feature("publish_many", Effect.PUBLISHES, MESSAGES, KEPT),
    Feature("receive", Effect.RECEIVES, MESSAGES, KEPT),
    Feature("lock", Effect.LOCKS, {"small": Input(200)}, "ours by a quorum, Redis by one server"),
]

# The library is last, because its peer stays in the network.
INTERFACES: dict[str, dict[str, type[Contestant]]] = {
    "wrk": {"rumormill": PeerWrk, "nginx": NginxWrk, "etcd": EtcdWrk},
    "http": {"rumormill": PeerHttp, "Redis": RedisPython, "etcd": EtcdHttp},
    "shell": {"rumormill": PeerShell, "Redis": RedisShell, "etcd": EtcdShell},
    "python": {"rumormill": PeerPython, "Redis": RedisPython, "etcd": EtcdHttp},
    "asyncio": {"rumormill": PeerAsyncio, "Redis": RedisAsyncio},
    "client": {"rumormill": PeerClient, "Redis": RedisPython},
    "library": {"rumormill": PeerLibrary, "Redis": RedisPython, "etcd": EtcdHttp},
}
RUST = ["client", "library"]
OTHER_COPIES = ["put_one_copy", "put_two_copies", "put_many_one_copy", "delete_many_one_copy"]
NOT_IN_RUST = [*OTHER_COPIES, "import_all", "export_all"]

#: Inputs in place of those of the feature. A call in the shell starts a process, and so does each received message.
INPUTS = {
    **{f"wrk.{name}.small": Input(1) for name in ["get", "put"]},
    **{f"wrk.{name}.large": Input(1, 10_000) for name in ["get", "put"]},
    **{f"shell.{name}.small": Input(10) for name in ["get", "put", "delete", "publish", "receive", "lock"]},
    **{f"shell.{name}.large": Input(4, 480_000) for name in ["get", "put", "delete", "publish"]},
    "shell.receive.large": Input(200),
    "shell.import_all.large": Input(100_000),
    "shell.publish_many.large": Input(100_000),
    "python.receive.large": Input(100_000),
    "python.watch.large": Input(100_000),
}

GOALS = {
    "wrk.get.small": 1.25,
    "wrk.get.large": 1.25,
    "shell.get.small": 0.7,
    "shell.put.small": 0.7,
    "shell.import_all.large": 1,
    "shell.export_all.large": 0.7,
    "shell.publish_many.large": 1,
    "shell.lock.small": 0.7,
    "python.get.small": 1.3,
    "python.put.large": 1,
    "python.put_one_copy.large": 1,
    "python.put_two_copies.small": 1,
    "python.items.large": 0.7,
    "python.put_many.large": 1,
    "python.put_many_one_copy.large": 1,
    "python.delete_many.large": 1,
    "python.delete_many_one_copy.large": 1,
    "python.watch.large": 1,
    "python.publish.small": 1.3,
    "python.publish_many.large": 2,
    "python.receive.large": 1,
    "python.lock.small": 1.3,
}


def all_jobs() -> list[Job]:
    jobs = []
    for interface, systems in INTERFACES.items():
        for feature in FEATURES:
            contestants = {system: kind for system, kind in systems.items() if hasattr(kind, feature.name)}
            if interface in RUST and feature.name not in NOT_IN_RUST:
                contestants = {"rumormill": systems["rumormill"], **contestants}
            if "rumormill" not in contestants:
                continue

            for size, usual in feature.inputs.items():
                name = f"{interface}.{feature.name}.{size}"
                jobs.append(Job(name, feature, INPUTS.get(name, usual), contestants, GOALS.get(name)))
    return jobs
