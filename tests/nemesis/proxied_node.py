"""A node whose connections to other nodes go through the nemesis's proxies; otherwise the same as raft_node.py.

The addresses stay the same, since members compare them. Only the target of each connection changes.
"""

from __future__ import annotations

import json
import os
import socket
import sys

from raftkv.cli.node import main
from raftkv.rpc import stream
from tests.nemesis.proxy import PROXIES

_proxies: dict[str, str] = json.loads(os.environ[PROXIES])


def _through_proxy(place: tuple[str, int], seconds: float) -> socket.socket:
    target = "{}:{}".format(*place)
    host, _, port = _proxies.get(target, target).rpartition(":")
    return socket.create_connection((host, int(port)), seconds)


if __name__ == "__main__":
    stream.connect = _through_proxy
    stream.route = lambda address, seconds, call: _proxies.get(address, address)
    sys.exit(main())
