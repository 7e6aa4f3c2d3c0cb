"""The locks under which this process runs, as the command of `peer --attach ADDR lock NAME -- COMMAND`.

`lock` passes its grant in environment variables, and renews and releases it. So the client only names that grant in its
requests to the store, as `peer --attach` does, and the peer decides whether it is over.

Inside `client.lock(..)`, a request needs both locks, and a lock of the same name waits for the surrounding one. After
the release of a lock with --keep-children, the peer serves a request as a plain one, within the time limit of a fenced
one.
"""

from __future__ import annotations

import json
import os
from typing import Any

from ._errors import Refused

_FENCE = "RUMORMILL_CLAIM_FENCE"
_TOKEN = "RUMORMILL_CLAIM_TOKEN"
_OUTER = "RUMORMILL_CLAIM_OUTER"
_KEEPS_CHILDREN = "RUMORMILL_CLAIM_KEEPS_CHILDREN"
_LEAVE_FENCE = f"unset {_FENCE} if this process is no part of that lock's work"


def _is_entry(entry: Any) -> bool:
    """Whether it is `["name",T]` or `["name",T,true]`."""
    has_types = isinstance(entry, list) and list(map(type, entry)) in ([str, int], [str, int, bool])
    return has_types and 0 <= entry[1] < 1 << 64


def _parsed(text: str) -> Any:
    try:
        return json.loads(text)
    except ValueError:
        return None


class CommandLocks:
    """The variables of `lock` at the creation of a client. Garbled ones fail only its requests to the store."""

    def __init__(self) -> None:
        self._variables = {name: os.environ.get(name, "") for name in (_FENCE, _TOKEN, _OUTER, _KEEPS_CHILDREN)}

    def entries(self) -> list[list[Any]]:
        """The locks as entries of the parameter `outer`, the outermost first. Empty outside of `lock`."""
        if not self._variables[_FENCE]:
            return []

        nearest = [self._variables[_FENCE], _parsed(self._variables[_TOKEN])]
        if not _is_entry(nearest):
            raise self._garbled(_TOKEN)
        if self._variables[_KEEPS_CHILDREN] == "true":
            nearest.append(True)

        further_out = _parsed(self._variables[_OUTER] or "[]")
        if not isinstance(further_out, list) or not all(map(_is_entry, further_out)):
            raise self._garbled(_OUTER)
        return [*further_out, nearest]

    def advice(self) -> str:
        """The end of a refusal's text: the variables behind it, and the next step. Empty outside of `lock`."""
        name, outer = self._variables[_FENCE], self._variables[_OUTER]
        if not name:
            return ""
        further_out = f", and {_OUTER} is {outer}" if outer else ""
        return f"; {_FENCE} is {name!r}{further_out}; use the peer of that lock, or {_LEAVE_FENCE}"

    def _garbled(self, name: str) -> Refused:
        return Refused(f"{name} is {self._variables[name]!r}; pass it on as lock has set it, or {_LEAVE_FENCE}")
