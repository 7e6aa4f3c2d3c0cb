"""The exceptions, and which answer of a peer raises which."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Any

from ._answer import Answer

log = logging.getLogger("rumormill")

WITHOUT_SESSION = "use rumormill.connect(), which has no session"


class Error(Exception):
    """A request failed. `status`, `code` and `body` come from the response, if there was one.

    `may_have_taken_effect` applies to the whole call, even if it made several requests. Once the error has propagated
    out of a `lock` block, it applies to the whole block.
    """

    may_have_taken_effect = False
    # Seconds for which the request has waited behind others that the peer served. They do not count as an outage.
    _queued = 0.0

    def __init__(self, text: str, status: int | None = None, body: Mapping[str, Any] | None = None) -> None:
        super().__init__(text)
        self.status = status
        self.body = body or {}
        #: The peer's stable error code, such as "store_full". A proxy or a 0.2.0 peer sends none.
        self.code: str | None = self.body.get("code")
        #: How many keys or messages a bulk call completed. If it was given a list, these are the first ones.
        self.done: int = self.body.get("deleted", 0)
        if self.done:
            self.may_have_taken_effect = True


class Unavailable(Error):
    """The peer could not be reached, or could not serve the request in time. Nothing has changed."""


class WritesLost(Unavailable):
    """No member has a write made by a previous lock holder. Waiting helps only if its peer returns with its data."""


class Uncertain(Error):
    """A write or message was sent but not acknowledged. It may have taken effect, so it was not retried."""

    may_have_taken_effect = True


class Refused(Error):
    """The peer rejected the request. Nothing has changed, and a retry would get the same response."""


class Conflict(Refused):
    """The key has only values that this client has not read, or too many siblings. Read it first."""


class ConditionFailed(Refused):
    """A key did not match the write's `expect` condition. `body["key"]` is that key."""


class LockTaken(Refused):
    """Another program held the lock until the wait timed out. `body["holder"]` is that program's peer."""


class LockLost(Refused):
    """The lock is no longer held, so another program may have it. Writes made before the loss remain."""


class WrongProcess(Refused):
    """A forked child used its parent's lock or stream. The child must create its own."""


def error_of(answer: Answer, is_write: bool, has_session: bool) -> Error:
    """The exception for an answer that is no success. No other place maps answers to exceptions."""
    status = answer.status
    body = answer.json() if answer.headers.get("content-type") == "application/json" else {}
    text = ": ".join(str(body[part]) for part in ("error", "reason") if part in body) or f"the answer is {status}"
    code = body.get("code")
    if code in ("unknown_path", "needs_peer"):
        text = "this address is that of a seed or of another program; use the --http of a peer"
    elif code == "unknown_parameter":
        text += "; upgrade the peer to the release of this client"
    elif code is None and status in (404, 405) and "causal-metadata" not in body:
        text += "; the answer has no error code, so this may be a seed, another program or a peer of an earlier release"
    if "key" in body:
        text += f" (the key {body['key']!r})"

    kind: type[Error] = Refused
    if body.get("lost_writes"):
        kind = WritesLost
        # The reason names the lock, and ends with the command `peer --attach ADDR give-up NAME`.
        text = f"{body.get('reason', text)} (or call held.give_up_lost_writes())"
    elif status == 503 and answer.headers.get("retry-after") and not body.get("deleted"):
        kind = Unavailable
        if has_session and code == "replica_behind":
            text += f"; to do without those writes, set client.metadata = None, or {WITHOUT_SESSION}"
    elif status >= 500 and status not in (501, 507):
        kind = Uncertain if is_write else Unavailable
    elif status == 412:
        # The client sends each condition in a batch, whose refusal names the key.
        kind = ConditionFailed if "key" in body else LockLost
    elif code == "lock_held" or "holder" in body:
        kind = LockTaken
    elif status == 409 and "causal-metadata" in body:
        kind = Conflict
        text += f"; get the key first, or {WITHOUT_SESSION}"
    return kind(text, status, body)
