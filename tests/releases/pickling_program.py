"""Pickles objects of the library that it runs with. Arguments: a node's address, and the file to write.

The file has a list: for each object, its pickle and its description.
"""

import dataclasses
import pickle
import sys
from pathlib import Path

import raftkv
from generated import raft_pb2
from raftkv.client.failures import FailureKind, received_error
from raftkv.contrib.celery.calls import Refused, StoreFull


def describe(value):
    """What a program sees of the object."""
    names = [name for name in dir(value) if not name.startswith("_") and name != "DESCRIPTOR"]
    public = {name: getattr(value, name) for name in names}
    return {"type": type(value).__name__} | {name: repr(each) for name, each in public.items() if is_data(each)}


def is_data(value):
    return isinstance(value, int | float | str | bytes | list | tuple | None)


def samples(address):
    for kind in (getattr(raftkv, name) for name in raftkv.__all__):
        if dataclasses.is_dataclass(kind) or hasattr(kind, "_fields"):
            yield kind(*range(len(kind.__match_args__)))
        elif isinstance(kind, type) and issubclass(kind, raftkv.Error):
            yield kind(7 if kind is raftkv.Compacted else "message")
    for failure in FailureKind:
        yield received_error(raftkv.NotApplied, "FAILED_PRECONDITION", failure.value[0], "nothing was done")
    yield from (Refused("message"), StoreFull("message"))
    yield from (raft_pb2.LogEntry(term=7), raft_pb2.QueuesResponse.Queue(waiting=7))
    with raftkv.Client(address, timeout=60) as client:
        client.set("users/anna", "31")
        yield client.transaction(then=[raftkv.Get("users/anna"), raftkv.Get("users/ben"), raftkv.Get(prefix="jobs/")])
        yield from (client.range(prefix="users/"), client.queue("mails").putting("report"))
        for each in client, raftkv.AsyncClient(address, timeout=60):
            yield from (each, each.users, each.view("users/"))


if __name__ == "__main__":
    Path(sys.argv[2]).write_bytes(pickle.dumps([(pickle.dumps(each), describe(each)) for each in samples(sys.argv[1])]))
