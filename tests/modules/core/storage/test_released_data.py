"""Data of released versions: this version must open them whole.

`samples/<commit>` has what three nodes of that version left when they were stopped: their directories and a backup
(data.tar.xz), their settings (config.ini), and the keys that a client read before (expected.json). A checkout may have
more of them in ../shared/released. make_sample.py makes one of the present formats: `padded` is the first
with padded segments, a commit mark, and votes that are bound to directories. `snapshot-4` is the first with the
times of leases (version 6 of the log, format 4 of snapshots) and the members' names. `machine-8` is the first with the
operations of times to live, locks and queues, and the times of revisions. `machine-9` is the first with deadlines and
quotas (version 7 of the log, format 5 of snapshots). `machine-10` is the first with the settings of the wall clocks
(format 6 of snapshots). `machine-11` is the first with ordering keys and pauses. `machine-12` is the first with guarded
writes, started jobs, limits of queues and kept results.
`identities` has the file `identity` of node 1 of `log-5` with each optional field.
`recovery` has that node in the middle of `raftkv recover --replaces-original`, with ancestors in identity and snapshot.
`compressed` has a file of `BACKUP --compress`, of a node with the keys `colour` and `user/0` to `user/99`.

The other samples are single directories of versions before the first release:

    v1          a founding member, without snapshots and changes of the membership
    v2          a founding member with a snapshot, which has seen a member join; its identity has no `joined`
    v2-joined   the member that joined, and started with a snapshot
"""

import json
import shutil
import tarfile
from base64 import b64decode
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest

from raftkv.common.protocol.job_results import decode_result
from raftkv.common.protocol.operations import Batch, Code, Operation, Result, Status, encode_batch
from raftkv.common.protocol.queue_keys import FAILED, RESULT, TAKEN
from raftkv.common.protocol.started_marks import decode_mark
from raftkv.core.raft.configuration import decode_configuration
from raftkv.core.raft.types import NOT_CAUGHT_UP, Config, Configuration, Entry, EntryKind, HardState, LogPosition
from raftkv.core.replica.replica import Replica
from raftkv.core.replica.saving import load_snapshot
from raftkv.core.replica.snapshots import SnapshotPolicy
from raftkv.core.state.entries import decode_writes
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.snapshot_format import decode
from raftkv.core.storage import Storage
from raftkv.core.storage.data_directory import read_identity
from raftkv.core.storage.disk import OS_DISK
from raftkv.core.storage.replacement import complete_replacement
from raftkv.core.storage.snapshot_file import SnapshotFile
from raftkv.server.config import load_config
from raftkv.server.peers.bootstrap.start import is_former_list
from raftkv.server.peers.membership import hash_token
from raftkv.server.services.admission.states import ServingState, State
from raftkv.server.services.observation.job_list import describe_failed_job, first_jobs
from raftkv.tools.datadir.restore import read_backup, read_survivor
from tests.support.long_tests import slow_variants
from tests.support.machines import digest_of
from tests.support.snapshots import NoSaver

SAMPLES = Path(__file__).parent / "samples"
SHARED = Path(__file__).parents[5] / "shared/released"
RELEASES = [sample for folder in (SAMPLES, SHARED) for sample in sorted(folder.glob("*/data.tar.xz"))]


def unpack(archive, target):
    with tarfile.open(archive) as files:
        for file in files:
            if file.isfile():
                path = target / file.name
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_bytes(files.extractfile(file).read())


def machine_of(storage, last=None):
    """The state after the entry `last`; by default, after the last one that is known to be committed."""
    machine = StateMachine()
    load_snapshot(storage, machine)
    if last is None:
        last = storage.commit_index
    if machine.applied_index < last:
        for entry in storage.entries(machine.applied_index + 1, last, 1 << 30):
            machine.apply(entry)
    return machine


