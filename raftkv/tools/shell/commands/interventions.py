"""The commands CANCEL --force and RELEASE, with which an operator takes a job or a lock from its holder.

Each is one conditional transaction, which is marked as an operator's intervention so that the leader logs it.
"""

__lazy_modules__ = [
    "raftkv.client.coordination.queues.forced_cancellation",
    "raftkv.client.keys.transactions",
    "raftkv.client.store",
    "raftkv.common.protocol.requests",
    "raftkv.wire.etcd.rpc_pb2",
]

from typing import Final

from raftkv.client.client import Client
from raftkv.client.coordination.queues.forced_cancellation import set_aside
from raftkv.client.errors import NOT_DONE
from raftkv.client.internal import run_on_store
from raftkv.client.keys.transactions import Delete
from raftkv.client.store import RemoteStore
from raftkv.common.protocol.lock_keys import key_of
from raftkv.common.protocol.queue_keys import FAILED, TAKEN
from raftkv.common.protocol.requests import RELEASED_BY_OPERATOR
from raftkv.tools.console.words import UsageError, printable
from raftkv.tools.shell.responses import notify
from raftkv.wire.etcd.rpc_pb2 import Compare, TxnRequest

_MAY_RUN_ON: Final = (
    "the former holder may still be running beside the next one: only guarded writes and fencing tokens stop its writes"
)


def release(client: Client, name: bytes, id: bytes | None = None, lease: int = 0, token: int = 0) -> bool:
    """End one hold of a lock, or of the job `id`. Returns False if the hold with this lease and token has ended."""
    if not (lease and token):
        raise UsageError("RELEASE needs the --lease and the --token of the hold, which LOCKS and QUEUES name show")
    key = key_of(name, lease) if id is None else name + TAKEN + id
    is_same_hold = [
        Compare(key=key, target=Compare.LEASE, lease=lease),
        Compare(key=key, target=Compare.CREATE, create_revision=token),
    ]
    request = TxnRequest(compare=is_same_hold, success=[Delete(key).operation()])
    is_done = run_on_store(client, RemoteStore.intervene, request, RELEASED_BY_OPERATOR)
    notify(_MAY_RUN_ON if is_done else f"there is no such hold, or it has ended; {NOT_DONE}")
    return is_done


def cancel_by_force(client: Client, name: bytes, id: bytes) -> bool:
    """Run CANCEL --force: move a job to the failed jobs, whether or not a worker holds it."""
    client.queue(name)  # checks the name
    if (failed_id := run_on_store(client, set_aside, name, id)) is not None:
        if failed_id != id:
            notify(f"among the failed jobs, it has the id {printable(failed_id)}")
        return True
    if client.exists(name + FAILED + id):
        notify("this job is already among the failed jobs")
    else:
        notify(f"the queue '{printable(name)}' has no waiting or running job '{printable(id)}'; see QUEUES and FAILED")
    return False
