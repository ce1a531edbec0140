"""Marks for tests that need what macOS or Windows lacks, and imitations of other systems."""

import socket
import sys

import pytest


def _has_more_loopback_addresses():
    try:
        socket.create_server(("127.0.0.2", 0)).close()
    except OSError:
        return False
    return True


IS_LINUX = sys.platform == "linux"
IS_WINDOWS = sys.platform == "win32"
needs_posix = pytest.mark.skipif(IS_WINDOWS, reason="needs POSIX's signals, file modes, links or limits")
needs_linux = pytest.mark.skipif(not IS_LINUX, reason="needs /proc or prlimit")
needs_loopback_addresses = pytest.mark.skipif(
    not IS_LINUX and not _has_more_loopback_addresses(), reason="127.0.0.2 is no address of this machine"
)

MACOS = """
import asyncio, ctypes.util, select, socket, ssl, subprocess, sys, _socket
sys.platform = "darwin"
for module, name in (socket, "TCP_USER_TIMEOUT"), (select, "epoll"):
    vars(module).pop(name, None)
socket.socket.send = lambda self, data, flags=0: _socket.socket.send(self, data, flags & ~socket.MSG_DONTWAIT)
"""
"""The start of a program. XNU's sosendcheck waits for a blocking socket's buffer in spite of MSG_DONTWAIT."""

WINDOWS = """
    import asyncio, os, select, selectors, signal, socket, subprocess, sys, time
    sys.modules.update(dict.fromkeys(["fcntl", "termios", "tty", "pty", "resource", "pwd", "grp", "readline"]))
    LACKS = {
        os: "fork register_at_fork pread pwrite fdatasync posix_fadvise getuid geteuid killpg setsid ctermid "
        "tcgetpgrp getpgrp fpathconf fchmod O_DIRECTORY O_NOCTTY O_CLOEXEC O_NONBLOCK",
        select: "poll epoll POLLIN POLLOUT",
        selectors: "PollSelector EpollSelector",
        signal: "SIGHUP SIGQUIT SIGKILL SIGUSR1 SIGUSR2 SIGPIPE SIGSTOP SIGCONT SIGWINCH SIGALRM pthread_sigmask",
        socket: "MSG_DONTWAIT MSG_NOSIGNAL TCP_USER_TIMEOUT SO_REUSEPORT",
        time: "clock_gettime CLOCK_BOOTTIME CLOCK_MONOTONIC",
    }
    for module, names in LACKS.items():
        for name in names.split():
            vars(module).pop(name, None)
"""
"""Likewise. It hides the modules and names that Python lacks on Windows."""
