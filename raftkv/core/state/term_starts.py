"""Remembers how the latest terms began, so that a member can tell whether a snapshot continues its own log.

A voter whose directory was put back to an older copy may vote twice, so a term may have two leaders. Their entries have
the same terms and indexes, but their NO-OPs differ (`TermSettings.cluster_id`).
"""

from typing import Final, NamedTuple
from zlib import crc32

from raftkv.core.raft.types import Entry, LogPosition

_KEPT_TERMS: Final = 1000


class TermStart(NamedTuple):
    """The first entry of a term."""

    term: int
    first_index: int
    checksum: int
    """The CRC-32 of the entry's payload."""


TermStarts = tuple[TermStart, ...]
"""The starts of the latest terms, in the order of the log. Members that were upgraded at different times know different
numbers of them."""


def with_start(starts: TermStarts, entry: Entry) -> TermStarts:
    return (*starts[1 - _KEPT_TERMS :], TermStart(entry.term, entry.index, crc32(entry.payload)))


def has_another_term_at(starts: TermStarts, position: LogPosition) -> bool:
    """Whether `starts` show that their log has a term other than `position.term` at `position.index`. The log is
    assumed to reach that index."""
    terms = [start.term for start in starts if start.first_index <= position.index]
    return bool(terms) and terms[-1] != position.term


def show_two_leaders(starts: TermStarts, others: TermStarts) -> bool:
    """Whether a term begins with different entries in the two logs."""
    by_term = {start.term: start for start in starts}
    return any(by_term.get(other.term, other) != other for other in others)