def state_of(storage):
    founders, surroundings = frozenset(storage.identity.members), (Random(1), 0.0, print, print, SnapshotPolicy())
    member, machine = storage.identity.member_id, machine_of(storage)
    replica = Replica(Configuration(founders), member, Config(), storage, machine, *surroundings, NoSaver())
    return ServingState(replica.status, 1.0, 1.0).state


def keys_of(machine):
    return {key: machine.get(key) for key in machine.all_keys()}


def test_compressed_backup_can_be_opened():
    machine = StateMachine()
    machine.restore(read_backup(str(SAMPLES / "compressed/backup.raftkv.zst"), lambda *_: None).state)
    assert keys_of(machine) == {b"colour": b"blue"} | {b"user/%d" % n: b'{"id": %d}' % n for n in range(100)}


@pytest.mark.parametrize("data", RELEASES, ids=lambda data: f"{data.parts[-3]}-{data.parent.name}")
def test_data_of_each_released_version_can_be_opened(data, tmp_path):
    unpack(data, tmp_path)
    expected = json.loads((data.parent / "expected.json").read_text())
    keys = {b64decode(key): b64decode(value) for key, value in expected["state"].items()}
    members = dict(enumerate(expected["addresses"], 1))
    segment_bytes = load_config(data.parent / "config.ini").segment_bytes

    def opened(member):
        return Storage(tmp_path / f"n{member}", member_id=member, members=members, segment_bytes=segment_bytes)

    storages = [opened(member) for member in members]
    with closing(SnapshotFile.open(OS_DISK, str(tmp_path / "backup.raftkv"))) as file:
        backup, state = decode(file)
    restored = StateMachine()
    restored.restore(state)
    incarnations = {storage.identity.member_id: storage.identity.incarnation for storage in storages}
    same_as_backup = 0
    for storage in storages:
        assert storage.notes == []
        assert storage.identity.cluster_id == state.cluster_id
        assert storage.hard_state.term >= storage.term(storage.last_index()) >= 1
        for configuration in (storage.snapshot.configuration, backup.configuration):
            found = decode_configuration(configuration)
            named = incarnations if found.incarnations else {}  # earlier versions name none for founding members
            assert found == Configuration(frozenset(members), addresses=members, incarnations=named)
        assert keys_of(machine_of(storage, storage.last_index())) == keys
        if storage.snapshot.last <= backup.last:
            assert digest_of(machine_of(storage, backup.last.index)) == digest_of(restored)
            same_as_backup += 1
    assert same_as_backup
    common = max(storage.snapshot.last.index for storage in storages)
    digests = {digest_of(machine_of(storage, common)) for storage in storages}
    assert len(digests) == 1, "the same keys and sessions"

    # The member goes on, and writes the present formats.
    storage = storages[0]
    term, last = storage.hard_state.term + 1, storage.last_index()
    storage.persist(HardState(term), [Entry(last + 1, term, EntryKind.TEXT, b"SET new 1")], last + 1)
    storage.close()
    assert keys_of(machine_of(opened(1))) == {**keys, b"new": b"1"}


@slow_variants
@pytest.mark.parametrize("data", RELEASES, ids=lambda data: f"{data.parts[-3]}-{data.parent.name}")
def test_members_of_each_released_version_show_their_data_without_a_leader(data, tmp_path):
    unpack(data, tmp_path)
    members = dict(enumerate(json.loads((data.parent / "expected.json").read_text())["addresses"], 1))
    for member in members:
        with closing(Storage(tmp_path / f"n{member}", member_id=member, members=members)) as storage:
            assert state_of(storage) is State.LEADERLESS


