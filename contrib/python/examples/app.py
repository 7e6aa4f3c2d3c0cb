"""A web service with feature flags and a balance, for Flask under gunicorn. gunicorn.conf.py belongs to it.

Both files work with and without --preload, and with --worker-class gevent.
"""

import functools
import os
from typing import Any

import flask
import rumormill

app = flask.Flask(__name__)
client = rumormill.connect(os.environ["PEER"])


@functools.cache
def flags() -> rumormill.Watch:
    # Do not call this during the import: with --preload, that runs before the fork.
    return client.watch("flags/")


@app.get("/flags")
def show_flags() -> dict[str, Any]:
    return flags().values


@app.post("/deposits")
def deposit() -> dict[str, int]:
    # The lock of a killed worker lasts for its ttl, so the wait has to be longer.
    with client.lock("balance", ttl=5, wait=20) as held:
        try:
            balance = client.get("balance", 0) + 1
        except rumormill.WritesLost:
            # A confirmed deposit is at two peers, unless the network had only one.
            held.give_up_lost_writes()
            balance = client.get("balance", 0) + 1
        client.put("balance", balance)
    return {"balance": balance}


@app.errorhandler(rumormill.Error)
def fail(error: rumormill.Error) -> tuple[dict[str, str], int]:
    # The caller may repeat the request only after a 503.
    return {"error": str(error)}, 500 if error.may_have_taken_effect else 503
