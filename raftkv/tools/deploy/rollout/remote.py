"""Runs scripts/agent.sh on a machine as root, and holds that machine's lock."""

import io
import re
import shlex
import subprocess
import tarfile
import threading
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from raftkv.common.protocol.addresses import is_loopback
from raftkv.common.system import timed_waits
from raftkv.tools.console.program import Failed
from raftkv.tools.deploy.folder import Machine
from raftkv.tools.deploy.rendering.templates import script
from raftkv.tools.deploy.ssh.connections import SSH_FAILED, Connection, Connections, SshFailed, cause_in
from raftkv.tools.deploy.ssh.root_shell import RootShell, SudoPasswords

# Unpacks the files from standard input into /run, so that the keys stay in memory, and runs the agent. The agent's
# output goes to a file first, so a lost connection cannot interrupt a step that has begun.
_RUN_AGENT: Final = (
    'trap "" HUP INT; trap : TERM; d=$(mktemp -d /run/raftkv-apply-XXXXXX) || exit; '
    '{ tar -xmoC "$d" && sh "$d/agent.sh" "$@" </dev/null; } >"$d/output" 2>&1; '
    's=$?; exec <"$d/output"; rm -rf "$d"; cat; exit $s'
)
_FILE_CONTENTS: Final = re.compile(r"^(fact (?:installed|running):\S+) .*")
"""Matches the contents of settings files in the agent's output, which --verbose hides. The settings may have secrets,
and people paste that output into bug reports."""
_LEFT_OUT: Final = r"\1 (contents not shown)"
_HEARTBEAT_S: Final = 5
# Holds the machine's lock until the connection ends, or until no heartbeat has arrived for half a minute.
_HOLD_LOCK: Final = (
    'umask 077; exec 9>"/run/raftkv-apply-$1.lock"; flock -w 2 9 || { echo raftkv-busy; exit; }; echo raftkv-locked; '
    'while [ -n "$(timeout --foreground 30 head -c 1)" ]; do :; done'
)


class Remote:
    """One machine, on which `raftkv apply` runs its agent."""

    def __init__(self, machine: Machine, connections: Connections, passwords: SudoPasswords) -> None:
        self._machine = machine
        self._trace = connections.trace
        self._shell = RootShell(None if is_loopback(machine.peer_address) else machine.host, connections, passwords)
        self._holder: subprocess.Popen[bytes] | None = None
        self._is_closed = timed_waits.event()

    @property
    def connection(self) -> Connection | None:
        """The ssh connection, once a command has logged in."""
        return self._shell.connection

    def run(self, files: Mapping[str, bytes], *arguments: str) -> str:
        """Send the files, and run the agent in their directory.

        Returns its output, or raises Failed with the output.
        """
        name = self._machine.name
        self._trace(f"{name}$ agent.sh {shlex.join(arguments)}")
        with self._shell.start(_RUN_AGENT, *arguments) as process:
            try:
                # The agent comes last, so it does not run if the transfer breaks off between two files.
                streams = process.communicate(_archive({**files, "agent.sh": script("agent.sh").encode()}))
            finally:
                process.terminate()
        output, errors = (each.decode(errors="replace") for each in streams)
        for line in *output.splitlines(), *errors.splitlines(), f"exit status {process.returncode}":
            self._trace(f"{name}| {_FILE_CONTENTS.sub(_LEFT_OUT, line)}")
        reason = cause_in(errors, process.returncode)
        if process.returncode == SSH_FAILED:
            raise SshFailed(f"the ssh connection was lost ({reason})")
        if process.returncode:
            raise Failed(output.strip() or reason)
        return output

    def lock(self) -> None:
        """Lock the machine. Raises Failed if another run has the lock; after other failures, `is_locked` is false."""
        self._trace(f"{self._machine.name}$ {_HOLD_LOCK}")
        try:
            process = self._shell.start(_HOLD_LOCK, str(self._machine.id))
        except Failed:
            return
        assert process.stdout is not None
        line = next((each for each in process.stdout if each.endswith((b"raftkv-locked\n", b"raftkv-busy\n"))), b"")
        if line.endswith(b"locked\n"):
            self._holder = process
            threading.Thread(target=self._send_heartbeats, args=[process], name="heartbeats", daemon=True).start()
            return
        process.communicate()
        if line:
            raise Failed(f"another `raftkv apply` is changing {self._machine.name}; try again when it has finished")

    @property
    def is_locked(self) -> bool:
        """Whether this run still holds the machine's lock."""
        return self._holder is not None and self._holder.poll() is None

    def close(self) -> None:
        """Release the machine's lock."""
        self._is_closed.set()
        if self._holder is not None:
            with self._holder:
                self._holder.terminate()

    def _send_heartbeats(self, process: subprocess.Popen[bytes]) -> None:
        assert process.stdin is not None
        with suppress(OSError, ValueError):
            while not self._is_closed.wait(_HEARTBEAT_S):
                process.stdin.write(b".")


def _archive(files: Mapping[str, bytes]) -> bytes:
    with tarfile.open(fileobj=(buffer := io.BytesIO()), mode="w") as archive:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            entry.mode = 0o600
            archive.addfile(entry, io.BytesIO(content))
    return buffer.getvalue()
