"""gevent that has patched the sockets but not the threads, as after `patch_all(thread=False)`.

The client's threads are then real ones, and its callers are greenlets. A greenlet that waits on a real lock would stop
all others. A real thread that uses a patched function gets a hub of gevent, whose two files are never closed.
"""

from __future__ import annotations

import importlib
import sys
import threading
from types import ModuleType
from typing import Any


def _gevent() -> Any:
    """The module, if it is used in that way."""
    if "gevent.monkey" not in sys.modules:
        return None
    is_patched = getattr(sys.modules["gevent.monkey"], "is_module_patched", None)
    return sys.modules["gevent"] if is_patched and is_patched("socket") and not is_patched("threading") else None


def is_main_thread() -> bool:
    return threading.get_ident() == threading.main_thread().ident


def _has_to_yield(gevent: Any) -> bool:
    caller = gevent.getcurrent()
    return (is_main_thread() or caller.parent is not None) and caller is not gevent.get_hub()


def thread_id() -> int:
    """Identifies the calling thread or greenlet."""
    gevent = _gevent()
    return id(gevent.getcurrent()) if gevent else threading.get_ident()


def original(module: ModuleType, name: str) -> Any:
    """A function of the standard library, as it was before any patch of gevent."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey.get_original(module.__name__, name) if monkey else getattr(module, name)


def for_caller(module: ModuleType, name: str) -> Any:
    """A function of the standard library: the patched one for a greenlet, and the original for a real thread."""
    is_real_thread = (gevent := _gevent()) and not _has_to_yield(gevent)
    return original(module, name) if is_real_thread else getattr(module, name)


class _GreenletLock:
    def __init__(self, gevent: Any) -> None:
        self._loop, self._released = gevent.get_hub().loop, importlib.import_module("gevent.event").Event()

    def acquire(self, timeout: float) -> None:
        self._released.wait(timeout)
        self._released.clear()

    def release(self) -> None:
        self._loop.run_callback_threadsafe(self._released.set)


def taken_lock() -> _GreenletLock | threading.Lock:
    """A lock on which the calling thread or greenlet can wait. Any thread may release it."""
    if (gevent := _gevent()) and _has_to_yield(gevent):
        return _GreenletLock(gevent)
    lock = threading.Lock()
    lock.acquire()
    return lock
