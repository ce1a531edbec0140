"""Describes a part of a member that has periodic work, or has to be stopped.

The server, the APIs and the node each have one list of their parts. The parts tick and stop in the order of that list.
"""

from collections.abc import Callable
from typing import NamedTuple


class Part(NamedTuple):
    tick: Callable[[], None] = lambda: None
    """Does the periodic work, in the thread *ticks*. It must never wait for the disk."""
    has_work: Callable[[], bool] = lambda: False
    """Whether the part needs frequent ticks even while the member has no requests, entries or elections."""
    stop: Callable[[], None] = lambda: None
    """Called after the replica has stopped, even if the node has not started."""
