"""What every effect has to keep. Each guard takes a code, and fails with the case and with what to do."""

from unittest.mock import patch

from raftkv.common.protocol.operations import (
    DONE,
    OPERATIONS,
    Code,
    SizeLimits,
    Status,
    encode_operations,
    find_refused,
)
from raftkv.common.protocol.queue_keys import FAILED, TAKEN
from raftkv.common.protocol.requests import put_operation
from raftkv.core.state.operations import EFFECTS
from raftkv.core.state.quotas.admission import RESERVE_BYTES
from raftkv.core.state.record import lease_of, mod_revision_of, size_of, value_of
from raftkv.server.services.auth.permissions import ReadKeys, WriteKeys, permissions_of_operation
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.modules.core.state.guards.branches import Branches
from tests.modules.core.state.guards.samples import apply, samples_of
from tests.modules.core.state.guards.variants import Trial, lifetime_of, records_of, variants_of, vary, with_same_key
from tests.support.releases import FROZEN_MACHINES
from tests.support.workers import NAME

LIMITS = SizeLimits(max_key_bytes=1024, max_value_bytes=1 << 20)

OWN_LIFETIMES = {Code.EXPIRE, Code.TAKE_JOB, Code.TAKE_ANY_JOB, Code.TAKE_JOB_BY_PREFIX, Code.RETURN_JOB}
"""These change a value's time to live on purpose. A job that is taken or set aside no longer expires."""
TESTED_ELSEWHERE = {
    Code.SET_QUOTA: "bool(op.by_user))` is never false",
    Code.PAUSE_QUEUE: "FOR_PINGS)` is never false",
    Code.SET_QUEUE_LIMITS: "FOR_PINGS)` is never false",
}
"""Branches that are too costly for a sample. They need thousands of keys, which test_quotas.py, test_order.py and
test_limits.py have."""

# Released behaviour, on which programs may rely. No new row belongs into these lists.
LONG_KEYS = {
    Code.SET_IF_ABSENT_WITH_TTL: {"key"},
    Code.INCREMENT_WITH_TTL: {"key"},
    Code.LOCK: {"name"},
    Code.LOCK_SHARED: {"name"},
    Code.MARK: {"suffix"},
    Code.PUT_JOB: {"id"},
    Code.PUT_JOB_WITH_OPTIONS: {"id"},
}
"""These replace transactions, which limit only the size of the whole request (docs/operating/settings.md)."""
PASSED_QUOTAS = {Code.PUT_JOB_WITH_OPTIONS: NAME + TAKEN, Code.RETURN_JOB: NAME + FAILED}
"""A quota on only this part of a queue does not limit it (docs/operating/sizing.md, Quotas)."""


def needs(operation, right, key):
    ranges = [each for each in permissions_of_operation(operation) if isinstance(each, right)]
    return any(key == each.key or each.key <= key < each.end for each in ranges)


def sample_has_its_expected_result(code):
    for sample in samples_of(code):
        trial = Trial(sample)
        found = trial.result.status, trial.result.value, {key: trial.written.get(key) for key in trial.changed}
        expected = sample.status, sample.returns, sample.changes
        assert found == expected, f"{sample}: it gives {found}, but the sample expects {expected}"


def only_an_upsert_ignores_whether_a_key_exists(code):
    """An effect that lacks this condition has no branch for which another guard could ask for a sample."""
    for sample in samples_of(code):
        stated = Trial(sample)
        upserts = [
            f"{variant}: {key} is {'overwritten' if key in trial.before else 'created'}"
            for variant, trial in ((each, Trial(each)) for each in vary(sample))
            for key in sorted(stated.written.keys() & trial.written.keys())
            if (key in trial.before) != (key in stated.before)
        ]
        if sample.upserts:
            assert upserts, f"{sample}: it depends on whether its keys exist, but the sample has `upserts=True`"
        else:
            assert not upserts, f"{upserts[0]}; refuse that, or give the sample `upserts=True`"


