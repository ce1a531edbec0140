"""Makes a call raise NotApplied instead of ImportError if it needs a lazy import during interpreter shutdown.

Python can import nothing then. All calls are refused at that time anyway (worker.py), but a finalizer expects
`NotApplied`, and would get an ImportError from a feature that the program has not used before.
"""

import sys
from collections.abc import Callable
from functools import wraps
from types import FunctionType
from typing import Any

from raftkv.client.errors import NOT_DONE, NotApplied


def refuse_late_imports(kind: type) -> None:
    """Wrap the public methods and properties of a class. Call this at exit, so that earlier calls do not pay for it."""
    for name, member in [*vars(kind).items()]:
        if name.startswith("_"):
            continue
        if isinstance(member, FunctionType):
            setattr(kind, name, _refusing(member))
        elif isinstance(member, property) and member.fget:
            setattr(kind, name, member.getter(_refusing(member.fget)))


def _refusing(method: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(method)
    def call(*arguments: Any, **options: Any) -> Any:
        try:
            return method(*arguments, **options)
        except ImportError:
            if sys.is_finalizing():
                raise NotApplied(f"the interpreter is ending; {NOT_DONE}", "CANCELLED") from None
            raise

    return call
