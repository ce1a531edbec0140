"""Correct and wrong solutions. Most are edits of the manual's "Raft on one page": old text, new text, and so on."""

from itertools import batched
from pathlib import Path

LEARNING = Path(__file__).parents[3] / "docs/learning"
ONE_PAGE = (LEARNING / "one_page.py").read_text("utf-8")
STYLES = {path.stem: path.read_text("utf-8") for path in sorted(Path(__file__).with_name("solutions").glob("*.py"))}


def edited(*edits, source=ONE_PAGE):
    for old, new in batched(edits, 2, strict=True):
        assert source.count(old) == 1, old
        source = source.replace(old, new)
    return source


N = "\n        "
CHECK = "prev >= len(self.log) or self.log[prev].term != request.prev_log_term"
MATCHED = "request.prev_log_index + len(request.entries)"
COMMIT = "min(request.leader_commit, verified)"
FOLLOW = f"self.role = FOLLOWER{N}self.reset_election_timer()"
MERGE = "for index, entry in"
SAVE_LOG = f"self.save(){N}verified"
SAVE_TERM = f"= None{N}    self.save()"
OWN_COMMIT = "self.log[self.commit_index].term == self.current_term"
OLD_REPLY = " or request.term != self.current_term"
NO_OP = "self.on_write(None)"
HEARTBEAT = f"self.peers:{N}    self.replicate(peer)"
BELOW_COMMIT = f"if prev < self.commit_index: return AppendReply(self.current_term, True, self.commit_index){N}"


def before(old, line):
    return old, f"{line}{N}{old}"


def at_start(line):
    return "    # 1.", f"    def start(self): {line}\n    # 1."


def kept(name):
    return f"self.{name} = ", f"self.{name} = getattr(self, '{name}', None) or "


DROPS_STALE = (
    f"term:{N}    return AppendReply(self.current_term, False){N}self.role", f"term:{N}    return None{N}self.role",
    *before("theirs = ", "if request.term < self.current_term: return None"),
)  # fmt: skip
READY_AT_ARRIVAL = (
    f"if {OWN_COMMIT}:", "if True:",
    "if self.is_majority(1 + sum(each", f"if (read in self.ready or {OWN_COMMIT}) and self.is_majority(1 + sum(each",
    *at_start("self.ready = set()"), *before("self.round += 1", f"if {OWN_COMMIT}: self.ready.add(read)"),
)  # fmt: skip


def steps_down_when_alone(code):
    return (
        *before(NO_OP, "self.silent = 0"), *before("if reply.success", "self.silent = 0"),
        *before(f"for peer in {HEARTBEAT}", f"self.silent += 1{N}if self.silent > 15: {code}; return"),
    )  # fmt: skip