def changes_are_one_revision_within_the_rights(code):
    for variant in variants_of(code):
        trial = Trial(variant)
        machine, revision = trial.machine, trial.old_revision + bool(trial.changes)
        assert len(trial.changes) == len(dict(trial.changes)), f"{variant}: a key changes twice; write each key once"
        assert {machine.revision, *(mod_revision_of(record) for _, record in trial.changes)} == {revision}, (
            f"{variant}: raise `store.revision` by one if keys change, and write all of them at that revision"
        )
        _check_refusal(variant, trial)
        for key in trial.changed:
            assert needs(variant.operation, WriteKeys, key), f"{variant}: {key} changes; list it in `ranges`"
        assert machine.state_bytes == _usage(trial.after, b""), (
            f"{variant}: the store's size is wrong; pass `store.delete` the key's current record"
        )


def _check_refusal(variant, trial):
    result = trial.result
    may_change = result.status is Status.DONE or (result.status is Status.NOT_DONE and result.revision)
    assert may_change or not trial.changed, (
        f"{variant}: {trial.changed} change in spite of {result.status.name}; check everything before the first write"
    )


def key_survives_if_it_is_named_twice(code):
    for sample in samples_of(code) if OPERATIONS[code].layout.names("other") else ():
        if Trial(sample).written:
            trial = Trial(variant := with_same_key(sample))
            is_lost = sample.operation.key in trial.before.keys() - trial.after.keys()
            assert not is_lost, f"{variant}: its value is lost; compare the two keys first"


def value_keeps_its_lifetime(code):
    """A value that is made from stored ones ends with one of them."""
    for variant in variants_of(code):
        trial = Trial(variant)
        for key in trial.written:
            machine, id = trial.machine, lease_of(trial.after[key])
            assert not id or id in machine.leases or machine.leases.deadlines.key_of(id) == key, (
                f"{variant}: {key} has the deadline of another key; give it its own by `store.put_with_ttl`"
            )
        gives_ttl = any(getattr(variant.arguments, name) for name in variant.row.layout.names("seconds"))
        for key, sources in () if code in OWN_LIFETIMES else _sources(variant, trial).items():
            new, old = lifetime_of(trial.machine, trial.after[key]), [trial.old_lifetimes[each] for each in sources]
            assert new in old or (gives_ttl and new != "no end"), (
                f"{variant}: {key} has {new}, but its value had {' or '.join(old)}; keep the lease, or the time left "
                "rounded up. If the change is meant, add the code to OWN_LIFETIMES"
            )


def _sources(variant, trial):
    """For the written keys, those whose values affect theirs."""
    found = {}
    for source in sorted({*variant.named_keys, *trial.changed} & trial.before.keys()) if trial.written else ():
        for key, value in Trial(variant, (source, b"9" + value_of(trial.before[source]) + b"9")).written.items():
            if value != trial.written.get(key, value):
                found.setdefault(key, []).append(source)
    return found


def store_keeps_its_limit(code):
    for variant in variants_of(code):
        if (growth := Trial(variant).growth) > 0:
            trial = Trial(variant, free_bytes=growth - 1)
            _check_refusal(variant, trial)
            assert variant.row.has_reserve or trial.growth < growth, (
                f"{variant}: the store passes its limit; ask `store.fits` for the whole value, plus "
                "`store.lease_bytes` or `store.ttl_bytes`, or `store.require_space` once for all keys"
            )


def no_value_leaves_a_key_that_the_caller_may_not_read(code):
    for sample in samples_of(code):
        for key in {*sample.named_keys, *sample.machine().all_keys()}:
            if not needs(sample.operation, ReadKeys, key):
                others = [{**Trial(sample, (key, value)).after, key: None} for value in (b"7", b"80", b"text")]
                assert others[0] == others[1] == others[2], (
                    f"{sample}: the value of {key} affects other keys; use Needs.READ_WRITE, and list it in `ranges`"
                )


def no_key_is_longer_than_the_limit(code):
    found = set()
    for sample in samples_of(code):
        for name in sample.row.layout.names("key", "other", "value", "tail", "expected"):
            variant = sample.with_argument(name, b"1" * (LIMITS.max_key_bytes + 1))
            is_refused = find_refused(encode_operations([variant.operation], 0, 0), LIMITS)[1]
            if not is_refused and max(map(len, Trial(variant).after)) > LIMITS.max_key_bytes:
                found.add(name)
    assert found == LONG_KEYS.get(code, set()), (
        f"{found} can create too long a key; make it a Key or an OtherKey, and leave `limits_key` on"
    )


