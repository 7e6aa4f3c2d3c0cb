"""The process to which a lock, a registration or a stream belongs."""

from __future__ import annotations

import os
from typing import NoReturn

from ._errors import WrongProcess


class Owner:
    """The process that has made something. A forked child has a copy of it, which must not act for the parent.

    The child lacks the parent's threads, except under gevent. So a background thread checks `is_here` too.
    """

    def __init__(self, what: str) -> None:
        #: The thing in words, such as "the lock 'job'".
        self.what = what
        self._process = os.getpid()

    def __reduce__(self) -> NoReturn:
        raise TypeError(f"{self.what} belongs to this process; pass the client instead, and make a new one there")

    @property
    def is_here(self) -> bool:
        return self._process == os.getpid()

    def check(self) -> None:
        if not self.is_here:
            raise WrongProcess(
                f"{self.what} belongs to the process {self._process}, and this is its child {os.getpid()}; "
                "make a new one after the fork, under gunicorn at a worker's first request"
            )