HABITS = {
    "stale_requests_dropped": DROPS_STALE,
    "refused_votes_dropped": ("return VoteReply", "if granted: return VoteReply"),
    "steps_down_when_alone": steps_down_when_alone("self.role = FOLLOWER"),
    "own_commit_checked_at_arrival": READY_AT_ARRIVAL,
    "kept_reads_confirmed_again": ("0, {}", "0, getattr(self, 'reads', {})"),
    "timer_reset_by_new_term": ("self.voted_for = None", "self.voted_for = None; self.reset_election_timer()"),
    "vote_repeated_without_logs": ("theirs >= mine", "(self.voted_for == peer or theirs >= mine)"),
    "no_append_below_commit": (
        *("if prev >=", BELOW_COMMIT + "if prev >="), *(MATCHED, "reply.note"), *("True)", "True, verified)"),
    ),
    "takes_two_entries": (
        *before(MERGE, "request = request._replace(entries=request.entries[:2])"),
        *(MATCHED, "reply.note"), *("True)", "True, verified)"),
    ),
    "leader_counts_as_vote": (
        *before(FOLLOW, "self.voted_for = peer"), *("theirs >= mine", "(self.voted_for == peer or theirs >= mine)"),
    ),
    "term_saved_with_first_promise": (SAVE_TERM, "= None"),
    "old_replies_unread": (
        f"self.see_term(reply.term){N}if self.role !=",
        f"if request.term == self.current_term: self.see_term(reply.term){N}if self.role !=",
    ),
    "no_op_at_first_read": (
        NO_OP, "pass", *before("self.round += 1", f"if self.log[-1].term < self.current_term: {NO_OP}"),
    ),
    "reads_kept_for_next_term": ("0, {}", "0, dict.fromkeys(getattr(self, 'reads', ()), 0)"),
    "flag_instead_of_timer": (
        *at_start("self.heard = False"), FOLLOW, "self.role, self.heard = FOLLOWER, True",
        *before("self.role = CANDIDATE", "if self.heard: self.heard = False; return"),
    ),
    "always_a_request_in_flight": ("self.commit()", "self.commit(); self.replicate(peer)"),
    "own_vote_cleared_by_losing": before(FOLLOW, "if self.role == CANDIDATE: self.voted_for = None"),
    "stays_candidate": (FOLLOW, "self.reset_election_timer()"),
    "commit_index_falls": (f"max(self.commit_index, {COMMIT})", COMMIT),
    "candidacy_saved_by_winning": (f"self.save(){N}for peer", "for peer"),
    "term_saved_with_entries": (SAVE_TERM, "= None", SAVE_LOG, f"if request.entries: {SAVE_LOG}"),
    "replies_of_old_rounds_unread": before(
        f"self.see_term(reply.term){N}if self.role !=", "if self.role == LEADER and request.note < self.round: return"
    ),
    "reply_has_term_at_arrival": (
        *before(f"self.see_term(request.term){N}theirs", "term = self.current_term"),
        "VoteReply(self.current_term", "VoteReply(term",
    ),
    "commit_by_half": ("self.is_majority(copies)", "2 * copies >= len(self.peers) + 1"),
}  # fmt: skip