@pytest.mark.parametrize(
    ("name", "fields", "state"),
    [
        ("caught-up", {"caught_up_at": 7, "token": hash_token("etcd-cluster")}, State.LEADERLESS),
        ("catching-up", {"caught_up_at": NOT_CAUGHT_UP, "later_members": frozenset({4, 5})}, State.CATCHING_UP),
        ("rivals", {"rivals": (b"another cluster!",)}, State.LEADERLESS),
        ("removed", {"removed_by": 1000}, State.REMOVED),
        (
            "restored",
            {"is_restored": True, "former_peers": ("127.0.0.1:50054",), "founders_with_data": frozenset({2})},
            State.LEADERLESS,
        ),
    ],
)
def test_optional_fields_of_the_identity_keep_their_meaning(name, fields, state, tmp_path):
    unpack(SAMPLES / "log-5/data.tar.xz", tmp_path)
    earlier = read_identity(tmp_path / "n1")
    shutil.copy(SAMPLES / "identities" / name, tmp_path / "n1/identity")
    with closing(Storage(tmp_path / "n1", member_id=1, members=earlier.members)) as storage:
        assert storage.identity == replace(earlier, **fields)
        assert state_of(storage) is state


def test_sample_of_an_interrupted_recovery_is_completed_and_has_its_lineage(tmp_path):
    unpack(SAMPLES / "recovery/interrupted.tar.xz", tmp_path)
    complete_replacement(tmp_path / "n1")
    new, old = (read_survivor(str(tmp_path / name)) for name in ("n1", "n1/replaced-1"))
    assert dict(new.state.records.items()) == dict(old.state.records.items()) != {}
    assert new.state.ancestors == new.identity.ancestors == (old.identity.cluster_id,)
    assert new.identity.replaces_original
    assert is_former_list(new.identity, old.identity.members)


def test_sample_of_format_4_has_the_times_of_leases_and_the_names_of_members(tmp_path):
    unpack(SAMPLES / "snapshot-4/data.tar.xz", tmp_path)
    with closing(SnapshotFile.open(OS_DISK, str(tmp_path / "backup.raftkv"))) as file:
        assert file.read(8, 4) == b"\4\0\0\0"
        _, state = decode(file)
    assert [profile.name for _, profile in sorted(state.profiles.items())] == ["member-1", "member-2", "member-3"]
    assert all(lease.renewed_ms for lease in state.leases.values())
    assert [lease.keys for lease in state.leases.values() if lease.ends_with_keys] == [{b"expiring"}]


def test_sample_of_state_machine_8_has_its_operations_and_the_times_of_revisions(tmp_path):
    unpack(SAMPLES / "machine-8/data.tar.xz", tmp_path)
    with closing(SnapshotFile.open(OS_DISK, str(tmp_path / "backup.raftkv"))) as file:
        assert decode(file)[1].revision_times
    with closing(Storage(tmp_path / "n1", member_id=1, members=read_identity(tmp_path / "n1").members)) as storage:
        entries = storage.entries(storage.first_index(), storage.last_index(), 1 << 30)
        machine = machine_of(storage, storage.last_index())
    batches = [decode_writes(entry)[-2] for entry in entries if entry.kind in (EntryKind.BATCH, EntryKind.CHECKED)]
    assert set(b"".join(batches)) >= set(range(Code.SET_WITH_TTL, Code.RETURN_JOB + 1))
    for queue in (b"before/queue", b"after/queue"):
        assert (machine.jobs.free(queue), machine.jobs.oldest(queue)[0]) == (1, b"returned")


def test_sample_of_state_machine_9_has_deadlines_a_quota_and_a_group(tmp_path):
    unpack(SAMPLES / "machine-9/data.tar.xz", tmp_path)
    assert (tmp_path / "backup.raftkv").read_bytes()[8] == 5
    with closing(Storage(tmp_path / "n1", member_id=1, members=read_identity(tmp_path / "n1").members)) as storage:
        entries = storage.entries(storage.first_index(), storage.last_index(), 1 << 30)
        machine = machine_of(storage, storage.last_index())
    assert EntryKind.GROUP in {entry.kind for entry in entries}
    assert (len(machine.quotas.all), machine.clock.origin_ms > 10**12) == (1, True)
    assert 10**11 - 60_000 < machine.left_ms(machine.find(b"before/ttl"), machine.time_ms) <= 10**11