def overdue_key_counts_as_missing(code):
    def outcome(sample, key, is_deleted):
        machine = sample.machine()
        machine.do(Code.SET_WITH_TTL, name=b"the entry's own sweep takes this one", ttl=1)
        machine.do(Code.SET_WITH_TTL, b"7", name=key, ttl=2)
        if is_deleted:
            machine.do(Code.DELETE, name=key)
        machine.time_ms += 2000
        [result] = apply(machine, sample.operation)
        records = records_of(machine).items()
        return result.status, {key: value_of(record) for key, record in records if not machine.is_overdue(record)}

    for sample in samples_of(code):
        derived = [] if sample.row.has_reserve else Trial(sample).changed  # the keys of workers have leases
        for key in {*sample.named_keys, *derived}:
            assert outcome(sample, key, is_deleted=False) == outcome(sample, key, is_deleted=True), (
                f"{sample}: {key} is found although it is overdue; call `store.reap` for it first"
            )


def no_quota_is_passed_beyond_its_reserve(code):
    for variant in [*variants_of(code), *_large_variants(code)]:
        trial = Trial(variant)
        reserve = RESERVE_BYTES[-1] + _usage(trial.before, NAME + TAKEN) if variant.row.has_reserve else 0
        for prefix in _distinct_prefixes(trial.written, {*trial.before, *trial.after}):
            limit = _usage(trial.after, prefix) - reserve - 1
            keys = [key for key in trial.written if key.startswith(prefix)]
            keys = [key[:40] for key in keys if not key.startswith(PASSED_QUOTAS.get(code, ()))]
            for evicts in (0, 1) if keys and limit > 0 and limit >= _usage(trial.before, prefix) else ():
                machine = variant.machine()
                assert machine.do(Code.SET_QUOTA, name=prefix, max_bytes=limit, evicts=evicts) == DONE
                apply(machine, variant.operation)
                assert _usage(records_of(machine), prefix) <= limit + reserve, (
                    f"{variant}: {keys} pass the quota of {prefix}; pass each written key to `store.require_space`, "
                    "with its whole value plus `store.lease_bytes` or `store.ttl_bytes`"
                )


def _large_variants(code):
    """With an argument or a stored value that exceeds the row's reserve."""
    large = b"1" * (10_000 + RESERVE_BYTES[-1] * OPERATIONS[code].has_reserve)
    for sample in samples_of(code):
        for key in sample.machine().all_keys() if Trial(sample).written else ():
            put = rpc.PutRequest(key=key, value=large, ignore_lease=True)
            yield sample.after(f"{key} is large", put_operation(put))
        for name in sample.row.layout.names("value", "expected", "tail"):
            yield sample.with_argument(name, large)


def _distinct_prefixes(written, keys):
    """A prefix for each set of keys with which a written one can share a quota."""
    prefixes = {key[:length] for key in written for length in range(1, 40)}
    return {frozenset(key for key in keys if key.startswith(prefix)): prefix for prefix in sorted(prefixes)}.values()


def _usage(records, prefix):
    return sum(size_of(key, record) for key, record in records.items() if key.startswith(prefix))


def each_branch_has_a_sample(code):
    """The other guards know nothing of a branch that no variant takes."""
    released = [EFFECTS[each] for each, row in OPERATIONS.items() if row.version <= max(FROZEN_MACHINES)]
    branches = Branches(EFFECTS[code], released)
    branches.untaken = {each for each in branches.untaken if not each.endswith(TESTED_ELSEWHERE.get(code, ()))}
    for variant in variants_of(code):
        for is_full in False, True:
            machine = variant.machine()
            machine.max_state_bytes = machine.state_bytes if is_full else 0
            with patch.dict(EFFECTS, {code: branches.effect}):
                apply(machine, variant.operation)
        if not branches.untaken:
            return
    raise AssertionError(
        f"{'; '.join(sorted(branches.untaken))}; add a sample in tests/modules/core/state/guards/samples.py"
    )


GUARDS = (
    sample_has_its_expected_result,
    only_an_upsert_ignores_whether_a_key_exists,
    changes_are_one_revision_within_the_rights,
    key_survives_if_it_is_named_twice,
    value_keeps_its_lifetime,
    store_keeps_its_limit,
    no_value_leaves_a_key_that_the_caller_may_not_read,
    no_key_is_longer_than_the_limit,
    overdue_key_counts_as_missing,
    no_quota_is_passed_beyond_its_reserve,
    each_branch_has_a_sample,
)
