"""Runs scripts/agent.sh on a machine as root, through the system's ssh, and holds that machine's lock."""

from __future__ import annotations

import io
import shlex
import subprocess
import tarfile
import threading
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from raftkv.cli.cluster.folder import Machine
from raftkv.cli.cluster.texts.templates import script
from raftkv.cli.program import Failed
from raftkv.protocol.addresses import is_loopback

_SSH_FAILED: Final = 255
_OPTIONS: Final = ("-T", "-oConnectTimeout=15", "-oServerAliveInterval=10")
_AS_ROOT: Final = 'if [ "$(id -u)" = 0 ]; then exec "$@"; else exec sudo -n "$@"; fi'
_BEGUN: Final = "raftkv-agent"
"""Follows whatever the login shell prints."""
# The keys stay in memory, in /run. A step that has begun writes to a file, so a lost connection can't interrupt it.
_RUN_AGENT: Final = (
    f'trap "" HUP INT; trap : TERM; echo {_BEGUN}; d=$(mktemp -d /run/raftkv-apply-XXXXXX) || exit; '
    '{ tar -xmoC "$d" && sh "$d/agent.sh" "$@" </dev/null; } >"$d/output" 2>&1; '
    's=$?; exec <"$d/output"; rm -rf "$d"; cat; exit $s'
)
_HEARTBEAT_S: Final = 5
# The lock ends with the connection, or after half a minute without a heartbeat.
_HOLD_LOCK: Final = (
    'umask 077; exec 9>"/run/raftkv-apply-$1.lock"; flock -w 2 9 || { echo raftkv-busy; exit; }; echo raftkv-locked; '
    'while [ -n "$(timeout --foreground 30 head -c 1)" ]; do :; done'
)


class Unreachable(Failed):
    pass


class Remote:
    def __init__(self, machine: Machine, user: str) -> None:
        self._machine, self._user = machine, user
        self._holder: subprocess.Popen[bytes] | None = None
        self._is_closed = threading.Event()

    def run(self, files: Mapping[str, bytes], *arguments: str) -> str:
        """The agent finds the files beside itself. Returns its output, or raises Failed with it."""
        with self._start(_RUN_AGENT, *arguments) as process:
            try:
                # The agent comes last, so it does not run if the transfer breaks off between two files.
                streams = process.communicate(_archive({**files, "agent.sh": script("agent.sh").encode()}))
            finally:
                process.terminate()
        output, errors = (each.decode(errors="replace") for each in streams)
        _, has_begun, output = output.partition(f"{_BEGUN}\n")
        reason = errors.strip().rpartition("\n")[2].rstrip(".") or f"exit status {process.returncode}"
        if process.returncode == _SSH_FAILED:
            raise Unreachable(f"{reason}; try `ssh {self._user}@{self._machine.host}`, or another --ssh-user")
        if not has_begun:
            raise Failed(f"{reason}; --ssh-user must name root, or a user who may run sudo without a password")
        if process.returncode:
            raise Failed(output.strip() or reason)
        return output

    def lock(self) -> None:
        """Raises Failed if another run has the lock. After any other failure, `is_locked` is false."""
        process = self._start(_HOLD_LOCK, str(self._machine.id))
        assert process.stdout is not None
        line = next((each for each in process.stdout if each.endswith((b"raftkv-locked\n", b"raftkv-busy\n"))), b"")
        if line.endswith(b"locked\n"):
            self._holder = process
            threading.Thread(target=self._send_heartbeats, args=[process], name="heartbeats", daemon=True).start()
            return
        process.communicate()
        if line:
            raise Failed(
                f"another `raftkv apply` is at work on {self._machine.name}; repeat this one when it has ended"
            )

    @property
    def is_locked(self) -> bool:
        return self._holder is not None and self._holder.poll() is None

    def close(self) -> None:
        self._is_closed.set()
        if self._holder is not None:
            with self._holder:
                self._holder.terminate()

    def _send_heartbeats(self, process: subprocess.Popen[bytes]) -> None:
        assert process.stdin is not None
        with suppress(OSError, ValueError):
            while not self._is_closed.wait(_HEARTBEAT_S):
                process.stdin.write(b".")

    def _start(self, code: str, *arguments: str) -> subprocess.Popen[bytes]:
        words, pipe = ["sh", "-c", _AS_ROOT, "sh", "sh", "-c", code, "sh", *arguments], subprocess.PIPE
        if not is_loopback(self._machine.peer_address):
            words = ["ssh", *_OPTIONS, "-l", self._user, self._machine.host, shlex.join(words)]
        try:
            return subprocess.Popen(words, bufsize=0, stdin=pipe, stdout=pipe, stderr=pipe)
        except OSError as error:
            raise Failed(f"cannot run {words[0]}: {error.strerror}; install it on this computer") from None


def _archive(files: Mapping[str, bytes]) -> bytes:
    with tarfile.open(fileobj=(buffer := io.BytesIO()), mode="w") as archive:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(content), 0o600
            archive.addfile(entry, io.BytesIO(content))
    return buffer.getvalue()
