from raftkv.lab.part2 import *


class Node(Server):
    def start(self):
        self.sessions = {}  # client -> (sequence, result) of its last write
        self.promise()  # the crash may have erased a promise
        if self.snapshot.index:
            self.load_snapshot()

    def see_term(self, term):
        if term > self.current_term:
            self.current_term, self.role = term, FOLLOWER
            self.voted_for = None
            self.save()

    def is_majority(self, count):
        return 2 * count > len(self.peers) + 1

    def last_index(self):
        return self.log_offset + len(self.log) - 1

    def term_at(self, index):
        is_in_log = self.log_offset <= index <= self.last_index()
        return self.log[index - self.log_offset].term if is_in_log else None

    # 1. Promises: each request of a leader starts one, and each vote says how much is left.
    def promise(self):
        self.promised_until = self.now() + self.lease_duration

    def follow(self, request):
        self.see_term(request.term)
        if request.term < self.current_term:
            return False
        self.role = FOLLOWER
        self.reset_election_timer()
        self.promise()
        return True

    def on_request_vote(self, peer, request):
        self.see_term(request.term)
        theirs = request.last_log_term, request.last_log_index
        mine = self.log[-1].term, self.last_index()
        may_vote = request.term == self.current_term and self.voted_for in (None, peer)
        granted = may_vote and theirs >= mine
        if granted:
            self.voted_for = peer
            self.save()
            self.reset_election_timer()
        remaining = max(0, self.promised_until - self.now())  # a duration: clocks differ
        return VoteReply(self.current_term, granted, remaining)

    # 2. The old lease: a new leader commits nothing until its voters' promises have expired.
    def on_election_timeout(self):
        self.role = CANDIDATE
        self.current_term += 1
        self.voted_for = self.id
        self.votes = {self.id}
        self.old_lease_end = self.promised_until
        self.save()
        for peer in self.peers:
            self.send(peer, RequestVote(self.current_term, self.last_index(), self.log[-1].term))

    def on_vote_reply(self, peer, request, reply):
        self.see_term(reply.term)
        if self.role == CANDIDATE and request.term == self.current_term and reply.granted:
            self.votes.add(peer)
            self.old_lease_end = max(self.old_lease_end, self.now() + reply.note)
            if self.is_majority(len(self.votes)):
                self.become_leader()

    def become_leader(self):
        self.role = LEADER
        self.next_index = dict.fromkeys(self.peers, self.last_index() + 1)
        self.match_index = dict.fromkeys(self.peers, 0)
        self.lease_end = dict.fromkeys(self.peers, 0)
        self.reads = []
        self.on_write(None)

    def commit(self):
        if self.now() < self.old_lease_end:
            return
        for index in range(self.commit_index + 1, self.last_index() + 1):
            copies = 1 + sum(match >= index for match in self.match_index.values())
            if self.is_majority(copies) and self.term_at(index) == self.current_term:
                self.commit_index = index

    # 3. The lease: it begins when the request was sent, and ends early to allow for drift.
    def renew_lease(self, peer, sent_at):
        margin = (1 - self.clock_drift) / (1 + self.clock_drift)
        end = sent_at + int(self.lease_duration * margin)
        self.lease_end[peer] = max(self.lease_end[peer], end)

    def on_read(self, read):
        self.reads.append(read)
        self.serve_reads()

    def serve_reads(self):
        has_lease = self.is_majority(1 + sum(self.now() < end for end in self.lease_end.values()))
        if has_lease and self.term_at(self.commit_index) == self.current_term:
            for read in self.reads:
                self.answer(read)
            self.reads = []

    # 4. Sessions: a retry may enter the log twice, so each node filters it as it applies it.
    def on_write(self, command):
        if self.role == LEADER:
            self.log.append(Entry(self.current_term, command))
            self.save()
            self.on_heartbeat_timeout()

    def on_apply(self, index, entry):
        command = entry.command
        if command is None:
            return
        sequence, result = self.sessions.get(command.client, (0, None))
        if command.sequence > sequence:
            _, version = self.data.get(command.key, ("", 0))
            sequence, result = command.sequence, version + 1
            self.data[command.key] = command.value, result
            self.sessions[command.client] = sequence, result
        if command.sequence == sequence and self.role == LEADER:
            self.respond(command, result)

    # 5. Compaction: the snapshot includes the sessions, and is saved with the log.
    def on_log_full(self):
        state = dict(self.data), dict(self.sessions)
        self.compact(Snapshot(self.last_applied, self.term_at(self.last_applied), state))

    def compact(self, snapshot):
        matches = self.term_at(snapshot.index) == snapshot.term
        suffix = self.log[snapshot.index - self.log_offset + 1 :] if matches else []
        self.log = [Entry(snapshot.term), *suffix]
        self.log_offset = snapshot.index
        self.snapshot = snapshot
        self.save_snapshot()
        self.save()

    def load_snapshot(self):
        self.data, self.sessions = map(dict, self.snapshot.state)
        self.commit_index = self.last_applied = self.snapshot.index

    # 6. Sending a snapshot: it stands in for the entries that the leader has discarded.
    def on_heartbeat_timeout(self):
        for peer in self.peers:
            self.replicate(peer)

    def replicate(self, peer):
        prev = self.next_index[peer] - 1
        if prev < self.log_offset:
            self.send(peer, InstallSnapshot(self.current_term, self.snapshot, self.now()))
        else:
            entries = self.log[prev - self.log_offset + 1 :]
            self.send(peer, AppendEntries(self.current_term, prev, self.term_at(prev),
                                          entries, self.commit_index, self.now()))

    def on_append_reply(self, peer, request, reply):
        self.on_reply(peer, request, reply, request.prev_log_index + len(request.entries))

    def on_snapshot_reply(self, peer, request, reply):
        self.on_reply(peer, request, reply, request.snapshot.index)

    def on_reply(self, peer, request, reply, matched):
        self.see_term(reply.term)
        if self.role != LEADER or request.term != self.current_term:
            return
        self.renew_lease(peer, request.note)
        if reply.success:
            self.match_index[peer] = max(self.match_index[peer], matched)
            self.next_index[peer] = self.match_index[peer] + 1
            self.commit()
        elif self.match_index[peer] < reply.note + 1 < self.next_index[peer]:
            self.next_index[peer] = reply.note + 1
            self.replicate(peer)
        self.serve_reads()

    # 7. Receiving a snapshot: only one that is ahead of the committed entries is of use.
    def on_install_snapshot(self, peer, request):
        if not self.follow(request):
            return SnapshotReply(self.current_term, False)
        if request.snapshot.index > self.commit_index:
            self.compact(request.snapshot)
            self.load_snapshot()
        return SnapshotReply(self.current_term, True)

    def on_append_entries(self, peer, request):
        if not self.follow(request):
            return AppendReply(self.current_term, False)
        prev = request.prev_log_index
        if prev >= self.log_offset and self.term_at(prev) != request.prev_log_term:
            return AppendReply(self.current_term, False, self.commit_index)  # continue here
        for index, entry in enumerate(request.entries, prev + 1):
            if index > self.log_offset and self.term_at(index) != entry.term:
                self.log[index - self.log_offset :] = [entry]
        self.save()
        verified = prev + len(request.entries)
        self.commit_index = max(self.commit_index, min(request.leader_commit, verified))
        return AppendReply(self.current_term, True)
