"""A client for a rumormill peer: the store, locks, registrations, members and messages.

See docs/python.md for the manual. Times are in seconds. A value can be anything that `json` can serialise, except None.
`rumormill.aio` provides the same API for asyncio.
"""

from ._client import Client, connect
from ._data import Change, Entry, Gap, Member, Message
from ._errors import (
    ConditionFailed,
    Conflict,
    Error,
    LockLost,
    LockTaken,
    Refused,
    Unavailable,
    Uncertain,
    WritesLost,
    WrongProcess,
)
from ._held import Held
from ._store import Store
from ._subscription import Subscription
from ._watch import Watch

__all__ = [
    "Change",
    "Client",
    "ConditionFailed",
    "Conflict",
    "Entry",
    "Error",
    "Gap",
    "Held",
    "LockLost",
    "LockTaken",
    "Member",
    "Message",
    "Refused",
    "Store",
    "Subscription",
    "Unavailable",
    "Uncertain",
    "Watch",
    "WritesLost",
    "WrongProcess",
    "connect",
]

# Tracebacks show an exception by the name under which programs import it.
for _kind in map(globals().get, __all__):
    if isinstance(_kind, type) and issubclass(_kind, Error):
        _kind.__module__ = __name__
