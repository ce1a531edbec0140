"""Checks the delays of jobs, and the arguments `keep` and `backoff` of a queue or a group."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from raftkv.client.arguments import Seconds, as_seconds, checked_ttl
from raftkv.client.errors import NOT_DONE, WrongType, WrongValue

DEFAULT_BACKOFF: Final = (1, 2, 4, 8, 16, 32, 60)


class WorkerOptions(NamedTuple):
    keep: int = 0
    """The seconds for which a result is kept, or 0 to keep no results."""
    backoff: tuple[int, ...] = ()
    """The retry delays in seconds, or empty for the default."""


NO_OPTIONS: Final = WorkerOptions()


def checked_options(keep: Seconds | None, backoff: Sequence[Seconds] | None) -> WorkerOptions:
    seconds = 0 if keep is None else checked_ttl(keep, "keep")
    if backoff is None:
        return WorkerOptions(seconds)
    if isinstance(backoff, str | bytes) or not isinstance(backoff, Sequence):
        raise WrongType(f"backoff must be a list of seconds, such as [5, 60, 600], not {type(backoff).__name__}")
    if not backoff:
        raise WrongValue("backoff must have at least one delay: [0] retries a job at once")
    return WorkerOptions(seconds, tuple(checked_delay(each, "a delay of backoff") or 0 for each in backoff))


def checked_delay(delay: Seconds, name: str = "delay") -> int | None:
    """Return the delay rounded up to whole seconds, or None if it is 0."""
    seconds = as_seconds(name, delay)
    if not seconds >= 0:
        raise WrongValue(f"{name} must be 0 or more seconds, not {seconds}; {NOT_DONE}")
    return checked_ttl(delay, name) if seconds else None


def retry_delay(failures: int, backoff: Sequence[int] = ()) -> int:
    """Return the seconds for which a job is delayed after this many failed attempts."""
    delays = backoff or DEFAULT_BACKOFF
    return delays[min(failures, len(delays)) - 1]
