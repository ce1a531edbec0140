"""What holds for every row of the table of operations, and for any sequence of those that change several keys."""

import random
from collections import Counter

import pytest

from raftkv.common.protocol import errors
from raftkv.common.protocol.operations import (
    GUARDED,
    OPERATIONS,
    Code,
    Operation,
    Result,
    Returns,
    Status,
    encode_operations,
)
from raftkv.common.protocol.requests import RequestKind, put_operation, request_operation
from raftkv.common.protocol.versions import STATE_VERSION
from raftkv.core.raft.types import Entry, EntryKind
from raftkv.core.state.entries import UNCHECKED, proposal_of
from raftkv.core.state.operations import EFFECTS, RECALLS
from raftkv.core.state.term_settings import encode_settings
from raftkv.server.services.auth.permissions import WriteKeys, permissions_of_operation
from raftkv.tools.datadir.dump import describe
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.modules.core.state.guards.samples import prepared, samples_of
from tests.modules.core.state.guards.variants import Trial
from tests.support.long_tests import slow_test
from tests.support.machines import digest_of, record_of
from tests.support.request_machine import SETTINGS
from tests.support.workers import NAME, Workplace, operation

WITH_NUMBERS = [*map(Code, GUARDED)]
IN_SESSIONS = [Code(code) for code, row in OPERATIONS.items() if row.layout.kinds]


def each(codes):
    return pytest.mark.parametrize("code", codes, ids=lambda code: code.name)


def test_each_row_has_an_effect_and_each_value_can_be_found_again():
    assert {*EFFECTS} == {*OPERATIONS}, "see EFFECTS in state/operations.py"
    assert {*RECALLS} == {code for code, row in OPERATIONS.items() if row.returns is Returns.VALUE}, "see RECALLS"


@each(IN_SESSIONS)
@pytest.mark.parametrize("has_new_leader", [False, True])
def test_retry_gets_the_first_result_and_changes_nothing(code, has_new_leader):
    machine, sample = prepared(code)
    session = machine.run(Operation(Code.OPEN_SESSION))[0].value
    proposal = proposal_of(encode_operations([sample._replace(sequence=1)], session, 1), UNCHECKED)
    [first] = machine.enter(proposal.kind, proposal.payload)
    revision, returns = machine.revision, OPERATIONS[code].returns
    if has_new_leader:
        machine = machine.restored()
        machine.apply(Entry(machine.applied_index + 1, 2, EntryKind.NO_OP, encode_settings(SETTINGS), 0))
    [second] = machine.apply(Entry(machine.applied_index + 1, 2, proposal.kind, proposal.payload, 0))
    assert (first.status, second, machine.revision) == (Status.DONE, first, revision)
    if returns is not Returns.RESPONSE:  # the client reads such a response again from the history
        assert second.response == first.response, "a row with a value needs Returns.VALUE"
        assert bool(first.response) == (returns is Returns.VALUE)


@each(WITH_NUMBERS)
def test_operation_is_one_revision_and_the_dump_shows_its_numbers(code):
    machine, sample = prepared(code)
    revision = machine.revision
    machine.run(sample)
    assert machine.revision == revision + 1
    [line] = describe(Entry(1, 1, EntryKind.BATCH, encode_operations([sample], 0, 0), 0))
    assert line.startswith(OPERATIONS[code].name)
    assert all(f" --{name}=" in line for name in OPERATIONS[code].layout.numbers)


def raise_alarm(machine, kind):
    alarm = rpc.AlarmRequest(action=rpc.AlarmRequest.ACTIVATE, memberID=1, alarm=kind)
    machine.run(request_operation(RequestKind.ALARM, alarm))


@each(WITH_NUMBERS)
@pytest.mark.parametrize("has_alarm", [False, True])
def test_full_store_takes_only_what_workers_need(code, has_alarm):
    machine, sample = prepared(code)
    machine.max_state_bytes = machine.state_bytes
    if has_alarm:
        raise_alarm(machine, rpc.NOSPACE)
    [result] = machine.run(sample)
    error = Result(Status.FAILED, errors.NO_SPACE.number)
    if OPERATIONS[code].has_reserve:
        assert result.status is Status.DONE
    elif has_alarm:
        assert result == error
    elif OPERATIONS[code].version <= 10:  # each of these samples needs space, and its refusal is released
        assert result == Result(Status.NO_SPACE)
    elif result.status is not Status.DONE or Trial(samples_of(code)[0]).growth > 0:
        assert result in (Result(Status.NO_SPACE), error), "call `store.fits` or `store.require_space`"


@each(WITH_NUMBERS)
def test_corrupt_store_takes_nothing(code):
    machine, sample = prepared(code)
    raise_alarm(machine, rpc.CORRUPT)
    assert machine.run(sample) == [Result(Status.FAILED, errors.CORRUPT.number)]


# ---- random sequences ------------------------------------------------------------------------------------------------

_KEYS = [NAME + part + id for part in (b"/.jobs/", b"/.taken/", b"/.failed/") for id in (b"a", b"b")]
_KEYS += [NAME + part + b"/%x" % lease for part in (b"", b"/queue", b"/holders") for lease in (1, 2)]
_KEYS += [NAME + b"/tick", NAME + b"/.taken/.priority/a"]


