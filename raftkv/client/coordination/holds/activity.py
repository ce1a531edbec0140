"""What a holder reports to the leader with the renewals of its lease, for DOCTOR and the metrics."""

from collections.abc import Callable
from typing import NamedTuple

from raftkv.wire.raft_pb2 import HoldReport


class Activity(NamedTuple):
    """What a client is doing with a job or a lock, and for how long. raft.proto explains the states."""

    state: HoldReport.State
    seconds: float = 0.0


type Reporter = Callable[[], Activity | None]
"""Returns the current activity, or None if it is unknown. The background thread calls it, so it must not block."""
