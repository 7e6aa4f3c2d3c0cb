"""A fixture for pytest that gives each test an empty network, with `seed` and `peer` from PATH.

The client waits for their start. Only a write with `copies=2` needs a second peer.
"""

import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import rumormill


@pytest.fixture
def client(tmp_path: Path) -> Iterator[rumormill.Client]:
    with socket.create_server(("127.0.0.1", 0)) as one, socket.create_server(("127.0.0.1", 0)) as two:
        seed, peer = (f"127.0.0.1:{free.getsockname()[1]}" for free in (one, two))
    (tmp_path / "config.txt").write_text(seed)
    commands = [["seed", seed, "config.txt"], ["peer", peer, "config.txt", "--http", peer]]
    nodes = [subprocess.Popen(command, cwd=tmp_path) for command in commands]
    yield rumormill.connect(peer, retry_for=30)
    for node in nodes:
        node.kill()
        node.wait()
