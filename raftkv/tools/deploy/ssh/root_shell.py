"""Runs shell code on a machine as root: logs in, and goes through sudo unless the user is root.

A command's standard input carries nothing until sudo has prompted, or the code has announced that it runs. So a
password reaches only sudo, and sudo never takes the command's input for a password.
"""

import os
import selectors
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import suppress
from getpass import getpass
from subprocess import PIPE
from typing import Final

from raftkv.tools.console.program import Failed
from raftkv.tools.deploy.ssh.connections import (
    SSH_FAILED,
    Connection,
    Connections,
    LoginRefused,
    SshFailed,
    cause_in,
    spawn,
)

_BEGUN: Final = "raftkv-is-root"
"""The line that announces that the code runs as root. Output of the login shell may precede it."""
_PROMPT: Final = b"raftkv-sudo-prompt"
# The quotes keep a shell that echoes its commands from printing the prompt.
_WITH_PASSWORD: Final = '-S -p raftkv-"sudo"-prompt'
_AS_ROOT: Final = 'if [ "$(id -u)" = 0 ]; then exec "$@"; else exec sudo {options} "$@"; fi'


class NotRoot(Failed):
    """The user has logged in, but sudo or the login shell has refused to run the command."""


class SudoPasswords:
    """Asks for sudo passwords at the terminal, and keeps the latest one in memory for the next machine."""

    def __init__(self) -> None:
        self.can_ask = sys.stdin is not None and sys.stdin.isatty()
        self._latest = ""

    def attempts(self, login: str) -> Iterator[str]:
        """Yield a password each time that sudo asks.

        After an empty input, the user is not asked again for any machine.
        """
        if self._latest:
            yield self._latest
        while self.can_ask and threading.current_thread() is threading.main_thread():
            question = f"{'That password was refused. ' * bool(self._latest)}[sudo] password for {login}: "
            self._latest = ""
            with suppress(EOFError, UnicodeError):
                self._latest = getpass(question)
            self.can_ask = bool(self._latest)
            if self._latest:
                yield self._latest


class RootShell:
    """Starts commands as root on one machine. The first may ask questions, so start that one on the main thread."""

    def __init__(self, host: str | None, connections: Connections, passwords: SudoPasswords) -> None:
        """`host` is None for this computer."""
        self._host = host
        self._connections = connections
        self._passwords = passwords
        self._password = ""
        self._has_logged_in = False
        self.connection: Connection | None = None

    def start(self, code: str, *arguments: str) -> subprocess.Popen[bytes]:
        """Return the process, with three pipes, once the code runs as root. Raises SshFailed or NotRoot."""
        if self._has_logged_in or self._host is None:
            return self._start(code, *arguments)
        refusals: list[Failed] = []
        for user in self._connections.users(self._host):
            try:
                self.connection = self._connections.connect(self._host, user)
                return self._start(code, *arguments)
            except (LoginRefused, NotRoot) as error:
                refusals.append(error)
            except SshFailed as error:
                if not refusals:
                    raise
                # The first refused login may have caused this failure, for example through fail2ban.
                refusals.append(error)
        not_root = next((each for each in refusals if isinstance(each, NotRoot)), None)
        raise not_root or LoginRefused(f"{'. '.join(map(str, refusals))}, or give another --ssh-user")

    def _start(self, code: str, *arguments: str) -> subprocess.Popen[bytes]:
        login = self.connection.name if self.connection else "this computer"
        passwords = self._passwords.attempts(login)
        if self._has_logged_in and self._password:
            passwords = iter([self._password])
        has_password = self._password or self._passwords.can_ask
        as_root = _AS_ROOT.format(options=_WITH_PASSWORD if has_password else "-n")
        words = ["sh", "-c", as_root, "sh", "sh", "-c", f"echo {_BEGUN}; {code}", "sh", *arguments]
        words = self.connection.command(*words) if self.connection else words
        process = spawn(words, stdin=PIPE, stdout=PIPE, stderr=PIPE)
        try:
            output = self._authenticate(process, passwords)
        except BaseException:
            with process:
                process.terminate()
            raise
        if output is None:
            self._has_logged_in = True
            return process
        with process:
            cause = cause_in(output, process.wait())
        self._password = ""
        for line in output.splitlines():
            self._connections.trace(f"{self._host or login}| {line}")
        if process.returncode == SSH_FAILED:
            raise SshFailed(f"{cause}; try `ssh {login}`")
        fix = "give an --ssh-user who is root or may use sudo"
        if not has_password:
            fix = f"run this at a terminal to enter a sudo password, or {fix} without a password"
        raise NotRoot(f"cannot become root as {login} ({cause}); {fix}")

    def _authenticate(self, process: subprocess.Popen[bytes], passwords: Iterator[str]) -> str | None:
        """Respond to sudo's prompts. Returns None once the code runs, or all output if the process ends before that."""
        assert process.stdin is not None
        assert process.stdout is not None
        assert process.stderr is not None
        output = bytearray()
        errors = bytearray()
        prompts = 0
        with selectors.DefaultSelector() as selector:
            selector.register(process.stdout, selectors.EVENT_READ, output)
            selector.register(process.stderr, selectors.EVENT_READ, errors)
            while selector.get_map():
                for key, _ in selector.select():
                    # Read single bytes, since the output after _BEGUN belongs to the caller.
                    key.data.extend(byte := os.read(key.fd, 1))
                    if not byte:
                        selector.unregister(key.fileobj)
                if output.endswith(f"{_BEGUN}\n".encode()):
                    return None
                if errors.count(_PROMPT) > prompts and not process.stdin.closed:
                    prompts += 1
                    self._password = next(passwords, "")
                    with suppress(BrokenPipeError):
                        if self._password:
                            process.stdin.write(os.fsencode(self._password) + b"\n")
                        else:
                            process.stdin.close()
        return (output + b"\n" + errors.replace(_PROMPT, b"")).decode(errors="replace")
