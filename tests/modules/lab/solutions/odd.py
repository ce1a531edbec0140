"""Safe, but unusual: skips terms, has no nextIndex, grants a vote once only, truncates when it refuses, and commits an
old entry that all nodes have (5.4.2 allows that). Its state is in globals."""

# ruff: noqa: F403, F405, RET502, RET503
from raftkv.lab import *

fans, has, lost, reads = set(), {}, set(), {}


class Node(Server):
    def start(self):
        self.others_needed = (len(self.peers) + 1) // 2

    def enter(self, term, role=FOLLOWER, vote=None):
        if term > self.current_term:
            self.current_term, self.role, self.voted_for = term, role, vote
            for each in (fans, has, lost, reads):
                each.clear()

    def reply(self, kind, yes):
        self.save()
        return kind(self.current_term, yes)

    def on_election_timeout(self):
        self.enter(self.current_term + self.id, CANDIDATE, self.id)
        self.save()
        for peer in self.peers:
            self.send(peer, RequestVote(self.current_term, len(self.log) - 1, self.log[-1].term))

    def on_request_vote(self, peer, m):
        self.enter(m.term)
        if m.term < self.current_term or self.voted_for or (m[2], m[1]) < (self.log[-1].term, len(self.log) - 1):
            return self.reply(VoteReply, False)
        self.voted_for = peer
        self.reset_election_timer()
        return self.reply(VoteReply, True)

    def on_vote_reply(self, peer, m, reply):
        self.enter(reply.term)
        if reply == (self.current_term, True) and self.role == CANDIDATE:
            fans.add(peer)
            if len(fans) == self.others_needed:
                self.role = LEADER

    def on_heartbeat_timeout(self):
        for peer in self.peers:
            prev = has.get(peer, 0 if peer in lost else len(self.log) - 1)
            self.send(
                peer,
                AppendEntries(self.current_term, prev, self.log[prev].term, self.log[prev + 1 :], self.commit_index),
            )

    def on_write(self, command):
        self.log += [Entry(self.current_term, command)]
        self.save()

    def on_read(self, read):
        reads[len(self.log)] = read
        self.on_write("read")

    def on_append_entries(self, peer, m):
        self.enter(m.term)
        if m.term < self.current_term:
            return self.reply(AppendReply, False)
        self.role, self.voted_for = FOLLOWER, self.voted_for or peer
        self.reset_election_timer()
        if m.prev_log_index >= len(self.log) or self.log[m.prev_log_index].term != m.prev_log_term:
            del self.log[m.prev_log_index :]
            return self.reply(AppendReply, False)
        theirs = [*self.log[: m.prev_log_index + 1], *m.entries]
        if self.log[: len(theirs)] != theirs:
            self.log = theirs
        known = self.log if self.log[-1].term == m.term else theirs
        self.commit_index = max(self.commit_index, min(m.leader_commit, len(known) - 1))
        return self.reply(AppendReply, True)

    def on_append_reply(self, peer, m, reply):
        self.enter(reply.term)
        if (self.role, self.current_term) != (LEADER, m.term):
            return
        if not reply.success:
            return lost.add(peer)
        has[peer] = m.prev_log_index + len(m.entries)
        for index in range(self.commit_index + 1, len(self.log)):
            needed = self.others_needed if self.log[index].term == m.term else len(self.peers)
            if sum(each >= index for each in has.values()) >= needed:
                self.commit_index = index
                if index in reads:
                    self.answer(reads.pop(index))
