"""Checks that a node keeps what its messages promise, so that a story ends at the mistake and not at its later harm.

A violation here is a step that no correct node may take. Any other departure from figure 2 is only a hint. If that
departure does harm, properties.py or progress.py finds the harm.
"""

from raftkv.lab.interface import FOLLOWER, LEADER, AppendEntries, AppendReply, Effects, Entry, RequestVote
from raftkv.lab.part2.interface import Reply, Request
from raftkv.lab.properties import Properties, State, Violation, names


def _entries_held(node: State, request: AppendEntries) -> int:
    """How many of the request's first entries are in the node's log."""
    own = tuple(node.log[request.prev_log_index + 1 :][: len(request.entries)])
    if own == request.entries:
        return len(own)
    return next((count for count, entry in enumerate(own) if entry != request.entries[count]), len(own))


class Promises:
    def __init__(self, states: dict[int, State], properties: Properties) -> None:
        self._states = states
        self._properties = properties
        self._votes: dict[tuple[int, int], int] = {}
        """(voter, term) -> candidate. A node's vote for itself is recorded only once it leads, since no other node
        counts that vote."""
        self._candidacies: set[tuple[int, int]] = set()
        self._acknowledged: dict[tuple[int, int], list[Entry]] = {}
        """(follower, term) -> the longest log that it has acknowledged."""
        self._sent_term: dict[int, int] = {}
        self._reads_at_last_message: dict[int, int] = {}
        self.hints: dict[str, str] = {}
        """The text of each hint -> the rule that it concerns."""

    def hint(self, rule: str, text: str) -> None:
        self.hints[text] = rule

    def check_restart(self, node: State) -> None:
        id = node.id
        rule = "Persistent state"
        for voter, term in self._votes:
            if voter == id and (term > node.term or (term == node.term and node.vote is None)):
                raise Violation(rule, f"S{id} has forgotten its vote in term {term}.")
        for follower, term in self._acknowledged:
            if follower == id and term >= node.term:
                self._check_acknowledged(node, term, rule)
        if node.term < self._sent_term.pop(id, 0):
            self.hint(rule, "A node forgets a term in which it has sent a message.")
        self._properties.check_commit_is_final(rule)

    def check_request(
        self, before: State, node: State, peer: int, request: Request, reply: Reply, effects: Effects
    ) -> None:
        """Check the node's reply and state after it has handled a request."""
        id = node.id
        self._reads_at_last_message[id] = len(self._properties.reads)
        if reply.term != node.term and not before.term <= reply.term == request.term < node.term:
            self.hint("Terms", "A node replies with another term than its current one.")
        self._sent_term[id] = node.term
        if reply[1]:
            if request.term < before.term:
                rule = "RequestVote 1" if isinstance(request, RequestVote) else "AppendEntries 1"
                raise Violation(rule, f"S{id} says yes to a request of term {request.term}, which is over.")
            if node.term < request.term:
                raise Violation(
                    "All servers 2", f"S{id} says yes in term {request.term}, but stays in term {node.term}."
                )
        elif node.term < request.term:
            self.hint("All servers 2", "A node refuses a request of a later term without adopting that term.")
        if isinstance(request, RequestVote):
            self._check_vote(before, node, peer, request, reply[1], effects)
        else:
            assert isinstance(request, AppendEntries)
            assert isinstance(reply, AppendReply)
            self._check_append(before, node, request, reply, effects)

    def check_reply(self, node: State, reply: Reply) -> None:
        """Check the node's state after it has handled a reply.

        Ignoring a later term is only a hint, since many implementations drop a reply that they no longer wait for.
        """
        if reply.term > node.term:
            self.hint("All servers 2", "A node ignores the later term of a reply.")

    def check_step(self, before: State, node: State, effects: Effects, rule: str | None) -> None:
        """Check the node's state and effects after any handler has returned.

        `rule` is the rule that a wrong commit breaks. If it is None, the node's role decides.
        """
        if node.term < before.term:
            raise Violation("Terms", f"The term of S{node.id} has gone back from {before.term} to {node.term}.")
        if node.role == LEADER and not before.leads(node.term):
            self._check_elected(before, node)
            if not effects.sent:
                self.hint("Leaders 1", "A new leader sends no heartbeats at once, so another node may time out first.")
        if before.role == LEADER != node.role and node.vote is None and (node.id, node.term) in self._votes:
            text = f"S{node.id} clears its vote of term {node.term} as it steps down. Only a new term frees a vote."
            raise Violation("RequestVote 2", text)
        for read, commit in effects.answered:
            self._properties.check_read(node.id, read, commit)
            self._check_confirmed(node, read)
        if node.log is not before.log:
            self._check_acknowledged(node, node.term, "AppendEntries 3")
            self._check_log(before, node)
        if node.commit != before.commit:
            self._check_commit(before, node, rule)
        for _, sent in effects.sent:
            self._check_sent(before, node, sent)

    def _check_elected(self, before: State, node: State) -> None:
        id = node.id
        term = node.term
        size = len(self._states)
        if before.role == LEADER:
            raise Violation("All servers 2", f"S{id} adopts term {term}, but goes on leading.")
        self._properties.check_new_leader(node)
        self._votes.setdefault((id, term), id)
        votes = sum(self._votes.get((voter, term)) == id for voter in self._states)
        if 2 * votes <= size:
            raise Violation("Candidates 2", f"S{id} leads term {term} with {votes} of {size} votes of that term.")

    def _check_log(self, before: State, node: State) -> None:
        try:
            self._properties.check_log(before, node)
        except Violation as violation:
            if node.role != FOLLOWER:
                raise
            has_only_appended = node.log[: len(before.log)] == before.log
            raise violation.caused_by("AppendEntries 4" if has_only_appended else "AppendEntries 3") from None

    def _check_commit(self, before: State, node: State, rule: str | None) -> None:
        if node.commit < before.commit:
            self.hint("Volatile state", "A node lowers its commit index. What it has applied stays applied.")
            return
        rule = rule or ("Leaders 4" if node.role == LEADER else "AppendEntries 5")
        try:
            self._properties.check_commit(node, rule)
        except Violation as violation:
            if violation.rule == "State Machine Safety":
                raise violation.caused_by(rule) from None
            if violation.rule == "Leaders 4" and node.log[node.commit].term < node.term and self._is_on_majority(node):
                cause = f"This is figure 8 of the paper: S{node.id} counts the copies of an entry of an earlier term."
                raise Violation("Entries of earlier terms", f"{violation.text} {cause}") from None
            raise
        if node.role == LEADER and node.commit > 0 and not self._is_on_majority(node):
            self.hint("Leaders 4", "A leader commits an entry that no majority has.")

    def _is_on_majority(self, node: State) -> bool:
        """Whether a majority has the entry at the node's commit index."""
        copies = sum(each.holds(node.commit, node.log[node.commit].term) for each in self._states.values())
        return 2 * copies > len(self._states)

    def _check_confirmed(self, node: State, read: int) -> None:
        silent = [id for id in self._states if id != node.id and self._reads_at_last_message.get(id, 0) <= read]
        if 2 * len(silent) > len(self._states):
            text = f"{names(silent)} sent their last messages before it came. They might have a new leader by now."
            raise Violation("Stale read", f"S{node.id} answers read {read}, but {text}")

    def _check_sent(self, before: State, node: State, request: Request) -> None:
        id = node.id
        term = request.term
        self._reads_at_last_message[id] = len(self._properties.reads)
        if term > node.term:
            raise Violation("Terms", f"S{id} is in term {node.term}, but its request says {term}.")
        self._sent_term[id] = node.term
        if isinstance(request, RequestVote):
            if term == node.term and node.role != FOLLOWER:
                self._candidacies.add((id, term))
                if node.role != LEADER and (request.last_log_term, request.last_log_index) != node.last:
                    raise Violation("Up-to-date logs", f"S{id} sends {request}, which does not name its last entry.")
        elif self._properties.leaders.get(term) != id:
            raise Violation("Election Safety", f"S{id} sends AppendEntries in term {term}, which it does not lead.")
        elif isinstance(request, AppendEntries):
            for state in (node, before):
                if state.holds(*request[1:3]) and _entries_held(state, request) == len(request.entries):
                    return
            prev, prev_term = request[1:3]
            what = "other entries after it" if node.holds(prev, prev_term) else "no such entry"
            raise Violation("Leaders 3", f"S{id} sends AppendEntries with prev {prev}:{prev_term}, but has {what}.")

    def _check_vote(
        self, before: State, node: State, peer: int, request: RequestVote, is_granted: bool, effects: Effects
    ) -> None:
        id = node.id
        term = request.term
        vote = self._votes.get((id, term))
        winner = self._properties.leaders.get(term)
        is_behind = (request.last_log_term, request.last_log_index) < before.last
        if not is_granted:
            if term > before.term and not is_behind:
                self.hint("RequestVote 2", "A node refuses its vote in a new term to a candidate that is up-to-date.")
            if effects.has_reset_timer and before.role == FOLLOWER:
                self.hint(
                    "Followers 2", "A refused vote resets the timer, so a node that can't win delays one that can."
                )
        # A repeated vote, or a vote for the node that has already won the term, cannot change the election.
        elif peer not in (vote, winner):
            if (id, term) in self._candidacies and vote is None:
                self.hint("RequestVote 2", "A node asks for votes, and votes for another in the same term.")
            if vote is not None:
                raise Violation("RequestVote 2", f"S{id} has voted for S{vote} and for S{peer} in term {term}.")
            if is_behind:
                raise Violation(
                    "Up-to-date logs", f"S{id} votes for S{peer}, whose log is less up-to-date than its own."
                )
            if not effects.has_reset_timer:
                self.hint("Followers 2", "A node votes without resetting its timer, so it may soon depose the winner.")
            self._votes[id, term] = peer

    def _check_append(
        self, before: State, node: State, request: AppendEntries, reply: AppendReply, effects: Effects
    ) -> None:
        id = node.id
        term, prev, prev_term, entries, _, _ = request
        if term < before.term:
            if node.log is not before.log:
                raise Violation(
                    "AppendEntries 1", f"S{id} changes its log for the leader of term {term}, which is over."
                )
            if effects.has_reset_timer or node.role != before.role:
                self.hint("AppendEntries 1", "A deposed leader's request resets a node's timer, or changes its role.")
            return
        if not effects.has_reset_timer:
            self.hint("Followers 2", "A node hears its leader without resetting its timer, so it may depose it.")
        if not reply.success:
            if before.holds(prev, prev_term):
                self.hint("AppendEntries 2", "A node refuses entries although it has the entry before them.")
            return
        if node.role != FOLLOWER:
            self.hint("Candidates 3", "A node says yes to a leader without becoming a follower.")
        if not before.holds(prev, prev_term):
            raise Violation("AppendEntries 2", f"S{id} says yes, but had no entry of term {prev_term} at index {prev}.")
        held = _entries_held(node, request)
        end = prev + held + 1
        if held < len(entries) and prev >= before.commit and not (held and reply.note):
            rule = "AppendEntries 3" if end < len(before.log) else "AppendEntries 4"
            raise Violation(rule, f"S{id} says yes, but does not have the leader's entry at index {end}.")
        if held < len(entries):
            self.hint("AppendEntries 4", "A node says yes without taking all entries. Its leader must not count them.")
        if end > len(self._acknowledged.get((id, term), ())):
            self._acknowledged[id, term] = node.log[:end]

    def _check_acknowledged(self, node: State, term: int, rule: str) -> None:
        log = self._acknowledged.get((node.id, term), [])
        if node.log[: len(log)] != log:
            raise Violation(
                rule, f"S{node.id} has lost entry {len(log) - 1}, which it has acknowledged to this leader."
            )
