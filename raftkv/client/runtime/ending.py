"""Detects that the caller is unwinding because of an interrupt or a cancellation.

A holder then waits only briefly for its release (`LeaseRenewer.release_timeout`), and the background thread does the
rest.
"""

__lazy_modules__ = ["asyncio"]

import asyncio
import sys
from collections.abc import Iterator


def is_ending() -> bool:
    """Whether the caller runs because of an interrupt or a cancellation, as `__exit__` or a `finally` block does. The
    cancellation with which `asyncio.timeout` and the like cause their TimeoutError does not count."""
    if (error := sys.exception()) is None:
        return False
    is_timeout = False
    for each in _with_contexts(error, None):
        if not (isinstance(each, Exception) or (is_timeout and isinstance(each, asyncio.CancelledError))):
            return True
        is_timeout = isinstance(each, TimeoutError) and not _is_cancelled()
    return False


def is_successful_exit() -> bool:
    """Whether the caller runs because of a `sys.exit()` that reports success, and that no interrupt has caused."""
    error = sys.exception()
    return isinstance(error, SystemExit) and not error.code and error.__context__ is None


def _is_cancelled() -> bool:
    """Whether the current task has been cancelled.

    The task itself has to be asked: if a cancelled task's cleanup times out, the TimeoutError shows no trace of the
    cancellation.
    """
    task = asyncio.current_task() if asyncio._get_running_loop() else None
    return task is not None and task.cancelling() > 0


def hidden_interrupt(
    error: BaseException | None, callers_error: BaseException | None
) -> KeyboardInterrupt | SystemExit | None:
    """Return the KeyboardInterrupt or SystemExit that was being handled when `error` was raised, as by a `finally`
    block that has failed.

    The search of the error's contexts stops at `callers_error`, which the client's caller was already handling. It
    skips a SystemExit that the program has converted with `raise ... from`, such as that of argparse.
    """
    is_converted = False
    for each in _with_contexts(error, callers_error):
        if isinstance(each, KeyboardInterrupt) or (isinstance(each, SystemExit) and not is_converted):
            return each
        is_converted = each.__suppress_context__
    return None


def _with_contexts(error: BaseException | None, end: BaseException | None) -> Iterator[BaseException]:
    seen = {id(end)}
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        error = error.__context__
