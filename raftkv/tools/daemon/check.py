"""Implements `raftkv-node --check`: the checks that a starting node makes when it opens its directory and its ports.
It also warns if the stored keys would fill the limit that this machine allows.

It takes no lock, writes nothing, and asks no other member, so it can run beside the node.
"""

import os
import zlib
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from raftkv.common.protocol.endpoints import parse_endpoints
from raftkv.common.protocol.operations import Code, Fields, Malformed, Operation
from raftkv.common.protocol.requests import decode_request
from raftkv.common.protocol.shortages import NEARLY_FULL, former_limit_fix, shortage_fix
from raftkv.common.system.units import show_bytes
from raftkv.core.raft.types import EntryKind
from raftkv.core.replica.saving import KEY_SAVING
from raftkv.core.state.entries import decode_writes, parts_of
from raftkv.core.state.record import KEY_OVERHEAD_BYTES
from raftkv.core.state.snapshot_format import key_sizes
from raftkv.core.storage.data_directory import IDENTITY, RECOVERY, DataDirectory, check_owner, read_identity
from raftkv.core.storage.disk import OS_DISK, disk_errors
from raftkv.core.storage.diverged import refuse_diverged
from raftkv.core.storage.interface import Damaged, Identity, StorageError
from raftkv.core.storage.superseded import refuse_superseded
from raftkv.server.config import ConfigError
from raftkv.server.config.budget import Budget, disk_budget, memory_budget, memory_for_files
from raftkv.server.config.fields import is_derived
from raftkv.server.node.ports import plan_ports
from raftkv.server.node.sizing.memory import measure_memory
from raftkv.server.node.startup import Start
from raftkv.server.node.tls import check_own_certificate
from raftkv.wire.etcd.rpc_pb2 import DeleteRangeRequest, PutRequest, TxnRequest

_SAMPLES: Final = 10_000
"""About so many keys of a full store are sampled, for an error of 1%."""
_MOST_COUNTED_PER_LOGGED_BYTE: Final = 10
"""The shortest write takes over 20 bytes in the log, and its key counts less than 200."""
_MOST_DELETED_RANGES: Final = 1000
"""Each deletion of a range takes a pass over the sample. Further ones are ignored, which makes the estimate higher."""
_WRITES: Final = EntryKind.TEXT, EntryKind.BATCH, EntryKind.CHECKED, EntryKind.INCREMENTS
_PUTS: Final = frozenset(
    (
        *(Code.SET, Code.SET_IF_ABSENT, Code.COMPARE_AND_SET, Code.PUT),
        *(Code.SET_WITH_TTL, Code.PUT_WITH_TTL, Code.SET_IF_ABSENT_WITH_TTL),
    )
)


def identity_at_start(directory: Path) -> Identity | None:
    """Return the identity that a starting node would have, after it has completed any interrupted recovery."""
    return read_identity(directory / RECOVERY) or read_identity(directory)


def check_start(start: Start) -> None:
    """Check the directory, the ports and the certificate as a starting node would.

    Raises ConfigError or StorageError.
    """
    _check_directory(start)
    is_known = start.known is not None and start.known.member_id == start.id
    address = start.known.own_address if start.known and is_known else (start.founders or {}).get(start.id, "")
    if address or start.config.listen:
        plan_ports(start.config, address)
    if address and len(start.founders or ()) != 1:
        _check_certificate(start, address)


def _check_directory(start: Start) -> None:
    path = os.path.abspath(start.directory)
    directory = DataDirectory(path)
    nearest = next(each for each in (Path(path), *Path(path).parents) if os.path.lexists(each))
    if not os.path.isdir(nearest) or not os.access(nearest, os.W_OK | os.X_OK):
        raise StorageError(f"{nearest}: is no directory in which this user may write", "correct that, or name another")
    if not os.path.isdir(path) or os.path.isdir(directory.path_of(RECOVERY)):
        return
    refuse_diverged(path)
    refuse_superseded(path)
    with disk_errors(path):
        if IDENTITY not in (names := directory.names()):
            directory.refuse_foreign_files(names)
        else:
            with suppress(Damaged):  # a leader repairs a damaged identity
                directory.read_identity()
    if start.founders is not None or not directory.is_empty():
        check_owner(path, start.known, start.id)


def _check_certificate(start: Start, address: str) -> None:
    try:
        check_own_certificate(start.tls, address)
    except ConfigError:
        # A joining node that has moved learns its new address from the leader. `--check` asks no leader, so it also
        # accepts a certificate for the advertised client address.
        advertised = parse_endpoints(start.config.client_advertise)
        if start.founders is not None or not advertised:
            raise
        check_own_certificate(start.tls, advertised[0].address)


