"""How a client describes its process to a member. The description never affects permissions, since any client can make
it up.
"""

import os
import socket
import sys
from typing import Final, NamedTuple, Self
from urllib.parse import quote, unquote_to_bytes

from raftkv.common.protocol.operations import MAX_PROCESS_BYTES
from raftkv.version import __version__

HEADER: Final = "raftkv-client"
"""The header with the fields of `ClientIdentity`, percent-encoded and separated by spaces."""
MAX_HEADER_BYTES: Final = 500
_FIELD_BYTES: Final = 64
BYTES_PER_OPERATION: Final = 10 << 10
"""When clients are ranked by their load, this many transferred bytes count as one more operation."""


class ClientIdentity(NamedTuple):
    host: str = ""
    pid: int = 0
    program: str = ""
    library: str = ""


class Program(NamedTuple):
    """A user and a program's name. Client processes that share both are shown as one group, on whichever hosts they
    run."""

    user: str
    name: str

    @classmethod
    def of(cls, user: str, program: str, library: str) -> Self:
        """Return a client's `Program`. A client that names none, such as one of etcd's, is known by its library."""
        return cls(user, program or library or "an unknown program")


def own_header() -> tuple[str, str]:
    """Return the name and value of the header that describes this process. It is not cached, since the process may
    fork."""
    fields = socket.gethostname(), str(os.getpid()), _program(), f"raftkv/{__version__}"
    return HEADER, " ".join([quote(field.encode(errors="replace")[:_FIELD_BYTES]) for field in fields])


def _program() -> str:
    """Return the name of the running script or package. It never includes an argument, which may be a secret."""
    path = "".join(getattr(sys, "argv", ())[:1])
    spec = getattr(sys.modules.get("__main__"), "__spec__", None)
    name = os.path.basename(path)
    if name == "__main__.py":
        return getattr(spec, "parent", "") or os.path.basename(os.path.dirname(path))
    return "python" if name in ("", "-", "-c", "-m") else name


def parse_identity(header: bytes, user_agent: bytes) -> ClientIdentity:
    """Parse a client's header, which may have any bytes. Without the header, only the library is known, by
    `user_agent`."""
    host, pid, program, library, *_ = [*map(unquote_to_bytes, header.split(b" ", 4)), b"", b"", b""]
    number = int(pid) if pid.isdigit() and len(pid) <= 10 else 0
    return ClientIdentity(as_text(host), number, as_text(program), as_text(library or user_agent.partition(b" ")[0]))


def as_text(data: bytes, limit: int = _FIELD_BYTES) -> str:
    """Make a client's bytes safe for a line of a log or a terminal."""
    text = data[:limit].decode(errors="replace")
    return text if text.isprintable() else "".join([each if each.isprintable() else "?" for each in text])


def process_name(host: str, pid: int) -> str:
    """Return the name of a process as a lease records it."""
    return f"{host}, process {pid}"


def describe_client(address: str, host: str, pid: int, program: str, library: str) -> str:
    if pid:
        return f"{process_name(host, pid)} ({program}) at {address}"
    return f"{address} ({library})" if library else address


def show_process(process: bytes, program: str = "") -> str:
    return as_text(process, MAX_PROCESS_BYTES) + (f" ({program})" if program else "")
