"""Shows what ssh writes to a file while it waits for the user, such as the link of a single sign-on.

What ssh prints just before it exits is left to the caller, which may report it as an error, or try another user.
"""

import subprocess
import sys
from contextlib import suppress
from typing import IO, Final

_POLL_S: Final = 0.5


def show(line: str) -> None:
    with suppress(OSError):
        sys.stderr.write(f"{line}\n")
        sys.stderr.flush()


def wait_and_show(process: subprocess.Popen[bytes], output: IO[bytes], host: str) -> tuple[bytes, bytes]:
    """Wait for the process, and meanwhile print what it appends to `output`. Returns its standard output, if that is a
    pipe, and the rest of `output`, which was not printed."""
    pending = b""
    try:
        while True:
            with suppress(subprocess.TimeoutExpired):
                return process.communicate(timeout=_POLL_S)[0] or b"", pending + output.read()
            # Text is printed one poll after it was read, so the error that a process writes just before it exits is not
            # printed. A line without a newline is printed once it has stopped growing, so that a link is not cut in
            # two.
            new = output.read()
            end = pending.rfind(b"\n") + 1 if new else len(pending)
            for line in pending[:end].decode(errors="replace").splitlines():
                show(f"{host}| {line}")
            pending = pending[end:] + new
    finally:
        process.terminate()
