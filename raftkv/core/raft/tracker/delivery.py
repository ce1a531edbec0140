"""Measures for how long a follower responds to heartbeats without receiving the entries that it lacks (stalls.py)."""

import math
from dataclasses import dataclass


@dataclass(slots=True)
class Delivery:
    """What a leader knows about the way of its entries, or of its snapshot, to one follower. Times are in seconds."""

    replied_at: float = -math.inf
    """When the follower's last reply to an AppendEntries arrived. A reply that says it is busy does not count, since
    the entries may be waiting there."""
    waited: float = 0.0
    """For how long the follower has responded since the last progress."""
    allowance: float = 0.0
    """For how long the pending bytes may travel on a slow link before the driver can see any of them arrive."""
    is_stalled: bool = False
    earlier_stalls: int = 0
    """`AppendEntriesReply.earlier_stalls` of the follower's last successful reply."""
    _awaited_index: int = 0
    """The first entry that the follower lacked at the last review; 0: none."""

    def restart(self) -> None:
        """Record progress: measure the time anew."""
        self.waited = 0.0
        self.allowance = 0.0
        self._awaited_index = 0

    def review(self, awaited_index: int, seconds: float) -> None:
        """Record the first entry that the follower lacks now (0: none), and for how long it has responded since the
        last review."""
        if awaited_index and awaited_index == self._awaited_index:
            self.waited += seconds
        else:
            self.restart()
            self._awaited_index = awaited_index

    def exceeds(self, timeout: float) -> bool:
        return self.waited >= timeout + self.allowance
