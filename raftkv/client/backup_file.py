"""Writes a backup of a running cluster to a file.

The client writes the leader's data (raftkv/server/api/native/backup.py) to `<path>.part`, and checks while it downloads
that it can be restored. Only when all data is checked and synced does it rename the file to `<path>`. So a file with
this name is always complete, even if the client or its machine has crashed. The next backup overwrites a remaining
`.part`.

A compressed backup is compressed as it arrives, so its plain form is never on the disk.
"""

import os
import re
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from io import BytesIO
from pathlib import Path
from typing import BinaryIO, Final

from raftkv.client.discovery.cluster import Cluster
from raftkv.client.discovery.search import Backoff
from raftkv.client.errors import NOT_DONE, NotApplied, OutcomeUnknown, WrongType, WrongValue
from raftkv.client.failures import REFUSALS, without_advice
from raftkv.common.protocol.checksum import crc32c
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.common.system.shell import path_problem
from raftkv.common.system.unpatched_clock import monotonic
from raftkv.core.state.snapshot_format import Contents, check
from raftkv.core.storage.compressed_backup import COMPRESSED_SUFFIX, new_compressor
from raftkv.core.storage.disk import OS_DISK, disk_errors, lock_descriptor, open_descriptor
from raftkv.core.storage.interface import StorageError
from raftkv.core.storage.snapshot_file import SnapshotFile
from raftkv.wire.raft_pb2 import BackupReply, BackupRequest, StatusRequest

PART_SUFFIX: Final = ".part"
_NO_BACKUP: Final = "no backup was made"
_MIN_SILENCE_S: Final = 3.0
"""The shortest time to wait for a message, even if the client's timeout is shorter. While the leader saves its state,
it sends a message only once a second."""
_CONFIRM_S: Final = 5.0
"""How long `confirm_backup` keeps trying: long enough for an election."""

Progress = Callable[[int, int], None]
"""Called with the number of bytes received and the total; both are 0 while the leader saves its state."""


@dataclass(frozen=True, slots=True)
class BackupInfo:
    """The contents of a backup."""

    last_index: int
    """The index of the last log entry that the backup includes."""
    last_term: int
    keys: int
    size: int
    """The size of the file in bytes."""
    cluster_id: bytes
    path: str = field(default="", compare=False)
    """The file's absolute path."""


def make_backup(
    cluster: Cluster, path: str | os.PathLike[str], progress: Progress, saving: Progress, *, compress: bool = False
) -> BackupInfo:
    """Ask the leader for a backup, and write it to `path`, which is a directory or does not exist yet. With `compress`,
    the file's name gets the suffix .zst unless it has it. Raises NotApplied, or OutcomeUnknown if the file is complete,
    but the rename may not be durable.
    """
    if not isinstance(path, str | os.PathLike):
        raise WrongType(f"path must be str or a path, not {type(path).__name__}")
    cluster.check(NOT_DONE)
    if not os.fspath(path):  # for example from an unset variable in a script
        raise WrongValue(f"the path is empty: name a new file or a directory; {NOT_DONE}")
    if problem := path_problem(os.fspath(path)):
        raise WrongValue(f"{problem}; {NOT_DONE}")
    directory = os.path.abspath(os.path.dirname(path))
    path = os.path.abspath(path)
    if not os.path.isdir(directory):
        raise WrongValue(f"{directory} is no directory: make it, or name a file in another one; {NOT_DONE}")
    try:
        made = _write(cluster, path, progress, saving, compress)
    except StorageError as error:
        # An OSError as the cause means a problem with the local disk, such as a lack of space. Without one, the error
        # says that the received data can't be restored.
        code = "FAILED_PRECONDITION" if isinstance(error.__cause__, OSError) else "DATA_LOSS"
        raise NotApplied(f"{without_advice(str(error))}; {_NO_BACKUP}", code) from None
    confirm_backup(cluster)
    return made


def confirm_backup(cluster: Cluster) -> None:
    """Tell the cluster that a backup is stored, so that DOCTOR counts it. The backup is good even if this fails.

    The confirmation is a field of the Status request, since followers relay that call.
    """
    deadline = monotonic() + min(cluster.timeout, _CONFIRM_S)
    backoff = Backoff()
    with suppress(NotApplied):
        while True:
            leader = cluster.leader(deadline)
            with suppress(RpcError):
                cluster.call(leader, "Status", StatusRequest(backup_stored=True), deadline)
                return
            cluster.suspect(leader)
            if not cluster.pause(backoff, deadline):
                return


