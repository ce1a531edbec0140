"""Opens one OpenSSH master connection for each machine and jump host, which all commands and tunnels then share.

The operator's ssh configuration decides the route, the keys and the checks of host keys. The control sockets are in a
private directory. A watchdog process closes the connections and deletes it when this process ends, even by SIGKILL.
"""

import os
import re
import shlex
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from subprocess import DEVNULL, PIPE
from typing import Any, Final

from raftkv.tools.console.program import Failed
from raftkv.tools.deploy.ssh.login_output import show, wait_and_show

SSH_FAILED: Final = 255
"""The exit status of ssh for its own errors."""
_CONNECT_S: Final = 15
_OPTIONS: Final = ("-T", "-oServerAliveInterval=10", "-oClearAllForwardings=yes")
_OVERRIDES: Final = {"remotecommand": "none", "sessiontype": "default", "stdinnull": "no"}
"""Values that override ssh settings which would keep a command from running. An option is overridden only if `ssh -G`
lists it, since old versions of ssh lack these options."""
_ROUTE: Final = ("user", "port", "hostkeyalias", "proxyjump", "proxycommand")
_REOPEN_S: Final = 10.0
"""The shortest time between two attempts to connect. `ufw limit` blocks the sixth connection within 30 seconds."""
_WATCHDOG: Final = (
    'trap "" HUP INT TERM; read -r _; '
    'for each in "$0"/*.socket; do [ ! -S "$each" ] || ssh -F /dev/null -S "$each" -O exit master; done; rm -rf "$0"'
)
_FOLLOW_UP: Final = re.compile("by UNKNOWN|^kex_exchange_id|^Disconnected from|^(?i:stdio) forwarding|^debug|^$")
"""Matches the lines that ssh prints after the line with the cause of a failure."""
_REFUSED_LOGIN: Final = re.compile(r"Permission denied \(|Too many authentication failures")


class SshFailed(Failed):
    """ssh cannot connect to a machine, or has lost the connection."""


class LoginRefused(SshFailed):
    """The machine's ssh server has refused the user, so another user may succeed."""


def spawn(words: Sequence[str], **streams: Any) -> subprocess.Popen[bytes]:
    """Start a program with unbuffered pipes. Raises Failed if it is not installed."""
    try:
        return subprocess.Popen(words, bufsize=0, **streams)
    except OSError as error:
        raise Failed(f"cannot run {words[0]}: {error.strerror}; install it on this computer") from None


def cause_in(errors: str, status: int) -> str:
    """Return the line of ssh's error output that says why it has failed."""
    lines = [line.strip().rstrip(".") for line in errors.strip().splitlines()]
    return [f"exit status {status}", *lines, *(line for line in lines if not _FOLLOW_UP.search(line))][-1]


