"""The values with which voters confirm a leader for its reads (ReadIndex; dissertation, 6.4, step 3).

A member adopts a term before it votes or acknowledges in it. So if a quorum has reported the leader's term since a read
arrived, no later leader had been elected when the read arrived. Unlike a heartbeat, such a report changes nothing at
either member. It needs neither the replica's lock nor the disk, and it is no evidence that either works: it extends no
lease, and does not count for CheckQuorum.
"""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Confirmation:
    """A member's statement that it follows the leader of `term`, and knows no later term."""

    term: int
    """0: the member confirms no leader."""
    incarnation: bytes


@dataclass(frozen=True, slots=True)
class ReadQuorum:
    """Who can confirm a leader that has committed an entry of its term."""

    term: int
    voters: dict[int, bytes]
    """Other voter -> the incarnation that has its vote. Voters that may have lost data are left out, and so are those
    that have not responded in this term."""
    needed: int
    """How many of them form a quorum, together with the leader if that is a voter."""

    def counts(self, peer: int, confirmation: Confirmation) -> bool:
        return confirmation.term == self.term and confirmation.incarnation == self.voters.get(peer)
