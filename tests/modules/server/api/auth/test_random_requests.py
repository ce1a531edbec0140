"""Random users and requests: the checks allow what a simple model allows.

All bounds of ranges are letters. So the model needs only two sets for each letter: the key that is just this letter,
and all keys between this one and the next letter.
"""

import random
from collections.abc import Iterator
from typing import Any

import pytest

from raftkv.common.protocol.operations import Code, Operation, encode_operations
from raftkv.common.protocol.requests import RequestKind, put_operation, request_operation
from raftkv.core.state.auth.auth import Auth, AuthRole, User
from raftkv.core.state.etcd.leases import LeaseRecord, Leases
from raftkv.core.state.machine import StateMachine
from raftkv.server.services.auth.batches import authorize_batch, denied_keys
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.auth.permissions import permissions_of
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import lock_pb2 as locks
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.long_tests import LONG

LETTERS = "abcdefgh"
READ, WRITE, BOTH = 0, 1, 2
type Part = tuple[int, int]
"""(READ or WRITE, number of the set)"""


class Requests:
    """Creates random requests. `needs` has the parts that the latest one reads and writes."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.needs: set[Part] = set()
        self.leases = Leases(
            {number: LeaseRecord(60, {rng.choice(LETTERS).encode() for _ in "12"}) for number in (1, 2)}
        )

    def range(self, *kinds: int) -> dict[str, Any]:
        """A single key, a range, or all keys from one on."""
        place = self.rng.randrange(len(LETTERS) - 1)
        last = self.rng.choice([place, self.rng.randrange(place + 1, len(LETTERS)), None])
        end = b"\0" if last is None else b"" if last == place else LETTERS[last].encode()
        sets = [2 * place] if last == place else range(2 * place, 2 * len(LETTERS) if last is None else 2 * last)
        self.needs.update((kind, number) for kind in kinds for number in sets)
        return {"key": LETTERS[place].encode(), "range_end": end}

    def key(self, *kinds: int) -> bytes:
        place = self.rng.randrange(len(LETTERS))
        self.needs.update((kind, 2 * place) for kind in kinds)
        return LETTERS[place].encode()

    def lease(self) -> int:
        """A lease, whose keys the user must be able to write."""
        lease = self.rng.choice([0, 0, 1, 2])
        if lease:
            self.needs.update((WRITE, 2 * LETTERS.index(key.decode())) for key in self.leases[lease].keys)
        return lease

    def put(self) -> rpc.PutRequest:
        reads = self.rng.random() < 0.3
        return rpc.PutRequest(key=self.key(WRITE, *[READ] * reads), prev_kv=reads, lease=self.lease())

    def deletion(self) -> rpc.DeleteRangeRequest:
        reads = self.rng.random() < 0.3
        return rpc.DeleteRangeRequest(prev_kv=reads, **self.range(WRITE, *[READ] * reads))

    def transaction(self, depth: int = 2) -> rpc.TxnRequest:
        return rpc.TxnRequest(
            compare=[rpc.Compare(**self.range(READ)) for _ in range(self.rng.randrange(2))],
            success=[self.part(depth) for _ in range(self.rng.randrange(3))],
            failure=[self.part(depth) for _ in range(self.rng.randrange(2))],
        )

    def part(self, depth: int) -> rpc.RequestOp:
        match self.rng.randrange(4 if depth else 3):
            case 0:
                return rpc.RequestOp(request_put=self.put())
            case 1:
                return rpc.RequestOp(request_range=rpc.RangeRequest(**self.range(READ)))
            case 2:
                return rpc.RequestOp(request_delete_range=self.deletion())
            case _:
                return rpc.RequestOp(request_txn=self.transaction(depth - 1))

    def operation(self) -> Operation:
        match self.rng.randrange(5):
            case 0:
                return Operation(self.rng.choice([Code.SET, Code.DELETE]), self.key(WRITE))
            case 1:
                return Operation(self.rng.choice([Code.SET_IF_ABSENT, Code.COMPARE_AND_SET]), self.key(READ, WRITE))
            case 2:
                return put_operation(self.put())
            case 3:
                return request_operation(RequestKind.TXN, self.transaction())
            case _:
                return Operation(Code.OPEN_SESSION)

    def request(self) -> Any:
        self.needs = set()
        match self.rng.randrange(9):
            case 0:
                return self.put()
            case 1:
                return rpc.RangeRequest(**self.range(READ))
            case 2:
                return self.deletion()
            case 3:
                return self.transaction()
            case 4:
                return rpc.WatchCreateRequest(**self.range(READ))
            case 5:
                return rpc.LeaseRevokeRequest(ID=self.lease())
            case 6:
                return locks.UnlockRequest(key=self.key(WRITE))
            case 7:
                return wire.ServeClientRequest(get=self.key(READ))
            case _:
                operations = [self.operation() for _ in range(self.rng.randrange(1, 4))]
                return wire.ServeClientRequest(batch=encode_operations(operations, 0, 0))


def random_roles(rng: random.Random) -> tuple[dict[str, AuthRole], dict[str, set[Part]]]:
    """Roles, and what each allows."""
    roles, allowed = {}, {}
    for name in "xyz":
        permissions = {}
        allowed[name] = set[Part]()
        for _ in range(rng.randrange(4)):
            kind, grants = rng.choice([READ, WRITE, BOTH]), Requests(rng)
            given = grants.range(*([READ, WRITE] if kind == BOTH else [kind]))
            if (given["key"], given["range_end"]) not in permissions:
                permissions[given["key"], given["range_end"]] = kind
                allowed[name] |= grants.needs
        roles[name] = AuthRole(permissions)
    return roles, allowed


def callers(rng: random.Random, leases: Leases) -> Iterator[tuple[Caller, set[Part]]]:
    """Users with some of the roles, and what they may do."""
    roles, allowed = random_roles(rng)
    users = {str(number): frozenset(rng.sample("xyz", number)) for number in range(4)}
    auth = Auth(enabled=True, users={name: User(b"", own) for name, own in users.items()}, roles=roles)
    state = StateMachine()
    state.leases, state.auth = leases, auth
    for name, own in users.items():
        rights = auth.rights(name)
        assert rights is not None
        yield Caller(name, rights, auth, state), set().union(*map(allowed.get, own))


@pytest.mark.parametrize("seed", range(2000 if LONG else 30))
def test_users_may_do_what_their_roles_allow(seed: int) -> None:
    rng = random.Random(seed)
    requests = Requests(rng)
    for caller, allowed in callers(rng, requests.leases):
        for _ in range(30):
            request = requests.request()
            if not isinstance(request, wire.ServeClientRequest):
                may = not caller.denial(permissions_of(request))
            elif request.batch:
                may = not authorize_batch(caller, request.batch)[1]
            else:
                may = not denied_keys(caller, [request.get])
            assert may == (requests.needs <= allowed), f"{request} by a user with {allowed}"
