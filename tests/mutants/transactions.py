"""Mutants of the client's transactions, and of the thread on which a `Client` runs its tools."""

from __future__ import annotations

from tests.mutants.mutant import Mutant, Patch

_REQUESTS, _STORE = "state/etcd/requests.py", "client/store.py"
_LOST, _PORTAL, _UPDATES = "client/keys/lost_response.py", "client/portal.py", "client/keys/updates.py"
_STORES, _PORTALS = ("tests/client/keys/test_store.py",), ("tests/client/test_portal.py",)
_KEYS = ("tests/client/keys/test_keys.py",)


def _mutant(name: str, *patch: str, tests: tuple[str, ...] = _STORES) -> Mutant:
    return Mutant(name, (Patch(*patch),), tests)


TRANSACTIONS = [
    _mutant(
        "a session forgets which operations of a transaction were carried out",
        *(_REQUESTS, "execute_request", "Status.DONE if message.succeeded else Status.NOT_DONE", "Status.DONE"),
    ),
    _mutant(
        "a session forgets whether a transaction has changed a key",
        *(_REQUESTS, "execute_request", "CHANGED if store.revision != before else 0", "0"),
    ),
    _mutant(
        "a transaction whose answer was lost reads what it has written itself",
        *(_LOST, "read_again", "outcome.revision - outcome.has_changed", "outcome.revision"),
    ),
    _mutant(
        "a transaction is sent although some members do not support it",
        *(_STORE, "RemoteStore._finish", "if self.is_served:", "if True:"),
    ),
    _mutant(
        "an update overwrites what another client has written meanwhile",
        *(_UPDATES, "replacement", "compare=[condition.compare()]", "compare=[]"),
        tests=_KEYS,
    ),
    _mutant(
        "an update takes the key from its lease",
        *(_UPDATES, "replacement", "operation.request_put.ignore_lease = True", "pass"),
        tests=_KEYS,
    ),
    _mutant(
        "the call of an interrupted thread goes on",
        *(_PORTAL, "Portal.run", "tasks[0].cancel()", "pass"),
        tests=_PORTALS,
    ),
    _mutant(
        "an interrupted thread keeps a lock that it does not know of",
        *(_PORTAL, "Portal.run", "tasks[0].add_done_callback(take_back)", "pass"),
        tests=_PORTALS,
    ),
]