def size_warnings(start: Start) -> list[str]:
    """Return a warning if the stored keys nearly fill the default limit that this machine allows. After an upgrade,
    that limit may be lower than before."""
    default = start.config.max_state_bytes
    directory = DataDirectory(os.path.abspath(start.directory))
    # A directory may be new or damaged, and a running node may delete a file meanwhile. None of this prevents a start.
    with suppress(OSError, StorageError):
        used = sum(OS_DISK.allocated(directory.path_of(name)) for name in directory.names())
        free, _ = OS_DISK.space(directory.path)
        memory = measure_memory()
        is_in_memory = OS_DISK.file_system(directory.path).is_in_memory
        of_memory = memory_budget(memory, min(memory_for_files(memory), free + used) if is_in_memory else 0)

        def budget_for(keys: int) -> Budget:
            return Budget(of_memory, disk_budget(free + used, KEY_SAVING * keys)) if free else Budget(of_memory)

        least = budget_for(0).state_limit()
        if not is_derived(default) or least >= min(default, _MOST_COUNTED_PER_LOGGED_BYTE * used / NEARLY_FULL):
            return []
        sample = _sample_keys(directory, least // _SAMPLES)
        budget = budget_for(sample.keys)
        if NEARLY_FULL * (limit := budget.state_limit()) < sample.size and limit < default:
            return [
                f"has about {show_bytes(sample.size)} of keys and values, but this machine holds only "
                f"{show_bytes(limit)}, and a store of such machines refuses to grow beyond that: delete keys, or "
                f"{shortage_fix({start.id: budget.scarcer}, 'MAX_STATE_BYTES', is_derived=True)}; "
                f"{former_limit_fix(default)}"
            ]
    return []


def _sample_keys(directory: DataDirectory, threshold: int) -> _KeySample:
    """Read the snapshot and the log. Raises StorageError."""
    sample = _KeySample(threshold)
    metadata = directory.read_metadata()
    first = 1
    if metadata.snapshot is not None:
        first += metadata.snapshot.last.index
        with closing(directory.open_snapshot(metadata.snapshot)) as file:
            for key, size in key_sizes(file):
                sample.put(key, size)
    # If a running node is just writing the log's end, the entries before that count.
    with closing(directory.open_log(directory.read_identity())) as log, suppress(StorageError):
        with suppress(StorageError):
            log.recover(metadata.segments, metadata.first_segment, metadata.previous, metadata.padded_segment)
        for entry in log.read(first, log.index.last_index) if first <= log.index.last_index else ():
            with suppress(Malformed, UnicodeDecodeError):
                for part in parts_of(entry):
                    for operation in decode_writes(part)[-1] if part.kind in _WRITES else ():
                        sample.apply(operation)
    return sample


class _KeySample:
    """Estimates the size of a store, since the memory may not suffice to load it beside the running node.

    A key below the threshold is sampled with a probability that is proportional to its size, and then counts for the
    threshold. Conditions are taken to hold, and keys not to expire.
    """

    def __init__(self, threshold: int) -> None:
        self._threshold = threshold
        self._sizes: dict[bytes, int] = {}
        self._deleted_ranges = 0
        self._put_jobs = 0
        self._put_job_bytes = 0
        self._acknowledged_jobs = 0

    @property
    def size(self) -> int:
        waiting_jobs = max(self._put_jobs - self._acknowledged_jobs, 0)
        of_jobs = waiting_jobs and self._put_job_bytes * waiting_jobs // self._put_jobs
        return sum(max(size, self._threshold) for size in self._sizes.values()) + of_jobs

    @property
    def keys(self) -> int:
        return int(sum(max(self._threshold / size, 1) for size in self._sizes.values()))

    def put(self, key: bytes, size: int) -> None:
        if zlib.crc32(key) * self._threshold < size << 32:
            self._sizes[key] = size
        else:
            self._sizes.pop(key, None)

    def apply(self, operation: Fields) -> None:
        code, key, value, expected, _ = operation
        if code in _PUTS:
            self.put(key, len(key) + len(value) + KEY_OVERHEAD_BYTES)
        elif code == Code.DELETE:
            self._sizes.pop(key, None)
        elif code in (Code.PUT_JOB, Code.PUT_JOB_WITH_OPTIONS, Code.PUT_ORDERED_JOB):
            self._put_jobs += 1
            self._put_job_bytes += len(key) + len(value) + len(expected) + KEY_OVERHEAD_BYTES
        elif code in (Code.ACK_JOB, Code.FINISH_JOB):
            self._acknowledged_jobs += 1
        elif code == Code.REQUEST:
            self._apply_request(decode_request(Operation(Code.REQUEST, key, value, expected)))

    def _apply_request(self, request: object) -> None:
        if isinstance(request, PutRequest):
            self.put(request.key, len(request.key) + len(request.value) + KEY_OVERHEAD_BYTES)
        elif isinstance(request, DeleteRangeRequest):
            start = request.key
            end = request.range_end
            self._sizes.pop(start, None)
            if end and self._deleted_ranges < _MOST_DELETED_RANGES:
                self._deleted_ranges += 1
                self._sizes = {key: size for key, size in self._sizes.items() if key < start or b"\0" != end <= key}
        elif isinstance(request, TxnRequest):
            for each in request.success:
                for _, inner in each.ListFields():
                    self._apply_request(inner)
