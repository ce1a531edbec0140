"""setuptools' build backend, which for a wheel also compiles the modules that setup.py names if RAFTKV_COMPILE=yes.

If that is impossible, the build fails. Without the variable, and in an editable installation, all is plain Python.
"""

import os
import shlex
import shutil
import sys
import sysconfig
from pathlib import Path
from runpy import run_path
from typing import Any

from setuptools import build_meta
from setuptools.build_meta import (
    build_editable,
    build_sdist,
    get_requires_for_build_editable,
    get_requires_for_build_sdist,
    prepare_metadata_for_build_editable,
    prepare_metadata_for_build_wheel,
)

__all__ = [
    "build_editable",
    "build_sdist",
    "build_wheel",
    "get_requires_for_build_editable",
    "get_requires_for_build_sdist",
    "get_requires_for_build_wheel",
    "prepare_metadata_for_build_editable",
    "prepare_metadata_for_build_wheel",
]

run_path("raftkv/python_check.py")  # pip's own refusal does not say how to get a newer Python

SWITCH = "RAFTKV_COMPILE"
_COMPILER = ["mypy==2.5.0", "types-protobuf==7.37.0.20261227"]
"""Pinned: the code that mypyc generates, and the source that it accepts, change with its version and with the stubs."""
_WANTED = os.environ.pop(SWITCH, "") or "no"
"""Taken out of the environment, because setup.py runs in each step of a build, and must compile only in the last."""


def _compiles() -> bool:
    """Whether to compile. Ends the build if that is asked for and impossible."""
    if _WANTED not in ("yes", "no"):
        sys.exit(f"raftkv: {SWITCH} must be yes or no, not {_WANTED!r}")
    if _WANTED == "yes" and (missing := _missing()):
        sys.exit(f"raftkv: {SWITCH}=yes needs {missing}: install that, or unset {SWITCH} for plain Python")
    return _WANTED == "yes"


def _missing() -> str:
    compiler = shlex.split(os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc")[0]
    if sys.implementation.name != "cpython":
        return "CPython"
    if shutil.which(compiler) is None:
        return f"a C compiler ({compiler})"
    return "" if Path(sysconfig.get_path("include"), "Python.h").exists() else "Python's headers (Python.h)"


def get_requires_for_build_wheel(config_settings: Any = None) -> list[str]:
    return [*(_COMPILER if _compiles() else []), *build_meta.get_requires_for_build_wheel(config_settings)]


def build_wheel(wheel_directory: str, config_settings: Any = None, metadata_directory: str | None = None) -> str:
    os.environ[SWITCH] = "yes" if _compiles() else "no"
    return build_meta.build_wheel(wheel_directory, config_settings, metadata_directory)