MISTAKES = {
    # Elections
    "votes_twice": (" and self.voted_for in (None, peer)", ""),
    "votes_in_old_term": ("may_vote = request.term == self.current_term and", "may_vote ="),
    "no_vote_for_itself": ("self.voted_for = self.id", "self.voted_for = None"),
    "longer_log_wins": ("theirs >= mine", "theirs[1] >= mine[1]"),
    "last_term_only": ("theirs >= mine", "theirs[0] >= mine[0]"),
    "term_and_length": ("theirs >= mine", "theirs[0] >= mine[0] and theirs[1] >= mine[1]"),
    "term_or_length": ("theirs >= mine", "(theirs[0] > mine[0] or theirs[1] >= mine[1])"),
    "strictly_newer": ("theirs >= mine", "theirs > mine"),
    "candidate_never_retries": before("self.role = CANDIDATE", "if self.role == CANDIDATE: return"),
    "vote_kept_in_new_term": ("self.voted_for = None", "pass"),
    "vote_cleared_by_heartbeat": before(FOLLOW, "self.voted_for = None"),
    "votes_counted_twice": ("{self.id}", "[self.id]", "votes.add", "votes.append"),
    "elected_by_half": ("2 * count >", "2 * count >="),
    "needs_all_votes": ("self.is_majority(len(self.votes))", "len(self.votes) > len(self.peers)"),
    "reply_term_ignored": (f"self.see_term(reply.term){N}if self.role !=", "if self.role !="),
    "heartbeat_leaves_timer": (FOLLOW, "self.role = FOLLOWER"),
    "old_leader_accepted": ("request.term < self.current_term", "False"),
    # The log
    "heartbeat_unchecked": (CHECK, f"request.entries and ({CHECK})"),
    "prev_term_unchecked": (CHECK, "prev >= len(self.log)"),
    "prev_beyond_end": ("prev >= len(self.log) or ", ""),
    "always_truncates": before(MERGE, "del self.log[prev + 1 :]"),
    "truncates_older_terms": before(MERGE, "if self.log[-1].term < request.term: del self.log[prev + 1 :]"),
    "never_truncates": ("del self.log[index:]", "pass"),
    "truncates_only_lower_term": ("term != entry.term", "term < entry.term"),
    "overwrites_without_truncating": ("del self.log[index:]", "self.log[index] = entry"),
    "commit_without_min": (COMMIT, "request.leader_commit"),
    "commit_to_log_end": (COMMIT, "min(request.leader_commit, len(self.log) - 1)"),
    "figure_8": (" and self.log[index].term == self.current_term", ""),
    "commit_by_minority": ("self.is_majority(copies)", "copies >= 2"),
    "leader_not_counted": ("copies = 1 + ", "copies = "),
    "match_is_log_end": (MATCHED, "len(self.log) - 1"),
    "match_from_next": (MATCHED, "min(len(self.log) - 1, self.next_index[peer] - 1 + len(request.entries))"),
    "match_is_followers_end": (MATCHED, "min(reply.note, len(self.log) - 1)", "True)", "True, len(self.log) - 1)"),
    "skipped_entries_counted": ("if prev >=", BELOW_COMMIT + "if prev >="),
    "leader_drops_uncommitted": before("self.role = LEADER", "del self.log[self.commit_index + 1 :]"),
    "each_refusal_goes_back": ("elif request.prev_log_index == self.next_index[peer] - 1", "else"),
    "figure_8_with_dropped_requests": (*DROPS_STALE, " and self.log[index].term == self.current_term", ""),
    "reply_not_returned": ("return VoteReply", "VoteReply"),
    # A change of role
    "lone_leader_clears_vote": steps_down_when_alone("self.role, self.voted_for = FOLLOWER, None"),
    "deposed_leader_clears_new_vote": (
        *before(f"self.see_term(request.term){N}theirs", "led = self.role == LEADER"),
        *before("return VoteReply", "if led and self.role != LEADER: self.voted_for = None"),
    ),
    "kept_reads_are_stale": (*READY_AT_ARRIVAL, *HABITS["reads_kept_for_next_term"]),
    "kept_reads_block_new_ones": (
        *HABITS["kept_reads_confirmed_again"], "del self.reads[read]", f"del self.reads[read]{N}        else: break",
    ),
    # A second term of the same node
    "old_vote_reply": (" and request.term == self.current_term and reply", " and reply"),
    "old_votes": kept("votes"),
    "old_append_reply": (OLD_REPLY, "", MATCHED, f"min({MATCHED}, len(self.log) - 1)"),
    "old_request_confirms": (OLD_REPLY, " or reply.term != self.current_term", "elif req", "elif 0 < req"),
    "old_match_index": kept("match_index"),
    "old_next_index": kept("next_index"),
    "old_confirmations": kept("confirmed"),
    "old_own_commit": (
        *at_start("self.ready = False"), OWN_COMMIT, "self.ready", "index = index", "index = index; self.ready = True",
    ),
    "old_round_after_crash": (
        *at_start("self.round = 0"), "0, {}", "self.round, {}",
        OLD_REPLY, " or reply.term != self.current_term", "elif req", "elif 0 < req",
    ),
    # Stalls that a further write hides
    "no_no_op": (NO_OP, "pass"),
    "idle_leader_is_silent": (HEARTBEAT, "self.peers: self.log[self.next_index[peer] :] and self.replicate(peer)"),
    "commit_only_with_entries": ("self.commit_index = max", "if request.entries: self.commit_index = max"),
    "entries_sent_once": (
        f"self.save(){N}self.on_heartbeat_timeout()", f"self.save(){N}for p in self.peers: self.replicate(p)",
        HEARTBEAT, f"self.peers:{N}    self.replicate(peer, 0)",
        "replicate(self, peer)", "replicate(self, peer, end=None)", "[prev + 1 :]", "[prev + 1 : end]",
    ),
    "never_goes_back": ("self.next_index[peer] -= 1", "pass"),
    "gives_up_on_follower": (
        *before(NO_OP, "self.lost = dict.fromkeys(self.peers, 0)"), *before("if reply.success", "self.lost[peer] = 0"),
        *before("prev = self.next", f"self.lost[peer] += 1{N}if self.lost[peer] > 20: return"),
    ),
    "second_read_replaces_first": ("self.reads[read] = self.round", "self.reads = {read: self.round}"),
    "only_new_round_serves": before("self.confirmed[peer] =", "if request.note <= self.confirmed[peer]: return"),
    "late_vote_drops_reads": ("self.role == CANDIDATE and", "self.role != FOLLOWER and"),
    # Crashes
    "vote_not_saved": (f"= peer{N}    self.save()", "= peer"),
    "candidacy_not_saved": (f"self.save(){N}for peer", "for peer", *HABITS["no_op_at_first_read"]),
    "follower_log_not_saved": (SAVE_LOG, "verified"),
    "same_length_not_saved": (*before(MERGE, "n = len(self.log)"), SAVE_LOG, f"if n != len(self.log): {SAVE_LOG}"),
    "leader_log_not_saved": (f"command)){N}self.save()", "command))"),
    "start_clears_vote": at_start("self.voted_for = None"),
    "start_commits_log": at_start("self.commit_index = len(self.log) - 1"),
    # Reads
    "read_at_once": ("self.reads[read] = self.round", "self.answer(read)"),
    "read_before_own_commit": (OWN_COMMIT, "True"),
    "read_after_any_commit": (OWN_COMMIT, "self.commit_index"),
    "read_by_old_round": ("each >= round", "each >= round - 1"),
    "read_by_any_reply": ("request.note)", "self.round)"),
    "read_by_one_follower": ("self.is_majority(1 + sum(each", "(any(each"),
    "read_joins_running_round": ("self.round += 1", "self.round += not self.reads"),
}  # fmt: skip