def test_sample_of_state_machine_10_has_the_setting_of_the_wall_clocks(tmp_path):
    unpack(SAMPLES / "machine-10/data.tar.xz", tmp_path)
    with closing(SnapshotFile.open(OS_DISK, str(tmp_path / "backup.raftkv"))) as file:
        assert file.read(8, 4) == b"\6\0\0\0"
        _, state = decode(file)
    [setting] = state.clock.settings
    assert (state.cluster_version, abs(setting.origin_ms - state.clock.origin_ms) < 1000) == (10, True)


def test_sample_of_state_machine_11_has_orders_and_pauses(tmp_path):
    unpack(SAMPLES / "machine-11/data.tar.xz", tmp_path)
    restored = StateMachine()
    with closing(SnapshotFile.open(OS_DISK, str(tmp_path / "backup.raftkv"))) as file:
        restored.restore(decode(file)[1])
    with closing(Storage(tmp_path / "n1", member_id=1, members=read_identity(tmp_path / "n1").members)) as storage:
        entries = storage.entries(storage.first_index(), storage.last_index(), 1 << 30)
        replayed = machine_of(storage, storage.last_index())
    batches = [decode_writes(entry)[-2] for entry in entries if entry.kind in (EntryKind.BATCH, EntryKind.CHECKED)]
    assert set(b"".join(batches)) >= {Code.PUT_ORDERED_JOB, Code.PAUSE_QUEUE}
    for machine, name in (restored, b"before/ordered"), (replayed, b"after/ordered"):
        jobs = [(job.id, job.is_blocked) for job in first_jobs(machine, name, 10, 0)]
        assert (name in machine.jobs.paused, jobs) == (True, [(b"z", False), (b"y", True), (b"x", True)])
        assert describe_failed_job(machine, name, b"failed").ordering_key == b"anna"


def test_sample_of_state_machine_12_has_guards_limits_results_and_started_jobs(tmp_path):
    unpack(SAMPLES / "machine-12/data.tar.xz", tmp_path)
    restored = StateMachine()
    with closing(SnapshotFile.open(OS_DISK, str(tmp_path / "backup.raftkv"))) as file:
        restored.restore(decode(file)[1])
    with closing(Storage(tmp_path / "n1", member_id=1, members=read_identity(tmp_path / "n1").members)) as storage:
        entries = storage.entries(storage.first_index(), storage.last_index(), 1 << 30)
        replayed = machine_of(storage, storage.last_index())
    writes = [decode_writes(entry) for entry in entries if entry.kind in (EntryKind.BATCH, EntryKind.CHECKED)]
    assert any(guards for _, guards, *_ in writes)
    codes = {code for each in writes for code in each[-2]}
    assert codes >= {Code.START_JOB, Code.SET_QUEUE_LIMITS, Code.TAKE_JOB_BY_PREFIX, Code.FINISH_JOB}
    for machine, name in (restored, b"before"), (replayed, b"after"):
        tenant, started = name + b"/hooks/anna", name + b"/started"
        assert machine.jobs.limits.of(tenant) == (2, 0.001)
        assert (machine.jobs.free(tenant), machine.jobs.takeable(tenant, machine.time_ms)) == (1, 0)
        assert decode_result(machine.get(tenant + RESULT + b"kept")) == (1, b"value 200")
        assert machine.get(started + FAILED + b"abandoned") == b'"task"'
        assert decode_mark(machine.get(started + TAKEN + b"held"))


# ---- before the first release ----------------------------------------------------------------------------------------

MEMBERS = {1: "127.0.0.1:50051", 2: "127.0.0.1:50052", 3: "127.0.0.1:50053"}
FOUNDERS = Configuration(frozenset(MEMBERS), addresses=MEMBERS)
WITH_FOUR = Configuration(frozenset({1, 2, 3, 4}), addresses={**MEMBERS, 4: "127.0.0.1:50054"}, joined={4: 9})
DIGEST = "34f1a1f1bc62adbeb6634b0f740c9dd2"
"""Of the state after entry 12, in both samples of version 2."""


