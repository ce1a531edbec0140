"""Runs a log on this version's state machine and on a release's, as two members do during a rolling upgrade."""

import os
import pickle
import subprocess
import sys
from dataclasses import replace

from raftkv.cli.dump import describe
from raftkv.protocol.operations import OPERATIONS, Code
from raftkv.raft.types import EntryKind
from raftkv.state.entries import decode_writes, parts_of
from raftkv.state.term_settings import decode_version, encode_version
from tests.releases.replay import outcomes


class ReleasedMachine:
    """A process that runs the state machine of the release in a directory."""

    def __init__(self, directory):
        self._environment = {**os.environ, "PYTHONPATH": str(directory)}
        self._start()

    def _start(self):
        command = [sys.executable, outcomes.__file__]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=self._environment)
        self.version = pickle.load(self._process.stdout)

    def close(self):
        self._process.kill()
        self._process.communicate()

    def first_difference(self, log):
        """Describe the first entry after which the two versions differ. Returns None if they agree."""
        entries = [in_mixed_cluster(entry, self.version) for entry in log.entries]
        plain = [(entry.term, int(entry.kind), entry.payload, entry.time_ms) for entry in entries]
        request = log.snapshot, plain, log.assigned
        try:
            outcomes.send(request, self._process.stdin)
            present = outcomes.outcomes(*request)
            released = pickle.load(self._process.stdout)
        except BaseException:
            self.close()  # the next log must not get this one's response
            self._start()
            raise
        for entry, now, then in zip(entries, present, released, strict=True):
            if now != then:
                lines = [f"in {log.origin},", f"after entry {entry.index}: {'; '.join(describe(entry))[:500]}"]
                for name in now:
                    if now[name] != then[name]:
                        lines.append(f"  {name}: {now[name]!s:.500} here, {then[name]!s:.500} in the release")
                return "\n".join(lines)
        return None


def in_mixed_cluster(entry, version):
    """Return the entry as it would be in a cluster in which one member knows only this version of the state machine.

    The leader of such a cluster records no later version, and refuses the operations of later versions.
    """
    if entry.kind in (EntryKind.NO_OP, EntryKind.SETTINGS):
        return replace(entry, payload=encode_version(version)) if decode_version(entry.payload) > version else entry
    if entry.kind in (EntryKind.CONFIGURATION, EntryKind.RENEWALS):
        return entry
    try:
        codes = {Code(code) for part in parts_of(entry) for code in decode_writes(part)[3]}
    except ValueError:  # both versions have to agree on a malformed entry too
        return entry
    if any(OPERATIONS[code].version > version for code in codes):
        return replace(entry, kind=EntryKind.SETTINGS, payload=b"")
    return entry
