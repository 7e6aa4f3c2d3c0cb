"""The calls for any number of keys, as steps. `publish_many` works in the same way.

A call encodes all its items first, so an invalid argument fails before anything is sent. It then sends them in *parts*
that fit the peer's limits, one after another. That keeps their order, and lets an error state how many items are done.
"""

from __future__ import annotations

import bisect
import itertools
from collections.abc import Iterable, Mapping
from typing import Any

from ._calls import MOST_WRITES, Ask, check_many, delete_of, put_of, ttl_field, write_batch
from ._errors import Error, Uncertain
from ._steps import Steps

# Most bytes of the items in one request. A body may have 1 MiB, and the rest is for the metadata or the topic.
_PART_BYTES = (1 << 20) - (8 << 10)


def part_at(items: list[bytes], start: int, most: int) -> list[bytes]:
    """The items from `start` on that fit into one request. An item that is too long for any part goes alone."""
    candidates = items[start : start + most]
    ends = list(itertools.accumulate(len(item) + len(b",") for item in candidates))
    return candidates[: max(bisect.bisect_right(ends, _PART_BYTES), 1)]


def note_progress(error: Error, done: int, progress: str) -> None:
    error.done = done
    error.may_have_taken_effect |= done > 0
    doubt = ", and further ones may be" if isinstance(error, Uncertain) else ""
    error.args = (f"{error}; {progress}{doubt}",)


def _write_all(ask: Ask, writes: list[bytes], copies: int | None, verb: str) -> Steps[list[Any]]:
    """Returns the answer to each part."""
    answers, done = [], 0
    try:
        while part := part_at(writes, done, MOST_WRITES):
            # The peer refuses a batch that deletes a key twice.
            answers.append((yield from write_batch(ask, list(dict.fromkeys(part)), copies)))
            done += len(part)
    except Error as error:
        note_progress(error, done, f"the first {done} of {len(writes)} keys are {verb}")
        raise
    return answers


def put_many(ask: Ask, values: Mapping[str, Any], ttl: float | None, copies: int | None) -> Steps[bool]:
    fields = ttl_field(ttl)
    writes = [put_of(key, value, fields) for key, value in values.items()]
    answers = yield from _write_all(ask, writes, copies, "written")
    return not any("siblings" in answer for answer in answers)


def delete_many(ask: Ask, keys: Iterable[str], copies: int | None) -> Steps[int]:
    check_many(keys, "keys")
    answers = yield from _write_all(ask, [delete_of(key) for key in keys], copies, "deleted")
    return sum(answer["results"].count("deleted") for answer in answers)


def delete_prefix(ask: Ask, prefix: str, is_all: bool, copies: int | None) -> Steps[int]:
    if not isinstance(prefix, str):
        raise TypeError(f"{prefix!r} is no prefix; give a string")
    if not prefix and not is_all:
        raise ValueError('an empty prefix selects every key; to delete them all, call delete_prefix("", all=True)')

    query = {"prefix": prefix, "copies": copies} if prefix else {"all": True, "copies": copies}
    try:
        return int((yield from ask("DELETE", "/kvs", query, {}))["deleted"])
    except Error as error:
        note_progress(error, error.done, f"{error.done} keys with the prefix {prefix!r} are deleted")
        raise