class Connection:
    """A master connection to one host as one user. Once it is open, any thread may use it."""

    def __init__(
        self, destination: Sequence[str], settings: Mapping[str, str], stem: Path, jump: Connection | None
    ) -> None:
        """`destination` has the arguments of ssh, ending with the host. `settings` is what `ssh -G` prints for them."""
        self.host = host = destination[-1]
        self.name = f"{settings['user']}@{host}" if "user" in settings else host
        self.is_indirect = bool(jump or "proxycommand" in settings or settings.get("hostname", host) != host)
        """Whether ssh uses a jump host, a proxy or another host name. If so, a direct connection from this computer to
        the host's address may reach another machine."""
        self._socket = stem.with_suffix(".socket")
        self._log = stem.with_suffix(".log")
        self._jump = jump
        self._configured_socket = settings.get("controlpath", "")
        overrides = [f"-o{key}={value}" for key, value in _OVERRIDES.items() if settings.get(key, value) != value]
        if jump:
            # Reuse the jump host's master connection. With ProxyJump, each machine would open its own.
            proxy = shlex.join(["-E", str(self._log), *jump.command()[1:]]).replace("%", "%%")
            overrides.append(f"-oProxyCommand=ssh -W '[%h]:%p' {proxy}")
        self._arguments = [*_OPTIONS, f"-oConnectTimeout={_connect_timeout(settings)}", *overrides, *destination]
        self._lock = threading.Lock()
        self._opened_at = time.monotonic()

    def open(self, trace: Callable[[str], None]) -> None:
        """Connect and log in. ssh may ask questions at the terminal. Raises SshFailed."""
        if self._configured_socket:
            check = ["ssh", "-S", self._configured_socket, "-O", "check", self.host]
            # Reusing the operator's own master connection saves a login, which may need a second factor.
            if _succeeds(check):
                self._socket = Path(self._configured_socket)
                return
        trace(f"{self.host}$ {shlex.join(self._master())}")
        earlier = len(self._jump.log()) if self._jump else 0
        status, not_shown = self._start_master(may_ask=True)
        cause = cause_in(self.log(), status)
        is_final_failure = status != 0 and not _REFUSED_LOGIN.search(cause)
        for line in not_shown.splitlines():
            # The exception carries only the line with the cause. Show ssh's other lines too, since they may say how to
            # log in.
            report = show if is_final_failure and cause not in line and not _FOLLOW_UP.search(line) else trace
            report(f"{self.host}| {line}")
        if status == 0:
            return
        if "by UNKNOWN" in cause and not self._jump:
            cause = "the ProxyCommand has closed the connection"
        if self._jump and "forwarding" in self.log() and not _REFUSED_LOGIN.search(cause):
            why = self._jump.forwarding_failure(earlier) or "it forbids TCP forwarding, or cannot connect"
            cause = (
                f"the jump host {self._jump.host} does not forward the connection ({why}); allow TCP forwarding there, "
                "or check that it reaches the machine's ssh port"
            )
        raise (LoginRefused if _REFUSED_LOGIN.search(cause) else SshFailed)(f"{cause}; try `ssh {self.name}`")

    def reopen_if_lost(self) -> bool:
        """Connect again, without any question, if the connection has ended. Returns whether it is open."""
        with self._lock:
            is_own = self._socket.parent == self._log.parent
            if is_own and not self._socket.exists() and time.monotonic() > self._opened_at + _REOPEN_S:
                with suppress(OSError):  # the command is ending, and has deleted the log's directory
                    self._start_master(may_ask=False)
                self._opened_at = time.monotonic()
            return self._socket.exists()

    def command(self, *words: str) -> list[str]:
        """Return the command line that runs these words on the host."""
        remote = [shlex.join(words)] if words else []
        return ["ssh", "-oControlMaster=no", "-S", str(self._socket), *self._arguments, *remote]

    def tunnel_command(self, host: str, port: int) -> list[str]:
        """Return the command line that connects its standard streams to a port, as seen from this connection's host."""
        without_fallback = "-F", "/dev/null", "-oProxyCommand=false"
        return ["ssh", "-v", *without_fallback, "-S", str(self._socket), "-W", f"[{host}]:{port}", self.host]

    def log(self) -> str:
        """Return all that the master process has logged."""
        with suppress(OSError):
            return self._log.read_text(errors="replace")
        return ""

    def forwarding_failure(self, since: int) -> str:
        """Return the server's reason for the last tunnel that failed after this position in `log`, if it is known."""
        return ["", *re.findall(r"open failed: (?:connect failed: )?([^:\r\n]+)", self.log()[since:])][-1]

    def _start_master(self, *, may_ask: bool) -> tuple[int, str]:
        """Log in. Returns ssh's exit status, and the part of its log that the user has not seen."""
        words = self._master() if may_ask else self._master("-oBatchMode=yes")
        with self._log.open("ab") as log, self._log.open("rb") as reader:
            reader.seek(0, os.SEEK_END)
            # ssh asks for the touch of a hardware key only if its standard error is a terminal.
            errors = None if may_ask and sys.stderr.isatty() else log
            with spawn(words, stdin=DEVNULL, stdout=DEVNULL, stderr=errors, start_new_session=not may_ask) as process:
                _, not_shown = wait_and_show(process, reader, self.host)
        return process.returncode, not_shown.decode(errors="replace")

    def _master(self, *options: str) -> list[str]:
        master = "-fN", "-oControlMaster=yes", "-oControlPersist=no", "-S", str(self._socket)
        return ["ssh", *master, "-oLogLevel=INFO", "-E", str(self._log), *options, *self._arguments]