@pytest.fixture
def sample(tmp_path, request):
    """A copy of the sample that the test names."""
    return Path(shutil.copytree(SAMPLES / request.param, tmp_path / "node"))


@pytest.mark.parametrize("sample", ["v1"], indirect=True)
def test_version_1_is_read_and_continued_in_the_present_version(sample):
    storage = Storage(sample, member_id=2, members=MEMBERS)
    assert storage.notes == []
    assert (storage.identity.incarnation, storage.identity.cluster_id) == (b"sample directory", b"cluster of a day")
    assert storage.hard_state == HardState(3, voted_for=3, longest_promise_ms=400)
    assert (storage.first_index(), storage.last_index(), storage.commit_index) == (1, 11, 10)
    assert [storage.term(index) for index in range(12)] == [0, 1, 1, 1, 1, 3, 3, 3, 3, 3, 3, 3]
    machine = machine_of(storage)
    assert digest_of(machine).hex() == "54e976c094dc298643de4643d9945a9d"
    assert (len(machine), machine.get(b"greeting")) == (11, b"bonjour")
    # A client retries an operation that the old version has applied.
    retry = Batch([Operation(Code.DELETE, b"key-0", sequence=10)], session=2 << 16, lowest_pending=5)
    more = Entry(11, 4, EntryKind.BATCH, encode_batch(retry), 11_000)
    storage.persist(HardState(4), [more], 11)
    assert machine.apply(more) == [Result(Status.DONE)]
    storage.close()
    assert not (sample / "metadata").read_bytes().startswith(b"raftkv metadata 1\n")
    assert digest_of(machine_of(Storage(sample, member_id=2, members=MEMBERS))) == digest_of(machine)


@pytest.mark.parametrize("sample", ["v2"], indirect=True)
def test_version_2_is_read_with_its_snapshot_and_configurations(sample):
    storage = Storage(sample, member_id=2, members=MEMBERS)
    assert storage.notes == []
    assert (storage.identity.incarnation, storage.identity.cluster_id) == (b"sample directory", b"cluster of a day")
    assert storage.identity.joined == 0
    peers = {1: (0, b"directory of one"), 3: (0, b"directory, three"), 4: (9, b"directory offour")}
    assert storage.identity.peers == peers
    assert storage.hard_state == HardState(3, voted_for=3, longest_promise_ms=400)
    assert storage.snapshot.last == LogPosition(3, 7)
    assert decode_configuration(storage.snapshot.configuration) == FOUNDERS
    assert (storage.first_index(), storage.last_index(), storage.commit_index) == (5, 13, 12)
    learning, voting = (decode_configuration(entry.payload) for entry in storage.configurations())
    assert (learning.learners, voting) == ({4}, WITH_FOUR)
    machine = machine_of(storage)
    assert (digest_of(machine).hex(), len(machine), machine.get(b"greeting")) == (DIGEST, 11, b"bonjour")


@pytest.mark.parametrize("sample", ["v2-joined"], indirect=True)
def test_member_that_joined_in_version_2_is_read(sample):
    storage = Storage(sample, member_id=4, members=None)
    assert storage.notes == []
    identity = storage.identity
    assert (identity.member_id, dict(identity.members), identity.joined) == (4, {}, 9)
    assert (identity.address, identity.cluster_id) == ("127.0.0.1:50054", b"cluster of a day")
    assert storage.hard_state == HardState(3, longest_promise_ms=400)
    assert storage.snapshot.last == LogPosition(3, 11)
    assert decode_configuration(storage.snapshot.configuration) == WITH_FOUR
    assert (storage.first_index(), storage.last_index(), storage.commit_index) == (12, 13, 12)
    assert digest_of(machine_of(storage)).hex() == DIGEST
