"""Names the keys with which clients wait for a lock or an election, as etcd's Go package `concurrency` does.

Three places must use the same keys: the client library (wait_queue.py), the node's services Lock and Election
(server/locks.py), and the permission check for these services (server/access/permissions.py). The functions are
not in wait_queue.py because it imports asyncio, which a node does not need.
"""


def key_of(name: bytes, lease: int) -> bytes:
    """Return the key of the client with this lease."""
    return b"%s/%x" % (name, lease)


def bounds(name: bytes) -> tuple[bytes, bytes]:
    """Return the start and the exclusive end of the range of all keys that begin with `name/`. In ASCII, `0` follows
    `/`."""
    return name + b"/", name + b"0"
