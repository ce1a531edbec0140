"""As production code does it: a no-op, pipelining, skipping a term, and a leader that saves only when it commits."""

# ruff: noqa: F403, F405, RET502, RET503
from raftkv.lab import *


class Node(Server):
    def start(self):
        self.quorum = (len(self.peers) + 1) // 2 + 1

    def is_current(self, message):
        if message.term > self.current_term:
            if self.role != FOLLOWER:
                self.reset_election_timer()
            self.current_term, self.voted_for, self.role = message.term, None, FOLLOWER
            self.save()
        return message.term == self.current_term

    def on_election_timeout(self):
        self.current_term, self.voted_for, self.role = self.current_term + 1, self.id, CANDIDATE
        self.ballots = {True: {self.id}, False: set()}
        self.save()
        for peer in reversed(self.peers):
            self.send(peer, RequestVote(self.current_term, len(self.log) - 1, self.log[-1].term))

    def on_request_vote(self, peer, m):
        if self.is_current(m) and (m.last_log_term, m.last_log_index + 1) >= (self.log[-1].term, len(self.log)):
            if self.voted_for is None:
                self.voted_for = peer
                self.reset_election_timer()
                self.save()
            return VoteReply(m.term, self.voted_for == peer)
        return VoteReply(self.current_term, False)

    def on_vote_reply(self, peer, m, reply):
        if self.is_current(reply) and self.is_current(m) and self.role == CANDIDATE:
            self.ballots[reply.granted].add(peer)
            if len(self.ballots[False]) >= self.quorum:
                self.role = FOLLOWER
            elif len(self.ballots[True]) >= self.quorum:
                self.role, self.first, self.reads, self.serial = LEADER, len(self.log), [], 0
                self.next, self.match = dict.fromkeys(self.peers, self.first), dict.fromkeys(self.peers, 0)
                self.on_write(None)

    def push(self, peer):
        n, self.next[peer] = self.next[peer], len(self.log)
        self.serial += 1
        self.send(
            peer,
            AppendEntries(self.current_term, n - 1, self.log[n - 1].term, self.log[n:], self.commit_index, self.serial),
        )

    def on_heartbeat_timeout(self):
        for peer in self.peers:
            self.push(peer)

    def on_write(self, command):
        self.log.append(Entry(self.current_term, command))
        self.on_heartbeat_timeout()

    def on_read(self, read):
        self.reads.append((read, self.serial, {self.id}))

    def on_append_entries(self, peer, m):
        if not self.is_current(m):
            return AppendReply(self.current_term, False)
        self.role = FOLLOWER
        self.reset_election_timer()
        if m.prev_log_index >= len(self.log):
            return AppendReply(m.term, False, len(self.log))
        if (term := self.log[m.prev_log_index].term) != m.prev_log_term:
            return AppendReply(m.term, False, [entry.term for entry in self.log].index(term))
        first, end = m.prev_log_index + 1, m.prev_log_index + len(m.entries)
        if tuple(self.log[first : end + 1]) != m.entries:
            self.log[first:] = m.entries
            self.save()
        self.commit_index = max(self.commit_index, min(m.leader_commit, end))
        return AppendReply(m.term, True, end)

    def on_append_reply(self, peer, m, reply):
        if not (self.is_current(reply) and self.is_current(m) and self.role == LEADER):
            return
        if not reply.success:
            self.next[peer] = max(reply.note, self.match[peer] + 1)
            return self.push(peer)
        self.match[peer] = max(self.match[peer], reply.note)
        index = sorted(self.match.values())[1 - self.quorum]
        if index >= self.first and index > self.commit_index:
            self.save()
            self.commit_index = index
            self.on_heartbeat_timeout()
        for waiting in self.reads[:]:
            read, serial, heard = waiting
            if m.note > serial:
                heard.add(peer)
            if len(heard) >= self.quorum and self.commit_index >= self.first:
                self.answer(read)
                self.reads.remove(waiting)
