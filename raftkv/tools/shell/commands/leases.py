"""The commands LEASE and PUT. A key can be attached to a lease, and is deleted when the lease ends."""

__lazy_modules__ = ["raftkv.client.store"]

from collections.abc import Iterator, Sequence
from typing import Final

from raftkv.client.client import Client
from raftkv.client.errors import Error, NotApplied
from raftkv.client.internal import run_on_store
from raftkv.client.runtime.clock import now
from raftkv.client.runtime.tasks import sleep
from raftkv.client.store import RemoteStore
from raftkv.tools.console.words import UsageError, to_text
from raftkv.tools.shell.commands.options import lease_id, number
from raftkv.tools.shell.commands.programs import Held, environment_of
from raftkv.tools.shell.responses import Value

_OTHER_NAMES: Final = {"KEEP-ALIVE": "KEEPALIVE", "TIMETOLIVE": "TTL"}
"""etcdctl's names of the actions."""
_RETRY_PAUSE_S: Final = 1.0
"""The pause after a renewal that has failed."""
_USAGE: Final = (
    "expected LEASE GRANT seconds [-- program ...], LEASE KEEPALIVE id, LEASE REVOKE id, LEASE TTL id or LEASE LIST"
)


def put(client: Client, key: bytes, value: bytes, ttl: int | None = None, lease: int | None = None) -> str:
    client.put(key, value, lease, ttl)
    return "OK"


def lease(
    client: Client, action: bytes = b"", *words: bytes, program: Sequence[bytes] = ()
) -> Value | Held | Iterator[Value]:
    name = to_text(action).upper()
    name = _OTHER_NAMES.get(name, name)
    try:
        match name, [*map(to_text, words)]:
            case "GRANT", [seconds] if program:
                return _hold(client, number(seconds), program)
            case "GRANT", [seconds]:
                return f"{run_on_store(client, RemoteStore.grant, number(seconds)).ID:x}"
            case "KEEPALIVE", [id] if not program:
                return _keep_alive(client, lease_id(id))
            case "REVOKE", [id] if not program:
                run_on_store(client, RemoteStore.revoke, lease_id(id))
                return "OK"
            case "TTL", [id] if not program:
                return run_on_store(client, RemoteStore.time_to_live, lease_id(id))
            case "LIST", [] if not program:
                return [b"%x" % id for id in run_on_store(client, RemoteStore.leases)]
    except Error:
        raise
    except ValueError as error:
        raise UsageError(str(error)) from None
    raise UsageError(_USAGE)


def _hold(client: Client, seconds: int, program: Sequence[bytes]) -> Held:
    lease = client.lease(seconds).grant()
    return Held(lease, lease.ttl, lease.revoke, program, environment_of(client) | {"RAFTKV_LEASE": f"{lease.id:x}"})


def _keep_alive(client: Client, id: int) -> Iterator[Value]:
    seconds = run_on_store(client, RemoteStore.keep_alive, id)
    if seconds:
        yield seconds
        run_on_store(client, _renew_until_it_ends, id, seconds)
    raise NotApplied("there is no such lease", "NOT_FOUND")


async def _renew_until_it_ends(store: RemoteStore, id: int, seconds: int) -> None:
    """Renew a lease with a TTL of `seconds` until the cluster has ended it. A renewal that fails is repeated for as
    long as the lease may last."""
    ends_at = now() + seconds
    pause = seconds / 3
    while seconds:
        await sleep(pause)
        try:
            seconds = await store.keep_alive(id)
            ends_at = now() + seconds
            pause = seconds / 3
        except Error:
            if now() >= ends_at:
                raise
            pause = _RETRY_PAUSE_S
