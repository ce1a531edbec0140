"""Correct and wrong solutions of the second part, as edits of the manual's solution: old text, new text, and so on."""

from tests.modules.lab.samples import LEARNING, N, before, edited

SOLUTION = (LEARNING / "part2_solution.py").read_text("utf-8")

REMAINING = "max(0, self.promised_until - self.now())"
MARGIN = "(1 - self.clock_drift) / (1 + self.clock_drift)"
WAITS = "if self.now() < self.old_lease_end:"
IS_NEW = "if command.sequence > sequence:"
APPENDS = f"if self.role == LEADER:{N}    self.log.append"
RESPONDS = f"if command.sequence == sequence and self.role == LEADER:{N}    self.respond(command, result)"
MATCHES = "matches = self.term_at(snapshot.index) == snapshot.term"
IS_AHEAD = "if request.snapshot.index > self.commit_index:"
SAVES = f"self.save_snapshot(){N}self.save()"
HEARTBEAT = f"for peer in self.peers:{N}    self.replicate(peer)"
PROMISE_AT_START = "self.promise()  # the crash"

# Section 6.4.1 of the dissertation: a node neither votes nor campaigns while its promise lasts.
IGNORES_CANDIDATES = (
    f"self.see_term(request.term){N}theirs",
    f"if self.now() < self.promised_until: return None{N}self.see_term(request.term){N}theirs",
)
VOTERS_REFUSE = (
    *IGNORES_CANDIDATES,
    *before("self.role = CANDIDATE", "if self.now() < self.promised_until: return"),
    WAITS, "if False:",
)  # fmt: skip
STEPS_DOWN = (
    *before("self.on_write(None)", "self.elected_at = self.now()"),
    *before(HEARTBEAT, "heard = sum(self.now() < max(end, self.elected_at + 900) for end in self.lease_end.values())"),
    *before(HEARTBEAT, "if not self.is_majority(1 + heard): self.role = FOLLOWER; return"),
)
FILTERS_ON_ARRIVAL = (
    *before(APPENDS, "sequence, result = self.sessions.get(command.client, (0, 0)) if command else (0, 0)"),
    *before(APPENDS, "if command and command.sequence <= sequence: return self.respond(command, result)"),
)
WAITS_BY_INDEX = (
    *before(PROMISE_AT_START, "self.waiting = {}"),
    APPENDS, f"if self.role == LEADER:{N}    self.waiting[self.last_index() + 1] = command{N}    self.log.append",
)  # fmt: skip

HABITS = {
    "voters_refuse": VOTERS_REFUSE,
    "voters_say_no": (
        *VOTERS_REFUSE, "promised_until: return None", "promised_until: return VoteReply(self.current_term, False)",
    ),
    "new_leader_waits_a_whole_lease": before(
        "self.on_write(None)", "self.old_lease_end = self.now() + self.lease_duration",
    ),
    "voters_add_the_margin": (
        MARGIN, "1", "self.now() + self.lease_duration", f"self.now() + 1 + int(self.lease_duration / ({MARGIN}))",
    ),
    "leader_steps_down_without_a_lease": STEPS_DOWN,
    "voters_refuse_and_leader_steps_down": (*VOTERS_REFUSE, *STEPS_DOWN),
    "any_node_responds_to_a_retry": FILTERS_ON_ARRIVAL,
    "leader_searches_its_log": (
        *FILTERS_ON_ARRIVAL,
        *before(APPENDS, "if command and any(entry.command == command for entry in self.log): return"),
        IS_NEW, "if True:",
    ),
    "responds_only_to_waiting_clients": (
        *WAITS_BY_INDEX, RESPONDS, "if self.waiting.pop(index, None) == command: self.respond(command, result)",
    ),
    "compacts_after_each_entry": (RESPONDS, f"{RESPONDS}{N}self.on_log_full()"),
    "keeps_some_applied_entries": (
        "self.compact(Snapshot(self.last_applied, self.term_at(self.last_applied), state))",
        f"self.snapshot = Snapshot(self.last_applied, self.term_at(self.last_applied), state){N}"
        f"del self.log[: self.last_applied - 2 - self.log_offset]{N}"
        f"self.log_offset = self.last_applied - 2{N}self.save_snapshot(); self.save()",
    ),
    "repairs_its_log_at_the_start": (
        SAVES,
        "self.save_snapshot()",
        f"self.snapshot.index:{N}    self.load",
        f"self.snapshot.index:{N}    self.compact(self.snapshot); self.load",
    ),
    "matching_snapshot_is_not_loaded": (
        IS_AHEAD, f"{IS_AHEAD[:-1]} and self.term_at(request.snapshot.index) != request.snapshot.term:",
    ),
    "bare_heartbeat_beside_a_snapshot": (
        "self.send(peer, InstallSnapshot(",
        "self.send(peer, AppendEntries(self.current_term)); self.send(peer, InstallSnapshot(",
    ),
}  # fmt: skip

