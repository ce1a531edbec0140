"""Makes the methods of the blocking classes (`Lock`) from those of the asyncio classes (`AsyncLock`).

A blocking object holds its asyncio twin, and runs the twin's coroutines on the client's event loop (portal.py). The
methods made here have the parameters, types and docstrings of the originals, also for a type checker.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Coroutine
from functools import partial, update_wrapper
from typing import Any, Concatenate, ForwardRef, Generic, ParamSpec, TypeVar

from raftkv.client.portal import Portal

P = ParamSpec("P")
T = TypeVar("T")
A = TypeVar("A")


class Blocking(Generic[A]):
    """The base of the blocking twin of the class `A`."""

    def __init__(self, portal: Portal, twin: A) -> None:
        self._portal = portal
        self._twin = twin

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        own_methods(cls)


def own_methods(cls: type[T]) -> type[T]:
    """Give the methods that were made here the name of their new class, under which pickle looks for them."""
    for name, method in vars(cls).items():
        if hasattr(method, "__signature__"):
            method.__module__, method.__qualname__ = cls.__module__, f"{cls.__name__}.{name}"
    return cls


def like(method: Callable[..., Any]) -> Callable[[T], T]:
    """`functools.wraps` without `__wrapped__`, by which a Mock would take a blocking method for a coroutine."""

    def describe(call: Any) -> Any:
        update_wrapper(call, method)
        del call.__wrapped__
        call.__signature__ = inspect.signature(method)
        hints = method.__annotations__.items()  # `get_type_hints` must look up their names in the method's module
        call.__annotations__ = {name: ForwardRef(hint, module=method.__module__) for name, hint in hints}
        return call

    return describe


def blocking(
    method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]],
    undo: Callable[[Any, Any], Coroutine[Any, Any, object]] | None = None,
) -> Callable[Concatenate[Any, P], T]:
    """A method that waits for this one of the twin. `undo` gets the twin and the result, as in `Portal.run`."""

    @like(method)
    def call(self: Blocking[Any], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._portal.run(method(self._twin, *args, **kwargs), undo and partial(undo, self._twin))

    return call


def delegated(method: Callable[Concatenate[Any, P], T]) -> Callable[Concatenate[Any, P], T]:
    """A method that calls this one of the twin, which must be safe from any thread."""

    @like(method)
    def call(self: Blocking[Any], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return method(self._twin, *args, **kwargs)

    return call


def wrapped(
    method: Callable[Concatenate[Any, P], A], wrap: Callable[[Portal, A], T]
) -> Callable[Concatenate[Any, P], T]:
    """Like `delegated`, for a method that returns an asyncio object. `wrap` makes the blocking twin of that."""

    @like(method)
    def call(self: Blocking[Any], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return wrap(self._portal, method(self._twin, *args, **kwargs))

    signature = inspect.signature(method)  # for `help`
    vars(call)["__signature__"] = signature.replace(return_annotation=signature.return_annotation.removeprefix("Async"))
    if not inspect.isfunction(wrap):
        call.__annotations__["return"] = wrap
    return call


def forwarded(twin_property: Any) -> Any:
    """A property that reads this one of the twin. Annotate it: type checkers disagree on the type of the argument."""
    return property(lambda self: twin_property.fget(self._twin), doc=twin_property.__doc__)