class Connections:
    """The ssh connections of one command. Open them on the main thread, one at a time, since ssh may ask questions."""

    def __init__(self, user: str | None = None, is_verbose: bool = False) -> None:
        """`user` is the value of --ssh-user."""
        self._user = user
        self._is_verbose = is_verbose
        self._by_route: dict[tuple[str, ...], Connection | SshFailed] = {}
        self._watchdog: subprocess.Popen[bytes] | None = None
        self._directory: Path | None = None

    def users(self, host: str) -> list[str]:
        """Return the users to log in as. Try the second only if the login or sudo has refused the first."""
        if self._user:
            return [self._user]
        configured = self._settings([host]).get("user", "root")
        # Prefer a user that the configuration names, and otherwise root. `ssh -G` prints the local user's name if the
        # configuration names none.
        return [*dict.fromkeys(["root", configured] if configured == _local_user() else [configured, "root"])]

    def connect(self, host: str, user: str) -> Connection:
        """Return the connection to the host, which is opened at the first call. Raises SshFailed."""
        return self._connect(["-l", user, host])

    def log_in(self, host: str) -> Connection:
        """Return a connection as the first of the `users` whom the host accepts. Raises SshFailed."""
        refusals = []
        for user in self.users(host):
            try:
                return self.connect(host, user)
            except LoginRefused as error:
                refusals.append(str(error))
        raise LoginRefused(f"{'. '.join(refusals)}, or give another --ssh-user")

    def trace(self, line: str) -> None:
        """Print a line for --verbose."""
        if self._is_verbose:
            show(line)

    def close(self) -> None:
        """Close all connections, and delete their control sockets."""
        if self._watchdog is not None:
            self._watchdog.communicate()
            self._watchdog = None

    def _connect(self, destination: list[str], earlier_hops: str = "") -> Connection:
        settings = self._settings(["-J", earlier_hops, *destination] if earlier_hops else destination)
        route = (settings.get("hostname") or " ".join(destination), *(settings.get(key, "") for key in _ROUTE))
        if route not in self._by_route:
            self._by_route[route] = SshFailed("the jump hosts in your ssh configuration form a loop")
            stem = self._private_directory() / str(len(self._by_route))
            try:
                connection = Connection(destination, settings, stem, self._jump_host(settings.get("proxyjump", "")))
                connection.open(self.trace)
                self._by_route[route] = connection
            except SshFailed as error:
                self._by_route[route] = error
        if isinstance(found := self._by_route[route], SshFailed):
            raise found
        return found

    def _settings(self, destination: Sequence[str]) -> dict[str, str]:
        """Return the effective ssh configuration. It is empty after an error, which the attempt to connect then
        reports. ssh runs the commands of `Match exec` for this, which may ask the user to log in."""
        path = self._private_directory() / "settings.log"
        with (
            path.open("wb") as log,
            path.open("rb") as reader,
            spawn(["ssh", "-G", "-T", *destination], stdin=DEVNULL, stdout=PIPE, stderr=log) as process,
        ):
            printed, _ = wait_and_show(process, reader, destination[-1])
        lines = printed.decode(errors="surrogateescape").splitlines()
        return {key: value for key, _, value in (line.partition(" ") for line in lines)}

    def _jump_host(self, hops: str) -> Connection | None:
        earlier, _, last = hops.rpartition(",")
        if not (found := re.fullmatch(r"(?:(.+)@)?(\[.+\]|[^:]+)(?::(\d+))?", last)):
            return None
        user, host, port = found[1], found[2].strip("[]"), found[3]
        try:
            return self._connect([*["-l", user] * bool(user), *["-p", port] * bool(port), host], earlier)
        except SshFailed as error:  # not LoginRefused: trying another user on the machine would not help
            raise SshFailed(f"the connection to the jump host {host} failed: {error}") from None

    def _private_directory(self) -> Path:
        if self._directory is None:
            try:
                # The path of a socket has at most 104 bytes, and ssh expands some characters in it.
                parent = None if re.fullmatch(r"[\w/.-]{1,50}", tempfile.gettempdir(), re.ASCII) else "/tmp"
                self._directory = Path(tempfile.mkdtemp(prefix="raftkv-ssh-", dir=parent))
            except OSError as error:
                raise Failed(f"cannot create a directory for ssh's sockets: {error.strerror}; set TMPDIR") from None
            words = ["sh", "-c", _WATCHDOG, str(self._directory)]
            self._watchdog = spawn(words, stdin=PIPE, stdout=DEVNULL, stderr=DEVNULL, start_new_session=True)
        return self._directory


def _succeeds(words: Sequence[str]) -> bool:
    with spawn(words, stdin=DEVNULL, stdout=DEVNULL, stderr=DEVNULL) as process:
        try:
            return process.wait() == 0
        finally:
            process.terminate()


def _connect_timeout(settings: Mapping[str, str]) -> int:
    """Return ssh's ConnectTimeout. It includes the time for a ProxyCommand's own login, so the user may raise it."""
    configured = settings.get("connecttimeout", "")
    return max(int(configured), _CONNECT_S) if "proxycommand" in settings and configured.isdigit() else _CONNECT_S


def _local_user() -> str:
    """Return the local user's name as ssh finds it. `getpass.getuser` would trust the variables USER and LOGNAME."""
    import pwd  # imported here, because Windows lacks this module

    with suppress(KeyError):
        return pwd.getpwuid(os.getuid()).pw_name
    return ""