MISTAKES = {
    5: {
        "no_lease": (
            "Progress of leases", "self.reads.append(read)\n        self.serve_reads()", "self.reads.append(read)",
        ),
        "endless_lease": ("Leader leases", "self.now() < end for", "0 < end for"),
        "lease_starts_at_the_reply": ("Leader leases", "(peer, request.note)", "(peer, self.now())"),
        "new_leader_does_not_wait": ("Leader leases", WAITS, "if False:"),
        "new_leader_forgets_its_own_promise": (
            "Leader leases", "self.old_lease_end = self.promised_until", "self.old_lease_end = 0",
        ),
        "last_vote_decides_the_wait": (
            "Leader leases",
            "max(self.old_lease_end, self.now() + reply.note)",
            "max(self.promised_until, self.now() + reply.note)",
        ),
        "old_writes_are_committed_at_once": (
            "Leader leases",
            WAITS,
            f"{WAITS[:-1]} and any(e.command and e.term == self.current_term for e in self.log):",
        ),
        "restart_forgets_the_promise": ("Leader leases", PROMISE_AT_START, "self.promised_until = 0  #"),
        "restart_promises_only_after_a_vote": (
            "Leader leases", PROMISE_AT_START, "self.promised_until = self.voted_for and self.now() + 1000 or 0  #",
        ),
        "new_term_forgets_the_promise": (
            "Leader leases", "self.voted_for = None", "self.voted_for = None; self.promised_until = 0",
        ),
        "read_before_the_no_op": (
            "Leader leases", "has_lease and self.term_at(self.commit_index) == self.current_term", "has_lease",
        ),
        "no_margin": ("Leader leases", MARGIN, "1"),
        "half_a_margin": ("Leader leases", MARGIN, "1 - self.clock_drift"),
        "vote_carries_a_clock_reading": (
            "Leader leases|Progress with clocks",
            REMAINING, "self.promised_until", "self.now() + reply.note", "reply.note",
        ),
        "promise_by_the_leaders_clock": (
            "Leader leases|Progress with clocks",
            f"self.promise(){N}return True",
            f"self.promised_until = request.note + self.lease_duration{N}return True",
        ),
        "refusal_renews_the_lease_without_a_promise": (
            "Leader leases",
            f"self.promise(){N}return True", "return True", *before("verified = prev", "self.promise()"),
            *before(IS_AHEAD, "self.promise()"),
        ),
        "lease_from_one_follower": (
            "Leader leases", "self.is_majority(1 + sum(self.now() < end", "(any(self.now() < end",
        ),
        "refusing-candidate_breaks_its_promise": ("Leader leases", *IGNORES_CANDIDATES, WAITS, "if False:"),
        "refusing-lease_starts_at_the_reply": (
            "Leader leases", *VOTERS_REFUSE, "(peer, request.note)", "(peer, self.now())",
        ),
        "refusing-restart_forgets_the_promise": (
            "Leader leases", *VOTERS_REFUSE, PROMISE_AT_START, "self.promised_until = 0  #",
        ),
        "refusing-no_margin": ("Leader leases", *VOTERS_REFUSE, MARGIN, "1"),
        "stepping_down-no_margin": ("Leader leases", *STEPS_DOWN, MARGIN, "1"),
        "stepping_down-restart_forgets_the_promise": (
            "Leader leases", *VOTERS_REFUSE, *STEPS_DOWN, PROMISE_AT_START, "self.promised_until = 0  #",
        ),
    },
    6: {
        "never_responds": ("Progress of sessions", RESPONDS, "pass"),
        "retry_is_applied_twice": ("Sessions", IS_NEW, "if True:"),
        "only_the_leader_filters": ("Sessions", IS_NEW, f"{IS_NEW[:-1]} or self.role != LEADER:"),
        "filters_only_on_arrival": ("Sessions", *FILTERS_ON_ARRIVAL, IS_NEW, "if True:"),
        "filters_only_the_last_write": ("Sessions", IS_NEW, "if command.sequence != sequence:"),
        "one_session_for_all": (
            "State machine",
            "sessions.get(command.client,",
            "sessions.get(0,",
            "sessions[command.client]",
            "sessions[0]",
        ),
        "election_clears_the_sessions": ("Sessions", *before("self.on_write(None)", "self.sessions = {}")),
        "retry_gets_another_result": (
            "Responses", "respond(command, result)", "respond(command, self.data[command.key][1])",
        ),
        "retry_gets_no_response": ("Progress of sessions", RESPONDS, "    self.respond(command, result)"),
        "overwritten_write_is_still_pending": (
            "Progress of sessions",
            *before(PROMISE_AT_START, "self.pending = set()"),
            *before("command = entry.command", "self.pending.discard(entry.command)"),
            APPENDS,
            f"if self.role == LEADER and not (command and command in self.pending):{N}"
            f"    self.pending.add(command){N}    self.log.append",
        ),
        "responds_by_index": (
            "Responses",
            *WAITS_BY_INDEX,
            RESPONDS,
            "if waiting := self.waiting.pop(index, None): self.respond(waiting, result)",
        ),
        "follower_appends_a_retry": (
            "Leaders 2",
            APPENDS,
            f"if self.role != LEADER: self.log.append(Entry(self.current_term, command)){N}{APPENDS}",
        ),
    },
    7: {
        "never_compacts": ("Snapshots", "self.compact(Snapshot(", "(Snapshot("),
        "never_sends_a_snapshot": ("Progress", "self.send(peer, InstallSnapshot(", "(peer, InstallSnapshot("),
        "hides_a_copy_of_the_log": (
            "Snapshots for followers",
            *before(PROMISE_AT_START, "self.copy = [Entry(0)]"),
            *before("command = entry.command", "self.copy.append(entry)"),
            "if prev < self.log_offset:",
            f"if prev < self.log_offset and len(self.copy) > self.last_applied:{N}"
            f"    self.send(peer, AppendEntries(self.current_term, prev, self.copy[prev].term, "
            f"self.copy[prev + 1 :], self.commit_index)){N}"
            "elif prev < self.log_offset:",
        ),
        "suffix_begins_too_early": ("Log offset", "self.log_offset + 1 :] if matches", "self.log_offset :] if matches"),
        "suffix_begins_too_late": (
            "Log offset", "self.log_offset + 1 :] if matches", "self.log_offset + 2 :] if matches",
        ),
        "offset_is_one_too_high": (
            "Log offset", "self.log_offset = snapshot.index", "self.log_offset = snapshot.index + 1",
        ),
        "snapshot_is_sent_too_late": (
            "Log offset",
            "if prev < self.log_offset:",
            "if prev < self.log_offset - 1:",
            "prev, self.term_at(prev),",
            "prev, self.log[prev - self.log_offset].term,",
        ),
        "discarded_entries_are_refused_forever": (
            "Progress",
            "if prev >= self.log_offset and self.term_at(prev)", "if self.term_at(prev)",
            "False, self.commit_index)", "False, 0)",
        ),
        "truncation_ignores_the_offset": ("AppendEntries 3", "[index - self.log_offset :] =", "[index:] ="),
        "vote_ignores_the_offset": (
            "Up-to-date logs", "self.log[-1].term, self.last_index()", "self.log[-1].term, len(self.log) - 1",
        ),
        "old_snapshot_is_loaded": ("Old snapshots", IS_AHEAD, "if True:"),
        "snapshot_behind_the_commit_is_loaded": (
            "Old snapshots", IS_AHEAD, "if request.snapshot.index > self.log_offset:",
        ),
        "conflicting_suffix_is_kept": ("InstallSnapshot 7 and 8", MATCHES, "matches = True"),
        "acknowledged_suffix_is_dropped": (
            "InstallSnapshot 6", MATCHES, "matches = self.last_applied == snapshot.index",
        ),
        "snapshot_is_not_saved": ("Saved snapshots", SAVES, "self.save()"),
        "received_snapshot_is_not_saved": (
            "Saved snapshots", "self.save_snapshot()", "if snapshot.index == self.last_applied: self.save_snapshot()",
        ),
        "log_is_not_saved_with_the_snapshot": ("Saved snapshots", SAVES, "self.save_snapshot()"),
        "snapshot_is_not_loaded_at_the_start": ("Snapshots", "if self.snapshot.index:", "if False:"),
        "snapshot_shares_the_data": ("Snapshots", "dict(self.data),", "self.data,"),
        "snapshot_shares_the_sessions": ("State machine", "dict(self.sessions)", "self.sessions"),
        "data_shares_the_loaded_snapshot": (
            "Snapshots", "map(dict, self.snapshot.state)", "self.snapshot.state[0], dict(self.snapshot.state[1])",
        ),
        "snapshot_lacks_the_sessions": ("Sessions in snapshots", "dict(self.sessions)", "{}"),
        "sessions_are_not_loaded_at_the_start": (
            "Sessions in snapshots",
            f"self.snapshot.index:{N}    self.load_snapshot()",
            f"self.snapshot.index:{N}    self.load_snapshot(); self.sessions = {{}}",
        ),
        "reply_counts_for_a_later_snapshot": (
            "Progress", "reply, request.snapshot.index)", "reply, self.snapshot.index)",
        ),
    },
}  # fmt: skip
"""For each stage: the pattern of the rule that the story has to cite, and the edits."""

CORRECT = {"solution": SOLUTION} | {name: edited(*edits, source=SOLUTION) for name, edits in HABITS.items()}
WRONG = {name: edited(*row[1:], source=SOLUTION) for rows in MISTAKES.values() for name, row in rows.items()}
EXPECTED = {name: (stage, row[0]) for stage, rows in MISTAKES.items() for name, row in rows.items()}
