"""Lets the tests run with the compiled form of the package, too (scripts/test_compiled.sh).

A compiled module has fixed constants, and its objects have fixed attributes of fixed types. Tests that replace one are
left out there, since plain Python runs them.
"""

import sys
from typing import Any

import pytest

from raftkv.compiling import IS_COMPILED as IS_COMPILED

_REASON = "replaces a part of a compiled module"


def _is_compiled(thing: object) -> bool:
    """Whether this is a compiled module of the package, one of its classes, or an object of one."""
    owner = thing if isinstance(thing, type) else type(thing)
    module = thing if hasattr(thing, "__file__") else sys.modules.get(owner.__module__)
    name, file = getattr(module, "__name__", ""), getattr(module, "__file__", None) or ""
    return name.startswith("raftkv.") and file.endswith((".so", ".pyd"))


plain_only = pytest.mark.skipif(IS_COMPILED, reason=_REASON)


class Patches(pytest.MonkeyPatch):
    """Skips the test instead of replacing a part of a compiled module."""

    def setattr(self, target: Any, *arguments: Any, **more: Any) -> None:
        owner = sys.modules.get(target.rpartition(".")[0]) if isinstance(target, str) else target
        if _is_compiled(owner):
            pytest.skip(_REASON)
        super().setattr(target, *arguments, **more)
