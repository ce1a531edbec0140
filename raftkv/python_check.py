"""Exits if Python is too old, and prints a command that installs a newer one. Entry points import this module first.

pip checks Python's version for an installed package, but nothing does for a git clone. This file and __init__.py use
only the syntax of Python 3.6, so that it can run the check.
"""

__lazy_modules__ = ["contextlib", "shlex", "shutil", "subprocess"]

import os
import shlex
import shutil
import subprocess
import sys
from contextlib import suppress

_OLDEST = (3, 15)


def _uv_command() -> str:
    """Return a command that runs uv on this machine, as `uv_command` in scripts/internal/lib.sh does."""
    if shutil.which("uv"):
        return "uv"
    if shutil.which("pipx"):
        return "pipx run uv"
    if shutil.which("apt-get"):
        sudo = "sudo " if os.geteuid() else ""
        return f"{sudo}apt-get update && {sudo}apt-get install -y pipx && pipx run uv"
    return "curl -LsSf https://astral.sh/uv/install.sh | sh && ~/.local/bin/uv"


def _venv_command(version: str) -> str:
    """Return a command that makes an environment, with the machine's own Python if it has that version."""
    for python in shutil.which(f"python{version}"), os.path.expanduser(f"~/.local/bin/python{version}"):
        with suppress(OSError):  # run it, since a version manager's shim may lack that version
            if python and subprocess.call([python, "-c", "import ensurepip"], stderr=subprocess.DEVNULL) == 0:
                return f"{shlex.quote(python)} -m venv"
    return f"{_uv_command()} venv --seed --allow-existing --python {version}"


def _advice(version: str) -> str:
    if os.name == "nt":
        return f"use `py -{version}`, which this installs: winget install Python.Python.{version}"
    root = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
    if os.path.basename(root).startswith("pip-req-build-"):  # pip's temporary copy of an archive, which it will delete
        return f"repeat this after: {_venv_command(version)} ~/.venv-{version} && . ~/.venv-{version}/bin/activate"
    clone = shlex.quote(root)
    if os.path.isdir(f"{root}/.venv/lib/python{version}"):
        return f"run: . {clone}/.venv/bin/activate"
    # Not .venv, which may be the user's own.
    environment = f"{clone}/.venv-{version}"
    if os.path.exists(f"{root}/.venv-{version}/bin/raftkv"):
        return f"run: . {environment}/bin/activate"
    return f"run: {_venv_command(version)} {environment} && . {environment}/bin/activate && pip install -e {clone}"


if sys.version_info < _OLDEST:
    _wanted = "{}.{}".format(*_OLDEST)
    _found = "{}.{}".format(*sys.version_info)
    sys.exit(f"raftkv needs Python {_wanted} or newer, but {sys.executable} is Python {_found}; {_advice(_wanted)}")
