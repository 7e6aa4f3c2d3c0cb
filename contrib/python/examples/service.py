"""A service with a leader: python service.py PEER NAME

`register` keeps a key alive while the instance runs, and `watch` follows those keys, so each instance knows all others.
`lock` makes one instance the leader, which counts rounds in the store.
"""

import sys
import threading

import rumormill

address, name = sys.argv[1:]
client = rumormill.connect(address)


def lead(held: rumormill.Held, instances: rumormill.Watch) -> None:
    # This sleeps for a second, and ends at once if the lock is lost.
    while not held.wait(1):
        try:
            # Under the lock, the store has all that the last leader wrote, and refuses a former leader.
            number = client.get("rounds", 0) + 1
        except rumormill.WritesLost as error:
            # A printed round is at two peers, unless the network had only one.
            # So it is lost only with all its copies, or by the restore of a backup.
            print("going on without lost writes:", error, flush=True)
            held.give_up_lost_writes()
            continue
        client.put("rounds", number)
        print(f"round {number} with {sorted(instances.values)}", flush=True)


def follow(instances: rumormill.Watch) -> None:
    for change in instances:
        print(change.key, "is down" if change.value is None else "is up", flush=True)


with client.register(f"instances/{name}", {"port": 8080}, ttl=5), client.watch("instances/") as instances:
    threading.Thread(target=follow, args=[instances], daemon=True).start()
    while True:
        try:
            with client.lock("leader", ttl=5) as held:
                lead(held, instances)
        except (rumormill.LockLost, rumormill.Unavailable, rumormill.Uncertain) as error:
            print("no longer the leader:", error, flush=True)