def stream_backup(
    cluster: Cluster, write: Callable[[bytes], None], progress: Progress, saving: Progress, *, compress: bool = False
) -> BackupInfo:
    """Pass a backup to `write`, piece by piece. Call `confirm_backup` once it is stored. Raises NotApplied, or what
    `write` raises."""
    output = _Output(write)
    try:
        contents = _receive(cluster, output, progress, saving, compress)
    except StorageError as error:
        raise NotApplied(f"{without_advice(str(error))}; {_NO_BACKUP}", "DATA_LOSS") from None
    write(output.last_piece)
    last = contents.meta.last
    return BackupInfo(last.index, last.term, contents.keys, output.size, contents.cluster_id)


class _Output:
    """Passes a backup to `write`, but holds the last piece back. So the reader gets a complete backup only if it has
    passed the check."""

    def __init__(self, write: Callable[[bytes], None]) -> None:
        self._write = write
        self.name = "the backup"
        self.size = 0
        self.last_piece = b""

    def write(self, data: bytes) -> None:
        self._write(self.last_piece)
        self.last_piece = data
        self.size += len(data)


def _write(cluster: Cluster, path: str, progress: Progress, saving: Progress, compress: bool) -> BackupInfo:
    is_directory = os.path.isdir(path)
    suffix = COMPRESSED_SUFFIX if compress else ""
    if not is_directory and not path.endswith(suffix):
        path += suffix
    part = (os.path.join(path, "raftkv") if is_directory else path) + PART_SUFFIX
    with _locked(part):
        file = SnapshotFile.create(OS_DISK, part, at_disks_pace=False)
        try:
            if not is_directory:
                _refuse_existing(path)
            contents = _receive(cluster, file, progress, saving, compress)
            file.finish()
            if is_directory:
                path = os.path.join(path, _name_for(contents) + suffix)
            _move(file, path)
        except BaseException:
            file.discard()
            raise
    last = contents.meta.last
    return BackupInfo(last.index, last.term, contents.keys, file.size, contents.cluster_id, path)


def _name_for(contents: Contents) -> str:
    moment = f"{datetime.now(UTC):%Y%m%dT%H%M%S.%f}"[:-3]
    return f"{moment}Z-{contents.cluster_id.hex()}-{contents.meta.last.index}.raftkv"


def earlier_backups(made: BackupInfo) -> list[Path]:
    """Return the earlier backups of this cluster in the same directory, the latest first. Raises OSError.

    The backups are ordered by their log index, since a clock may be wrong. Backups of other clusters are left out, so
    that a cluster that was founded anew by mistake can't displace the only copies of the old data.
    """
    own = Path(made.path)
    name = re.compile(rf"[0-9T.]+Z-{made.cluster_id.hex()}-([0-9]+)\.raftkv(\.zst)?")
    found = [(int(match[1]), path) for path in own.parent.iterdir() if (match := name.fullmatch(path.name))]
    return [path for index, path in sorted(found, reverse=True) if path != own and index <= made.last_index]


def _refuse_existing(path: str) -> None:
    if os.path.lexists(path):
        raise WrongValue(f"{path} exists already: name another file, or remove it; {_NO_BACKUP}")


def _move(file: SnapshotFile, path: str) -> None:
    _refuse_existing(path)  # another program may have created it during the backup
    try:
        file.move_to(path)
    except StorageError as error:
        if not os.path.lexists(path):
            raise
        text = f"{without_advice(str(error))}; the backup is complete, but a crash of this machine may delete it"
        raise OutcomeUnknown(text, "FAILED_PRECONDITION") from None


def _locked(path: str) -> BinaryIO:
    """Open the file and lock it until it is closed. Without the lock, a second client could write to the same
    file, even after the first client has completed and renamed it. Raises NotApplied or StorageError."""
    with disk_errors(path):
        file = open(path, "rb", opener=lambda name, _: open_descriptor(name, os.O_RDWR | os.O_CREAT))  # noqa: SIM115
        try:
            lock_descriptor(file.fileno())
            if not os.path.samestat(os.fstat(file.fileno()), os.stat(path)):
                raise BlockingIOError  # the lock's former holder has renamed the file
        except BlockingIOError, FileNotFoundError:
            file.close()
            text = f"{path}: another client is writing this backup; {_NO_BACKUP}"
            raise NotApplied(text, "FAILED_PRECONDITION") from None
        except OSError:
            pass  # the file system has no locks
    return file


