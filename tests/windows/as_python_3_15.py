"""Lets raftkv run on Wine's Python 3.14. scripts/test_windows.sh installs this file as `sitecustomize`.

It skips the check of the version. And since 3.14 ignores `__lazy_modules__`, it lets a listed import fail without an
error, as an unused one does on 3.15. So nodes also start in an environment that has only grpcio.
"""

import builtins
import sys
from types import ModuleType


class Missing(ModuleType):
    __path__ = ()

    def __getattr__(self, name):
        return self


def import_or_defer(name, globals=None, locals=None, fromlist=(), level=0, original=builtins.__import__):
    try:
        return original(name, globals, locals, fromlist, level)
    except ModuleNotFoundError:
        if name in (globals or {}).get("__lazy_modules__", ()):
            return Missing(name)
        raise


if __name__ == "sitecustomize":
    sys.modules["raftkv.python_check"] = ModuleType("raftkv.python_check")
    builtins.__import__ = import_or_defer
