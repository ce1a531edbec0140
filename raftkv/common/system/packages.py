"""Decides whether this process does without a dependency that is not installed.

A clone runs with only grpcio and protobuf, as any gRPC project does. So its front doors allow fallbacks, and so does a
browser. All other programs refuse to start: a node in production must not be slow, or lack its metrics, by accident.
Programs import this module first, so it imports little.
"""

__lazy_modules__ = ["raftkv.common.system.shell"]

import os
import sys
from importlib.util import find_spec

from raftkv.common.system.shell import command

ROOT = os.path.realpath(f"{__file__}/../../../..")
OF_NODE = ("fastcrc", "h11", "bcrypt")
_EFFECTS = {
    "fastcrc": "checksums are slow",
    "h11": "HTTP is off",
    "bcrypt": "passwords are refused",
    "prompt_toolkit": "the prompt has no completion",
    "rich": "tables have no colours",
}
_missing = {"fastcrc"} if sys.platform == "emscripten" else set()  # fastcrc has no build for Pyodide


def allow_fallbacks() -> None:
    """Let this process do without the packages that are missing. Call this before importing the modules that ask
    `falls_back`."""
    _missing.update(name for name in _EFFECTS if sys.modules.get(name) is None and find_spec(name) is None)


def falls_back(package: str) -> bool:
    """Whether the package is missing, and this process does without it."""
    return package in _missing


def refuse_fallbacks() -> None:
    """Raise ModuleNotFoundError if a node in this process would do without a package."""
    for name in filter(falls_back, OF_NODE):
        raise ModuleNotFoundError(f"No module named {name!r}", name=name)


def describe_fallbacks(*packages: str) -> str:
    """Return one line that says what the lack of any of these packages causes, then "; " and how to install them. Empty
    if none is missing."""
    effects = ", ".join(f"{_EFFECTS[name]} (no {name})" for name in filter(falls_back, packages))
    return effects and f"{effects}; to install all packages, run {install_command('-e', ROOT)}"


def install_command(*requirements: str) -> str:
    """The shell command that installs packages for this interpreter. The environments of pipx and uv have no pip."""
    if os.path.exists(f"{sys.prefix}/pipx_metadata.json"):
        return command("pipx", "runpip", os.path.basename(sys.prefix), "install", *requirements)
    try:
        with open(f"{sys.prefix}/pyvenv.cfg", "rb") as file:
            is_uv = any(line.startswith(b"uv =") for line in file)
    except OSError:
        is_uv = False
    installer = (
        ["uv", "pip", "install", "--python", sys.executable] if is_uv else [sys.executable, "-m", "pip", "install"]
    )
    return command(*installer, *requirements)
