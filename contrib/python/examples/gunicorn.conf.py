"""Registers the service of app.py. Workers come and go, so gunicorn's master process does that.

The start fails if no peer answers within 10 s.
"""

import contextlib
import os
import socket
from typing import Any

import rumormill


def when_ready(server: Any) -> None:
    client = rumormill.connect(os.environ["PEER"])
    server.registration = contextlib.ExitStack()
    server.registration.enter_context(client.register(f"web/{socket.gethostname()}", {"port": 8080}))


def on_exit(server: Any) -> None:
    server.registration.close()
