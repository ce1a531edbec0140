"""The letter of figure 2, slowly: one entry per heartbeat, a commit index that can fall, reads through the log."""

# ruff: noqa: F403, F405, RUF005
from raftkv.lab import *


def handler(method):
    def run(self, *arguments):
        if len(arguments) > 1 and arguments[-1].term > self.current_term:
            self.current_term, self.voted_for, self.role = arguments[-1].term, None, FOLLOWER
        result = method(self, *arguments)
        self.save()
        return result

    return run


class Node(Server):
    def start(self):
        self.size = len(self.peers) + 1

    @handler
    def on_election_timeout(self):
        self.current_term, self.voted_for, self.role = self.current_term + 1, self.id, CANDIDATE
        self.granted = {}
        self.reset_election_timer()
        for peer in self.peers:
            self.send(peer, RequestVote(self.current_term, len(self.log) - 1, self.log[-1].term))

    @handler
    def on_request_vote(self, peer, m):
        mine = self.log[-1].term
        if m.term < self.current_term or self.voted_for not in (None, peer) or m.last_log_term < mine:
            return VoteReply(self.current_term, False)
        if m.last_log_term == mine and m.last_log_index < len(self.log) - 1:
            return VoteReply(self.current_term, False)
        self.voted_for = peer
        self.reset_election_timer()
        return VoteReply(self.current_term, True)

    @handler
    def on_vote_reply(self, peer, m, reply):
        if self.role == CANDIDATE and reply.term == self.current_term:
            self.granted[peer] = reply.granted
            if 1 + sum(self.granted.values()) > self.size / 2:
                self.role, self.waiting = LEADER, []
                self.next, self.match = dict.fromkeys(self.peers, len(self.log)), dict.fromkeys(self.peers, 0)

    def on_heartbeat_timeout(self):
        n = len(self.log) - 1
        while n > self.commit_index and self.log[n].term == self.current_term:
            if 1 + len([p for p in self.peers if self.match[p] >= n]) > self.size / 2:
                self.commit_index = n
            n -= 1
        while self.waiting and self.waiting[0][0] <= self.commit_index:
            self.answer(self.waiting.pop(0)[1])
        for peer, n in self.next.items():
            self.send(
                peer,
                AppendEntries(self.current_term, n - 1, self.log[n - 1].term, self.log[n : n + 1], self.commit_index),
            )

    @handler
    def on_write(self, command):
        self.log = self.log + [Entry(self.current_term, command)]

    def on_read(self, read):
        self.waiting.append((len(self.log), read))
        self.on_write(None)

    @handler
    def on_append_entries(self, peer, m):
        if m.term < self.current_term:
            return AppendReply(self.current_term, False)
        self.role = FOLLOWER
        self.reset_election_timer()
        index = m.prev_log_index
        if [entry.term for entry in self.log[index : index + 1]] != [m.prev_log_term]:
            return AppendReply(self.current_term, False)
        for entry in m.entries:
            index += 1
            if self.log[index : index + 1] != [entry]:
                self.log = self.log[:index] + [entry]
        if m.leader_commit > self.commit_index:
            self.commit_index = min(m.leader_commit, index)
        return AppendReply(self.current_term, True)

    @handler
    def on_append_reply(self, peer, m, reply):
        if self.role == LEADER and reply.term == self.current_term:
            if reply.success:
                self.match[peer] = m.prev_log_index + len(m.entries)
            self.next[peer] = self.match[peer] + 1 if reply.success else max(1, self.next[peer] - 1)
