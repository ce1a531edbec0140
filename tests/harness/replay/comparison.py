"""Runs a log on this version's state machine and on a release's, as two members do during a rolling upgrade."""

import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import raftkv
from raftkv.common.protocol.operations import OPERATIONS, Code
from raftkv.common.protocol.versions import STATE_VERSION
from raftkv.core.raft.types import EntryKind
from raftkv.core.state.entries import decode_writes, parts_of
from raftkv.core.state.snapshot_format import encode
from raftkv.core.state.term_settings import decode_version, encode_version
from raftkv.tools.datadir.dump import describe
from tests.harness.replay import outcomes


class Comparison:
    """Runs each version's state machine in a process of its own, where no test's patches reach it. The processes start
    with the first log, so a run that has none does not wait for them."""

    def __init__(self, unpack_release):
        """`unpack_release` returns the directory of the release's source."""
        self._unpack_release = unpack_release
        self._environment = {**os.environ}
        self._processes = []
        self._released_version = 0

    def close(self):
        while self._processes:
            process = self._processes.pop()
            process.kill()
            process.communicate()

    def first_difference(self, logs):
        """Describe the first entry after which the two versions differ. Returns None if they agree."""
        distinct = {(log.snapshot, repr(log.assigned), *log.entries): log for log in logs if log.entries}
        try:
            return next(filter(None, map(self._difference_in, distinct.values())), None)
        except BaseException:
            self.close()  # the next log must not get this one's response
            raise

    def _start(self):
        for directory in Path(raftkv.__file__).parents[1], self._unpack_release():
            process = subprocess.Popen(
                [sys.executable, outcomes.__file__],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                env={**self._environment, "PYTHONPATH": str(directory)},
                start_new_session=True,  # Ctrl-C must not end it before the interrupted test's logs are replayed
            )
            self._processes.append(process)
        _, self._released_version = self._responses()

    def _responses(self):
        return [outcomes.receive(process.stdout) for process in self._processes]

    def _difference_in(self, log):
        if not self._processes:
            self._start()
        version = self._released_version
        entries = [in_mixed_cluster(entry, version) for entry in log.entries[:]]
        plain = [(entry.term, int(entry.kind), entry.payload, entry.time_ms) for entry in entries]
        assigned = {position: _limit_fields(fields, version) for position, fields in log.assigned.copy().items()}
        request = _limit_snapshot(log.snapshot, version), plain, assigned
        for process in self._processes:
            outcomes.send(request, process.stdin)
        for entry, now, then in zip(entries, *self._responses(), strict=False):
            if now != then:
                lines = [f"in {log.origin},", f"after entry {entry.index}: {'; '.join(describe(entry))[:500]}"]
                for name in now | then:
                    if now.get(name) != then.get(name):
                        lines.append(f"  {name}: {now.get(name)!s:.500} here, {then.get(name)!s:.500} in the release")
                return "\n".join(lines)
        return None


def _limit_fields(fields, version):
    return {name: min(value, version) if name == "cluster_version" else value for name, value in fields.items()}


def _limit_snapshot(snapshot, version):
    """Return the snapshot with at most this version of the state machine."""
    if not snapshot or version >= STATE_VERSION:
        return snapshot
    state = outcomes.state_in(snapshot)
    return b"".join(encode(replace(state, cluster_version=min(state.cluster_version, version)), b""))


def in_mixed_cluster(entry, version):
    """Return the entry as it would be in a cluster in which one member knows only this version of the state machine.

    The leader of such a cluster records no later version, and refuses the operations of later versions.
    """
    if entry.kind in (EntryKind.NO_OP, EntryKind.SETTINGS):
        return replace(entry, payload=encode_version(version)) if decode_version(entry.payload) > version else entry
    if entry.kind in (EntryKind.CONFIGURATION, EntryKind.RENEWALS):
        return entry
    try:
        codes = {Code(code) for part in parts_of(entry) for code in decode_writes(part)[-2]}
    except ValueError:  # both versions have to agree on a malformed entry too
        return entry
    if any(OPERATIONS[code].version > version for code in codes):
        return replace(entry, kind=EntryKind.SETTINGS, payload=b"")
    return entry
