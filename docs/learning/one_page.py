from raftkv.lab import *


class Node(Server):
    # 1. Terms: a later term makes any node a follower.
    def see_term(self, term):
        if term > self.current_term:
            self.current_term, self.role = term, FOLLOWER
            self.voted_for = None
            self.save()

    def is_majority(self, count):
        return 2 * count > len(self.peers) + 1

    # 2. Candidates: without a leader, ask for votes in a new term.
    def on_election_timeout(self):
        self.role = CANDIDATE
        self.current_term += 1
        self.voted_for = self.id
        self.votes = {self.id}
        self.save()
        for peer in self.peers:
            self.send(peer, RequestVote(self.current_term, len(self.log) - 1, self.log[-1].term))

    # 3. Votes: one in a term, and none for a log that may lack committed entries.
    def on_request_vote(self, peer, request):
        self.see_term(request.term)
        theirs = request.last_log_term, request.last_log_index
        mine = self.log[-1].term, len(self.log) - 1
        may_vote = request.term == self.current_term and self.voted_for in (None, peer)
        granted = may_vote and theirs >= mine
        if granted:
            self.voted_for = peer
            self.save()
            self.reset_election_timer()
        return VoteReply(self.current_term, granted)

    # 4. A new leader: it knows nothing of its followers, even if it has led before.
    def on_vote_reply(self, peer, request, reply):
        self.see_term(reply.term)
        if self.role == CANDIDATE and request.term == self.current_term and reply.granted:
            self.votes.add(peer)
            if self.is_majority(len(self.votes)):
                self.become_leader()

    def become_leader(self):
        self.role = LEADER
        self.next_index = dict.fromkeys(self.peers, len(self.log))
        self.match_index = dict.fromkeys(self.peers, 0)
        self.confirmed = dict.fromkeys(self.peers, 0)
        self.round, self.reads = 0, {}
        self.on_write(None)  # a no-op, which commits the entries of earlier terms

    # 5. Replication: each heartbeat carries what the follower still lacks.
    def on_write(self, command):
        self.log.append(Entry(self.current_term, command))
        self.save()
        self.on_heartbeat_timeout()

    def on_heartbeat_timeout(self):
        for peer in self.peers:
            self.replicate(peer)

    def replicate(self, peer):
        prev = self.next_index[peer] - 1
        self.send(peer, AppendEntries(self.current_term, prev, self.log[prev].term,
                                      self.log[prev + 1 :], self.commit_index, self.round))

    # 6. Followers: take entries only after one that matches.
    def on_append_entries(self, peer, request):
        self.see_term(request.term)
        if request.term < self.current_term:
            return AppendReply(self.current_term, False)
        self.role = FOLLOWER
        self.reset_election_timer()
        prev = request.prev_log_index
        if prev >= len(self.log) or self.log[prev].term != request.prev_log_term:
            return AppendReply(self.current_term, False)
        for index, entry in enumerate(request.entries, prev + 1):
            if index < len(self.log) and self.log[index].term != entry.term:
                del self.log[index:]  # only on a conflict: the request may be an old one
            if index == len(self.log):
                self.log.append(entry)
        self.save()
        verified = prev + len(request.entries)
        self.commit_index = max(self.commit_index, min(request.leader_commit, verified))
        return AppendReply(self.current_term, True)

    # 7. Replies: note what the follower has, or try an earlier entry.
    def on_append_reply(self, peer, request, reply):
        self.see_term(reply.term)
        if self.role != LEADER or request.term != self.current_term:
            return
        if reply.success:
            matched = request.prev_log_index + len(request.entries)
            self.match_index[peer] = max(self.match_index[peer], matched)
            self.next_index[peer] = self.match_index[peer] + 1
            self.commit()
        elif request.prev_log_index == self.next_index[peer] - 1:
            self.next_index[peer] -= 1
            self.replicate(peer)
        self.confirmed[peer] = max(self.confirmed[peer], request.note)
        self.serve_reads()

    # 8. Commit: count the copies only of entries of this term (figure 8).
    def commit(self):
        for index in range(self.commit_index + 1, len(self.log)):
            copies = 1 + sum(match >= index for match in self.match_index.values())
            if self.is_majority(copies) and self.log[index].term == self.current_term:
                self.commit_index = index

    # 9. Reads: a majority has to confirm a round of heartbeats that began after the read.
    def on_read(self, read):
        self.round += 1
        self.reads[read] = self.round
        self.on_heartbeat_timeout()

    def serve_reads(self):
        if self.log[self.commit_index].term == self.current_term:
            for read, round in list(self.reads.items()):
                if self.is_majority(1 + sum(each >= round for each in self.confirmed.values())):
                    self.answer(read)
                    del self.reads[read]
