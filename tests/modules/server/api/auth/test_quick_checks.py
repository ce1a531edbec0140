"""The quick checks of a batch allow nothing that the permissions of its operations forbid."""

import random

import pytest

from raftkv.common.protocol.key_ranges import prefix_range
from raftkv.common.protocol.operations import DONE, OPERATIONS, Code, Operation, encode_arguments, encode_operations
from raftkv.core.state.auth.auth import NO_AUTH
from raftkv.core.state.auth.rights import PermissionType, Rights
from raftkv.core.state.machine import StateMachine
from raftkv.server.services.auth.batches import authorize_batch
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.auth.permissions import permissions_of_operation
from tests.support.long_tests import LONG
from tests.support.workers import Workplace, operation

NAMES = b"app/q", b"app/r", b"other/q"
PREFIXES = b"app/", b"app/q", b"app/q/", b"app/q/", b"app/q/.jobs/", b"app/q/.taken/", b"app/r/", b"other/"
CODES = [code for code in OPERATIONS if code not in (Code.PUT, Code.REQUEST, Code.SET_QUOTA)]


def random_state(rng: random.Random) -> StateMachine:
    """A state with one quota. The lease 1 has a key of the application, and the lease 2 another's."""
    machine = Workplace(9)
    for lease, name in (1, b"app/q"), (2, b"other/q"):
        machine.run(operation(Code.LOCK, name=name, lease=lease, ttl=60))
    quota = operation(Code.SET_QUOTA, name=rng.choice(PREFIXES), max_bytes=1 << 20, evicts=rng.randrange(2))
    assert machine.run(quota) == [DONE]
    return machine


def random_operation(rng: random.Random) -> Operation:
    row = OPERATIONS[rng.choice(CODES)]
    choices = {"key": NAMES, "lease": (0, 1, 2, 3), "number": (0, 1), "seconds": (0, 1)}
    arguments = row.signature(*(rng.choice(choices.get(kind, [b"x"])) for kind in row.layout.kinds.values()))
    drawn = Operation(*encode_arguments(arguments))
    return drawn._replace(expected=b"") if row.layout.leases and rng.random() < 0.05 else drawn


@pytest.mark.parametrize("seed", range(500 if LONG else 30))
def test_batch_is_denied_where_its_operations_are(seed: int) -> None:
    rng = random.Random(seed)
    state = random_state(rng)
    for _ in range(10):
        grants = [(prefix_range(prefix), rng.choice([*PermissionType])) for prefix in rng.sample(PREFIXES, 3)]
        caller = Caller("ann", Rights(False, grants), NO_AUTH, state)
        for _ in range(40):
            batch = [random_operation(rng) for _ in range(rng.randint(1, 2))]
            reasons = {at: caller.denial(permissions_of_operation(each)) for at, each in enumerate(batch)}
            _, denied = authorize_batch(caller, encode_operations(batch, 0, 0))
            assert denied == {at: reason for at, reason in reasons.items() if reason}, f"{batch} with {grants}"