def _receive(
    cluster: Cluster, file: SnapshotFile | _Output, progress: Progress, saving: Progress, compress: bool
) -> Contents:
    """Receive and check a backup from the leader. After a failure, this tries again only if nothing is written yet."""
    deadline = monotonic() + cluster.timeout
    backoff = Backoff()
    silence_s = max(cluster.timeout, _MIN_SILENCE_S)
    while True:
        writer = _CompressingWriter(file) if compress else _Writer(file)
        leader = cluster.leader(deadline, _NO_BACKUP)
        try:
            with closing(cluster.listen(leader, "Backup", BackupRequest(will_confirm=True), silence_s)) as messages:
                download = _Download(messages, writer, progress, saving)
                contents = check(download)
                download.finish()
                return contents
        except RpcError as error:
            cluster.check(_NO_BACKUP)
            if error.code is StatusCode.DEADLINE_EXCEEDED:
                text = f"nothing has come for {silence_s:g} s; {_NO_BACKUP}"
                raise NotApplied(text, "DEADLINE_EXCEEDED") from None
            cluster.suspect(leader)
            if file.size or error.code in REFUSALS or not cluster.pause(backoff, deadline):
                raise NotApplied._because(f"{leader.address}: {error.details}", _NO_BACKUP, error.code.name) from None


class _Writer:
    """Writes the data of one download to the file as it is."""

    def __init__(self, file: SnapshotFile | _Output) -> None:
        self.file = file

    def begin(self, size: int) -> None:
        """Called with the total size before the first `write`."""

    def write(self, data: bytes) -> None:
        self.file.write(data)

    def finish(self) -> None:
        """Write what is still buffered."""


class _CompressingWriter(_Writer):
    """Writes the data of one download to the file as one zstd frame."""

    def __init__(self, file: SnapshotFile | _Output) -> None:
        super().__init__(file)
        try:
            self._compressor = new_compressor()
        except ImportError:
            text = f"this Python was built without zstd: use another one, or omit --compress; {_NO_BACKUP}"
            raise NotApplied(text, "FAILED_PRECONDITION") from None

    def begin(self, size: int) -> None:
        self._compressor.set_pledged_input_size(size)  # puts it into the header, for `plain_size`

    def write(self, data: bytes) -> None:
        if compressed := self._compressor.compress(data):
            self.file.write(compressed)

    def finish(self) -> None:
        self.file.write(self._compressor.flush())


class _Download:
    """A `SnapshotContent` that can only be read in order: `read` receives the data, and writes it to the file. So
    `check` runs while the leader sends, and the file need not be read again. The methods raise RpcError, NotApplied
    and StorageError."""

    def __init__(self, messages: Iterator[bytes], writer: _Writer, progress: Progress, saving: Progress) -> None:
        """Wait until the leader has saved its state."""
        self._messages = messages
        self._writer = writer
        self._progress = progress
        self._saving = saving
        self._piece = BytesIO()
        self._position = 0
        self._received = 0
        self.name = writer.file.name
        self.size = 0
        while not self.size:
            if not self._take():
                raise NotApplied(f"the leader has not sent the size of the backup; {_NO_BACKUP}", "DATA_LOSS")

    def read(self, offset: int, length: int) -> bytes:
        assert offset == self._position, "data that has been read is not kept"
        self._position = min(offset + length, self.size)
        parts = [self._piece.read(length)]
        while self._received < min(offset + length, self.size):
            missing = offset + length - self._received
            if not self._take():
                raise self._wrong_size()
            parts.append(self._piece.read(missing))
        return b"".join(parts)

    def finish(self) -> None:
        """Wait for the end of the call, which must bring no more data."""
        while self._take():
            pass
        if self._received != self.size:
            raise self._wrong_size()
        self._writer.finish()

    def _take(self) -> bool:
        """Process the next message. Returns False if the call has ended."""
        message = next(self._messages, None)
        if message is None:
            return False
        reply = BackupReply.FromString(message)
        data = reply.data  # each use of the field would copy it
        if reply.size and not self.size:
            self.size = reply.size
            self._writer.begin(self.size)
        self._piece = BytesIO(data)
        if data:
            end = self._received + len(data)
            if reply.offset != self._received or end > self.size or crc32c(data) != reply.data_checksum:
                raise NotApplied(f"what came at byte {self._received} is damaged; {_NO_BACKUP}", "DATA_LOSS")
            self._writer.write(data)
            self._received = end
        self._progress(self._received, self.size)
        if reply.expected_bytes:
            self._saving(reply.saved_bytes, reply.expected_bytes)
        return True

    def _wrong_size(self) -> NotApplied:
        return NotApplied(f"only {self._received} of {self.size} bytes have come; {_NO_BACKUP}", "DATA_LOSS")