IN_OTHER_STYLES = {
    "eager-figure_8": ("index >= self.first and index >", "index >"),
    "eager-commit_to_log_end": ("m.leader_commit, end)", "m.leader_commit, len(self.log) - 1)"),
    "eager-old_append_reply": ("(self.is_current(reply) and self.is_current(m)", "([self.is_current(reply)]"),
    "eager-read_before_own_commit": (" and self.commit_index >= self.first", ""),
    "literal-figure_8": (" and self.log[n].term == self.current_term", ""),
    "literal-commit_to_log_end": ("m.leader_commit, index)", "m.leader_commit, len(self.log) - 1)"),
    "literal-old_append_reply": ("LEADER and reply.term == self.current_term", "LEADER"),
    "literal-kept_reads": ("LEADER, []", "LEADER, getattr(self, 'waiting', [])"),
    "odd-figure_8": (" if self.log[index].term == m.term else len(self.peers)", ""),
    "odd-commit_to_log_end": ("len(known)", "len(self.log)"),
    "odd-old_append_reply": ("(self.role, self.current_term) != (LEADER, m.term)", "self.role != LEADER"),
    "odd-old_match_index": ("(fans, has, lost, reads):", "(fans, lost, reads):"),
    "guarded-figure_8": ("self.log[index].term == self.current_term", "index >= self.commit_index"),
    "guarded-old_append_reply": ("(self.role, self.current_term) != (LEADER, m.term)", "self.role != LEADER"),
    "guarded-paused_for_ever": ("progress.paused -= 1", "pass"),
}

CORRECT = {"one_page": ONE_PAGE, **STYLES} | {name: edited(*edits) for name, edits in HABITS.items()}
WRONG = {name: edited(*edits) for name, edits in MISTAKES.items()}
WRONG |= {name: edited(*edits, source=STYLES[name.split("-")[0]]) for name, edits in IN_OTHER_STYLES.items()}
