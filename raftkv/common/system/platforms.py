"""What a node needs of its platform. Programs import this module first, so it imports little."""

import sys
from importlib.util import find_spec

IS_WINDOWS = sys.platform == "win32"
HAS_DESKTOP = sys.platform in ("darwin", "win32")
"""Whether the system always has a graphical desktop."""
SYSTEM_WARNINGS = ["on Windows, nodes are for learning and development; use Linux in production"] if IS_WINDOWS else []
"""What a node says about this system when it starts."""
PURE_PYTHON = "protobuf runs without its C extension, so requests take many times as long"
PURE_PYTHON_ADVICE = (
    "unset PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION, or build the extension (pip install --force-reinstall --no-binary "
    "protobuf protobuf), or use a Python for which protobuf has a wheel: one with glibc, and not free-threaded"
)


class Unsupported(ImportError):
    """A program can't run on this system."""


def require_posix(program: str = "this program") -> None:
    """Call this before importing a program that does not run on Windows. Raises Unsupported."""
    if IS_WINDOWS or find_spec("fcntl") is None:
        raise Unsupported(f"{program} does not run on Windows: use WSL (wsl --install) or a container")


def has_pure_python_protobuf() -> bool:
    from google.protobuf.internal import api_implementation

    return bool(api_implementation.Type() == "python")
