"""Names the keys with which clients wait for a lock or an election, as etcd's Go package `concurrency` does.

The client library (line.py), the node's services Lock and Election, and the check of their callers' rights have to
agree on these keys. The module imports nothing, so that a node need not import asyncio.
"""


def key_of(name: bytes, lease: int) -> bytes:
    """Return the key of the client with this lease."""
    return b"%s/%x" % (name, lease)


def bounds(name: bytes) -> tuple[bytes, bytes]:
    """Return the bounds of the range that contains the keys of all clients."""
    return name + b"/", name + b"0"
