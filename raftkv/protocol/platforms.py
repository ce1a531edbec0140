"""What a node needs of its platform. Programs import this module first, so it imports little."""

from __future__ import annotations

import sys
from importlib.util import find_spec

PURE_PYTHON = "protobuf runs without its C extension, so requests take many times as long"
PURE_PYTHON_ADVICE = (
    "unset PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION, or build the extension (pip install --force-reinstall --no-binary "
    "protobuf protobuf), or use a Python for which protobuf has a wheel: one with glibc, and not free-threaded"
)


class Unsupported(ImportError):
    """A node can't run on this system."""


def require_posix() -> None:
    """Call this before importing any part of a node. Raises Unsupported."""
    if sys.platform.startswith("win") or find_spec("fcntl") is None:
        raise Unsupported("nodes and their tools do not run on Windows, only clients do: use WSL or a container")


def has_pure_python_protobuf() -> bool:
    from google.protobuf.internal import api_implementation

    return bool(api_implementation.Type() == "python")
