"""The rules of the Raft paper that the web page, the playground's lessons and the lab quote.

docs/learning/paper.md has all rules, with the functions that implement them and the tests that prove them.
"""

from typing import Final, NamedTuple


class Rule(NamedTuple):
    section: str
    """The sections of the paper that explain it, such as "5.3"; "diss. 6.4" is a section of the dissertation."""
    text: str
    """The rule in our own words."""


RULES: Final = {
    # Figure 2: state
    "Persistent state": Rule("5.1", "Term, vote and log are on the disk before a member responds."),
    "Volatile state": Rule("5.3", "The commit index and the applied index never decrease."),
    "Leader's state": Rule(
        "5.3",
        "A new leader does not know which entries its followers have. At first, it sends them only the entries of its "
        "own term.",
    ),
    # Figure 2: AppendEntries
    "AppendEntries 1": Rule(
        "5.1", "Reject the request if the leader's term is lower than the receiver's current term."
    ),
    "AppendEntries 2": Rule(
        "5.3",
        "Reject the new entries if the entry that precedes them is missing from the receiver's log, or has a different "
        "term there.",
    ),
    "AppendEntries 3": Rule(
        "5.3",
        "If an existing entry has the same index as a new entry but a different term, delete it and all entries after "
        "it. Otherwise delete nothing.",
    ),
    "AppendEntries 4": Rule("5.3", "Append the entries that are not in the receiver's log yet."),
    "AppendEntries 5": Rule(
        "5.3",
        "Advance the commit index to the leader's commit index, but not beyond the last entry that this request has "
        "shown to match the leader's log.",
    ),
    # Figure 2: RequestVote
    "RequestVote 1": Rule("5.1", "Deny the vote if the candidate's term is lower than the voter's current term."),
    "RequestVote 2": Rule(
        "5.2, 5.4.1",
        "Vote for at most one candidate in each term, and only if its log is at least as up-to-date as the voter's.",
    ),
    # Figure 2: rules for servers
    "All servers 2": Rule(
        "5.1",
        "When a member in any role receives a message with a higher term, it adopts that term and becomes a follower.",
    ),
    "Followers 1": Rule(
        "5.2", "A follower sends no requests of its own. It only responds to those of leaders and candidates."
    ),
    "Followers 2": Rule(
        "5.2",
        "A follower starts an election if it has neither heard from the leader nor granted a vote for an election "
        "timeout.",
    ),
    "Candidates 1": Rule(
        "5.2",
        "A candidate increments its term, votes for itself, resets its election timer, and requests votes from all "
        "other members.",
    ),
    "Candidates 2": Rule("5.2", "A candidate becomes the leader when a majority has voted for it."),
    "Candidates 3": Rule("5.2", "A candidate becomes a follower when it hears from a leader of its current term."),
    "Candidates 4": Rule("5.2", "If the election times out without a winner, the candidate starts a new election."),
    "Leaders 1": Rule(
        "5.2",
        "A new leader immediately sends heartbeats to all followers, and repeats them often enough that no follower "
        "times out.",
    ),
    "Leaders 2": Rule(
        "5.3", "A leader appends each client write to its log, and responds to the client once the entry is applied."
    ),
    "Leaders 3": Rule(
        "5.3",
        "A leader sends each follower the entries that the follower lacks. If the follower rejects them, the leader "
        "retries from an earlier index.",
    ),
    "Leaders 4": Rule(
        "5.3, 5.4.2",
        "A leader commits an entry from its own term once a majority has stored it. This also commits all earlier "
        "entries.",
    ),
    # Figure 3: what always holds
    "Election Safety": Rule("5.2", "A term has at most one leader."),
    "Leader Append-Only": Rule("5.3", "A leader only appends to its log. It never overwrites or deletes entries."),
    "Log Matching": Rule(
        "5.3",
        "If two logs contain an entry with the same index and term, they are identical up to and including that entry.",
    ),
    "Leader Completeness": Rule(
        "5.4", "Once an entry is committed, the leaders of all later terms have it in their logs."
    ),
    "State Machine Safety": Rule("5.4.3", "No two members apply different entries at the same index."),
    # Figure 13: InstallSnapshot
    "InstallSnapshot 6": Rule(
        "7", "If the follower's log contains the last entry that the snapshot covers, the follower keeps its log."
    ),
    "InstallSnapshot 7 and 8": Rule(
        "7",
        "If the follower's log lacks the last entry that the snapshot covers, the follower discards its log, and loads "
        "its state machine and the cluster's configuration from the snapshot.",
    ),
    # Sections of the paper
    "Terms": Rule("5.1", "Terms are numbered consecutively, and every message carries its sender's term."),
    "Random timeouts": Rule(
        "5.2", "Election timeouts are random, so that two members seldom become candidates at the same time."
    ),
    "Skipping a term": Rule(
        "5.3",
        "A follower that rejects entries reports the term of its conflicting entry, and the first index of that term. "
        "The leader can then go back by a whole term instead of one entry at a time.",
    ),
    "Up-to-date logs": Rule(
        "5.4.1",
        "Of two logs, the one whose last entry has the higher term is more up-to-date. If those terms are equal, the "
        "longer log is more up-to-date.",
    ),
    "Entries of earlier terms": Rule(
        "5.4.2",
        "An entry of an earlier term is not committed just because a majority has it: a later leader may still "
        "replace it (figure 8).",
    ),
    "Majorities overlap": Rule(
        "5.4.3",
        "Any two majorities have a member in common. So each committed entry is stored on at least one of the members "
        "that elect a new leader.",
    ),
    "Crashed followers": Rule(
        "5.5", "The leader retries a request until the follower responds. This is safe because requests are idempotent."
    ),
    "Membership changes": Rule(
        "6",
        "raftkv adds or removes one member at a time, as section 4.1 of the dissertation describes. It does not use "
        "joint consensus.",
    ),
    "Snapshots": Rule(
        "7",
        "Each member independently saves a snapshot of its applied state, and then deletes the entries that the "
        "snapshot covers.",
    ),
    "Snapshots for followers": Rule(
        "7", "If a follower needs entries that the leader has already deleted, the leader sends its snapshot instead."
    ),
    "No-op": Rule(
        "8",
        "A new leader appends a no-op entry. Once that entry is committed, the leader knows that all earlier entries "
        "in its log are committed too.",
    ),
    # The dissertation
    "Leadership transfer": Rule(
        "diss. 3.10",
        "The leader stops accepting writes, brings a follower up to date, and tells that follower to start an election "
        "immediately.",
    ),
    "Latest configuration": Rule(
        "diss. 4.1",
        "A member uses a new configuration as soon as it is in the member's log. The leader rejects further membership "
        "changes until that configuration is committed.",
    ),
    "Learners": Rule(
        "diss. 4.2.1",
        "A new member joins as a learner, which receives the log but does not vote. It becomes a voter when it has "
        "caught up.",
    ),
    "Removed leader": Rule(
        "diss. 4.2.2",
        "A leader that removes itself remains the leader until the removal is committed, but does not count itself "
        "towards a majority.",
    ),
    "Disruptive candidates": Rule(
        "diss. 4.2.3",
        "A member that has recently heard from its leader does not vote for a candidate, and does not adopt the "
        "candidate's higher term.",
    ),
    "CheckQuorum": Rule("diss. 6.2", "A leader steps down if no majority has responded to it for an election timeout."),
    "Sessions": Rule(
        "diss. 6.3",
        "Each client gives its writes sequence numbers. The cluster responds to a duplicate write with the original "
        "result, and does not apply it again.",
    ),
    "ReadIndex": Rule(
        "diss. 6.4",
        "Before serving a read, a leader checks that a majority still follows it. The read adds no log entry.",
    ),
    "Leases": Rule(
        "diss. 6.4.1",
        "A majority promises that no other leader will serve requests for a certain time. During that time, the leader "
        "serves reads without contacting its followers.",
    ),
    "Pre-vote": Rule(
        "diss. 9.6",
        "A member first asks whether the others would vote for it, and begins a new term only if a majority would.",
    ),
}
"""The rules, by their names in the paper or by their topics."""
