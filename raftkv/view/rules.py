"""The rules of the Raft paper that the web page, the playground's lessons and the lab quote.

docs/learning/paper.md has all rules, with the functions that implement them and the tests that prove them.
"""

from __future__ import annotations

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
        "A new leader knows nothing of its followers' logs. It first sends them only the entries of its own term.",
    ),
    # Figure 2: AppendEntries
    "AppendEntries 1": Rule("5.1", "Refuse the request of a leader whose term has passed."),
    "AppendEntries 2": Rule(
        "5.3", "Refuse entries if this log lacks the entry before them, or has one of another term there."
    ),
    "AppendEntries 3": Rule(
        "5.3",
        "If an entry has another term than the new entry at the same index, delete it and all that follow. Otherwise "
        "delete nothing.",
    ),
    "AppendEntries 4": Rule("5.3", "Append the entries that this log does not have yet."),
    "AppendEntries 5": Rule(
        "5.3", "Commit what the leader has committed, but only up to the last entry that this request has verified."
    ),
    # Figure 2: RequestVote
    "RequestVote 1": Rule("5.1", "Refuse the vote to a candidate whose term has passed."),
    "RequestVote 2": Rule(
        "5.2, 5.4.1",
        "Vote once in a term, and only for a candidate whose log is at least as up-to-date as the voter's.",
    ),
    # Figure 2: rules for servers
    "All servers 2": Rule(
        "5.1", "On a message of a later term, a member of any role adopts this term and becomes a follower."
    ),
    "Followers 1": Rule(
        "5.2", "A follower sends no requests of its own. It only responds to those of leaders and candidates."
    ),
    "Followers 2": Rule(
        "5.2", "If a follower hears no leader and grants no vote for an election timeout, it starts an election."
    ),
    "Candidates 1": Rule(
        "5.2",
        "A candidate begins a new term, votes for itself, sets a new timeout and asks all others for their votes.",
    ),
    "Candidates 2": Rule("5.2", "The votes of a majority make a candidate the leader."),
    "Candidates 3": Rule("5.2", "If another member leads this term already, the candidate follows it."),
    "Candidates 4": Rule("5.2", "If nobody wins before the timeout, a candidate begins the next election."),
    "Leaders 1": Rule(
        "5.2", "A new leader sends heartbeats to all followers at once, and then so often that no follower times out."
    ),
    "Leaders 2": Rule(
        "5.3",
        "A leader appends each write of a client to its log, and responds to the client once the entry is applied.",
    ),
    "Leaders 3": Rule(
        "5.3", "A leader sends each follower the missing entries. If they are refused, it tries earlier ones."
    ),
    "Leaders 4": Rule(
        "5.3, 5.4.2",
        "A leader commits an entry of its own term once a majority has it, and with it all entries before.",
    ),
    # Figure 3: what always holds
    "Election Safety": Rule("5.2", "A term has at most one leader."),
    "Leader Append-Only": Rule("5.3", "A leader only adds to its log."),
    "Log Matching": Rule("5.3", "If two logs have an entry of the same index and term, they are equal up to there."),
    "Leader Completeness": Rule("5.4", "Every later leader has all committed entries."),
    "State Machine Safety": Rule("5.4.3", "No two members apply different entries at the same index."),
    # Figure 13: InstallSnapshot
    "InstallSnapshot 6": Rule("7", "A log that has the snapshot's last entry stays as it is."),
    "InstallSnapshot 7 and 8": Rule(
        "7", "Any other log is discarded. The state machine and the configuration become those of the snapshot."
    ),
    # Sections of the paper
    "Terms": Rule("5.1", "Terms are numbered one after the other, and every message has the term of its sender."),
    "Random timeouts": Rule(
        "5.2", "Election timeouts are random, so that two members seldom become candidates at the same time."
    ),
    "Skipping a term": Rule(
        "5.3",
        "A follower that refuses entries names the term of its conflicting entry, and the first index of that term. "
        "So the leader skips the whole term.",
    ),
    "Up-to-date logs": Rule(
        "5.4.1", "The log whose last entry has the later term is more up-to-date; in the same term, the longer log."
    ),
    "Entries of earlier terms": Rule(
        "5.4.2",
        "An entry of an earlier term is not committed just because a majority has it: a later leader may still "
        "replace it (figure 8).",
    ),
    "Majorities overlap": Rule(
        "5.4.3", "Two majorities share a member. So one of those who elect a leader has every committed entry."
    ),
    "Crashed followers": Rule("5.5", "The leader repeats requests until they get a response. Requests are idempotent."),
    "Membership changes": Rule(
        "6", "raftkv changes one member at a time, as the dissertation describes (4.1), not by joint consensus."
    ),
    "Snapshots for followers": Rule("7", "A follower that needs deleted entries gets the leader's snapshot instead."),
    "No-op": Rule(
        "8", "A new leader appends a no-op entry. Once it is committed, the leader knows what was committed before."
    ),
    # The dissertation
    "Leadership transfer": Rule(
        "diss. 3.10",
        "The leader stops taking writes, brings a follower up to date, and tells it to begin an election at once.",
    ),
    "Latest configuration": Rule(
        "diss. 4.1",
        "A configuration counts as soon as it is in the log. Until it is committed, the next change is refused.",
    ),
    "Learners": Rule("diss. 4.2.1", "A new member first gets the log, and its vote when it has caught up."),
    "Removed leader": Rule(
        "diss. 4.2.2", "A leader that removes itself leads on, without counting itself, until the removal is committed."
    ),
    "Disruptive candidates": Rule(
        "diss. 4.2.3",
        "A member that still hears its leader refuses to vote, and does not adopt a candidate's later term.",
    ),
    "CheckQuorum": Rule("diss. 6.2", "A leader steps down if no majority has responded to it for an election timeout."),
    "Sessions": Rule(
        "diss. 6.3",
        "Clients number their writes. A write that arrives again gets the first result, and is not applied again.",
    ),
    "ReadIndex": Rule(
        "diss. 6.4",
        "Before serving a read, a leader checks that a majority still follows it. The read adds no log entry.",
    ),
    "Leases": Rule(
        "diss. 6.4.1", "While a majority has promised to let no other leader serve, the leader serves reads by itself."
    ),
    "Pre-vote": Rule(
        "diss. 9.6",
        "A member first asks whether the others would vote for it, and begins a new term only if a majority would.",
    ),
}
"""What the paper calls a rule, or what it is about -> the rule."""
