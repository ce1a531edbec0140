"""The kinds of work that `scripts/bench.py` measures, and their keys and values."""

from dataclasses import dataclass
from typing import Final

GO: Final = "go"
"""etcd's Go client, with a connection to each member and the callers spread over them."""
STREAM: Final = "stream"
"""raftkv's `Client`."""


@dataclass(frozen=True, slots=True)
class Work:
    name: str
    """For `--only`."""
    title: str
    kind: str
    """What the load generator does."""
    in_flight: int
    value_bytes: int
    api: str = GO


COMPARED: Final = (
    Work("get", "linearizable get of 2 KB, 64 callers", "get", 64, 2048),
    Work("list", "list a page of 500 values of 2 KB out of 5,000, 3 callers", "list", 3, 2048),
    Work("single-put", "one put at a time, to each member in turn", "set", 1, 100),
    Work("put", "put of 100 B, 64 callers", "set", 64, 100),
    Work("update", "update of 2 KB as Kubernetes makes it, 64 callers", "update", 64, 2048),
    Work("watched-update", "the same with a watcher at each member", "watched_update", 64, 2048),
    Work("lease", "grant a lease, put with it, revoke it, 64 callers", "lease", 64, 100),
    Work("lock", "lock and unlock one mutex, 9 callers", "lock", 9, 0),
    Work("fan-out", "events that reach 300 watchers of one prefix, 4 writers", "fan_out", 4, 100),
    Work("large-put", "put of 64 KB, 8 callers", "set", 8, 65536),
)
"""The rows whose median and worst ratio the summary gives."""

NATIVE: Final = (
    Work("client-single-set", "`Client`: one write of 100 B at a time", "set", 1, 100, STREAM),
    Work("client-set", "`Client`: write of 100 B, 1,000 in flight", "set", 1000, 100, STREAM),
    Work("client-get", "`Client`: linearizable read of 100 B, 100 in flight", "get", 100, 100, STREAM),
)

FURTHER: Final = (
    Work("mix", "gets and puts of 100 B in turn, 64 callers", "mix", 64, 100),
    Work("transaction", "put of 100 B in transactions of 64, 16 callers", "set_txn64", 16, 100),
)
"""Not in a quick run."""

ALL: Final = COMPARED + FURTHER + NATIVE


def key(prefix: str, i: int) -> bytes:
    return b"%s%010d" % (prefix.encode(), i)


def value(prefix: str, size: int) -> bytes:
    return (prefix.encode() * (size // len(prefix) + 1))[:size]


def prefix_of(caller: int) -> str:
    """The prefix of the keys that a caller writes in the work `set`, here and in etcd_load.go."""
    return f"w{caller:04d}/"