def draw_operation(draw, machine):
    """Mostly one that could succeed. Sometimes it is garbage, or another program writes to the keys of the queue."""
    lease, key, kind = (
        draw.choice([1, 2, 3, *machine.leases, *[*machine.leases.deadlines][:1]]),
        draw.choice(_KEYS),
        draw.random(),
    )
    if kind < 0.15:
        return draw.choice(
            [
                Operation(Code.SET, key, draw.choice([b"x", b"1"])),
                Operation(Code.DELETE, key),
                put_operation(rpc.PutRequest(key=key, lease=lease)),
                request_operation(RequestKind.LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=lease)),
                request_operation(RequestKind.DELETE_RANGE, rpc.DeleteRangeRequest(key=key, range_end=key[:-1] + b"c")),
            ]
        )
    code = draw.choice(WITH_NUMBERS)
    if kind < 0.2:
        return Operation(code, draw.choice([b"", NAME]), draw.randbytes(2), draw.randbytes(draw.randrange(48)))
    held = [record_of(machine, key) for key in sorted(machine.leases[lease].keys)] if lease in machine.leases else []
    numbers = {name: draw.choice([0, 0, 1, 2]) for name in OPERATIONS[code].layout.numbers}
    numbers.pop("evicts", 0)  # an eviction needs the rights of its quota, not of an operation: see test_quotas.py
    if "lease" in numbers:
        numbers["lease"] = lease
    if "revision" in numbers and held:
        numbers["revision"] = draw.choice(held).create_revision + 1
    name = NAME if "name" in OPERATIONS[code].layout.kinds else key
    value, tail = draw.choice([b"1", b" 2", b"read 1", b"write 1"]), draw.choice([b"a", b"b", b"c", b""])
    if OPERATIONS[code].layout.names("other"):
        value = draw.choice([key, draw.choice(_KEYS), b"other %d" % draw.randrange(20)])
    if code is Code.PUT_ORDERED_JOB and kind < 0.8:
        numbers["id_bytes"], tail = len(tail), tail + draw.choice([b"x", b"y"])
    if code is Code.INCREMENT_EXISTING and kind < 0.8:
        value, tail = b"1", b""
    if code is Code.SET_QUEUE_LIMITS and kind > 0.3:
        tail = draw.choice([b"", b"limits 2 0.0", b"limits 0 100.0"])
    if code in (Code.TAKE_JOB_BY_PREFIX, Code.RETURN_JOB_BY_PREFIX) and kind > 0.3:
        name = NAME
    if code is Code.FINISH_JOB and kind > 0.3:
        value = draw.choice([b"none", b"value 1"])
    if kind > 0.8 and "revision" in numbers:
        holders = [(id, key) for id in sorted(machine.leases) for key in sorted(machine.leases[id].keys)]
        if holders := [(id, key) for id, key in holders if (b"/.taken/" in key) == ("JOB" in code.name)]:
            numbers["lease"], key = draw.choice(holders)
            numbers["revision"], tail = record_of(machine, key).create_revision + 1, key[-1:]
    return operation(code, value, tail, name, **numbers)


def indexes_of(machine):
    indexes = {name: machine.jobs.queues[name] for name in machine.jobs.queues.names()}
    queues = {name: (each.jobs, each.failed, each.delayed, each.held) for name, each in indexes.items()}
    tickets = [[*machine.tickets.of(NAME + part)] for part in (b"", b"/queue", b"/holders")]
    tickets.append(machine.tickets.count)
    next_jobs = machine.jobs.oldest(NAME), machine.jobs.most_urgent(NAME)
    return queues, next_jobs, machine.jobs.taken_keys, machine.jobs.taken_bytes, tickets


@slow_test
@pytest.mark.parametrize("seed", range(8))
def test_members_agree_whenever_they_have_built_their_indexes_and_no_operation_exceeds_its_rights(seed):
    draw, done = random.Random(seed), Counter()
    machine, other = Workplace(STATE_VERSION), Workplace(STATE_VERSION)
    for step in range(20_000):
        # A new row changes all draws, so a fixed number of them could miss an operation that rarely succeeds.
        if step >= 2000 and all(done[code] for code in WITH_NUMBERS):
            break
        drawn, before, leases = draw_operation(draw, machine), dict(machine.copy_records().items()), {*machine.leases}
        [result], [same] = machine.run(drawn), other.run(drawn)
        after = dict(machine.copy_records().items())
        changed = {key for key in before.keys() | after.keys() if before.get(key) != after.get(key)}
        assert (same, same.response) == (result, result.response), f"seed {seed}"
        if drawn.code in WITH_NUMBERS:
            ranges = [each for each in permissions_of_operation(drawn) if isinstance(each, WriteKeys)]
            assert all(any(key == r.key or r.key <= key < r.end for r in ranges) for key in changed), f"seed {seed}"
            assert changed or {*machine.leases} == leases, f"seed {seed}: an operation without effect left a lease"
            assert not changed or result.status is Status.DONE or result.revision, f"seed {seed}"
            done[drawn.code] += result.status is Status.DONE
        if draw.random() < 0.05:
            other = other.restored()
            assert (digest_of(other), indexes_of(other)) == (digest_of(machine), indexes_of(machine)), f"seed {seed}"
    never_done = [code for code in WITH_NUMBERS if not done[code]]
    assert not never_done, f"seed {seed}: let `draw_operation` draw arguments with which these succeed"
