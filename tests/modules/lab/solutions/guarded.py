"""In the manner of etcd: heartbeats without a position, one request in flight, batched writes, CheckQuorum, voters that
ignore candidates while they have a leader, and no append below the commit index."""

# ruff: noqa: F403, F405
import random
from dataclasses import dataclass, field

from raftkv.lab import *


@dataclass
class Progress:
    next: int
    match: int = 0
    paused: int = 0
    round: int = 0


@dataclass
class Leadership:
    peers: dict[int, Progress]
    batch: list = field(default_factory=lambda: [None])
    reads: dict = field(default_factory=dict)
    active: set = field(default_factory=set)
    ticks: int = 0


class Node(Server):
    def start(self):
        self.leader, self.needed = None, (len(self.peers) + 1) // 2

    def see(self, term):
        if term > self.current_term:
            self.current_term, self.voted_for, self.role, self.leader = term, None, FOLLOWER, None
            self.reset_election_timer()
            self.save()

    def on_election_timeout(self):
        self.see(self.current_term + 1)
        self.role, self.voted_for, self.votes = CANDIDATE, self.id, set()
        for peer in random.sample(self.peers, len(self.peers)):
            self.send(peer, RequestVote(self.current_term, len(self.log) - 1, self.log[-1].term))
        self.save()

    def on_request_vote(self, peer, m):
        if not self.leader:
            self.see(m.term)
            is_free = m.term == self.current_term and not self.voted_for
            if is_free and (m.last_log_term, m.last_log_index) >= (self.log[-1].term, len(self.log) - 1):
                self.voted_for = peer
                self.save()
        return VoteReply(self.current_term, (m.term, peer) == (self.current_term, self.voted_for))

    def on_vote_reply(self, peer, m, reply):
        if self.role == CANDIDATE and m.term == self.current_term:
            self.see(reply.term)
            if reply.granted:
                self.votes.add(peer)
                if len(self.votes) == self.needed:
                    self.role, self.leader = LEADER, self.id
                    self.lead = Leadership({each: Progress(len(self.log)) for each in self.peers})

    def on_write(self, command):
        self.lead.batch.append(command)

    def on_read(self, read):
        self.lead.reads[read] = self.lead.ticks

    def on_heartbeat_timeout(self):
        lead = self.lead
        lead.ticks += 1
        self.log += [Entry(self.current_term, command) for command in lead.batch]
        lead.batch.clear()
        self.save()
        for peer, progress in lead.peers.items():
            progress.paused -= 1
            commit = min(self.commit_index, progress.match)
            self.send(peer, AppendEntries(self.current_term, leader_commit=commit, note=lead.ticks))
            self.push(peer, progress)
        if lead.ticks % 5 == 0:
            if len(lead.active) < self.needed:
                self.role, self.leader = FOLLOWER, None
            lead.active.clear()

    def push(self, peer, progress):
        if progress.paused <= 0 and progress.match < len(self.log) - 1:
            progress.paused, n = 3, progress.next
            self.send(peer, AppendEntries(self.current_term, n - 1, self.log[n - 1].term, self.log[n : n + 3]))

    def on_append_entries(self, peer, m):
        self.see(m.term)
        if m.term < self.current_term:
            return AppendReply(self.current_term, False)
        self.role, self.leader, prev = FOLLOWER, peer, m.prev_log_index
        self.reset_election_timer()
        self.commit_index = max(self.commit_index, m.leader_commit)
        if prev < self.commit_index:
            return AppendReply(m.term, True, self.commit_index)
        if prev >= len(self.log) or self.log[prev].term != m.prev_log_term:
            return AppendReply(m.term, False, min(prev, len(self.log)))
        if tuple(self.log[prev + 1 :][: len(m.entries)]) != m.entries:
            self.log[prev + 1 :] = m.entries
            self.save()
        return AppendReply(m.term, True, prev + len(m.entries))

    def on_append_reply(self, peer, m, reply):
        self.see(reply.term)
        if (self.role, self.current_term) != (LEADER, m.term):
            return
        lead, progress = self.lead, self.lead.peers[peer]
        lead.active.add(peer)
        progress.round = max(progress.round, m.note)
        if not m.note:
            if reply.success:
                progress.match = max(progress.match, reply.note)
            progress.next, progress.paused = max(progress.match + 1, reply.note), 0
            self.push(peer, progress)
        index = sorted(each.match for each in lead.peers.values())[-self.needed]
        if self.log[index].term == self.current_term:
            self.commit_index = index
            confirmed = sorted(each.round for each in lead.peers.values())[-self.needed]
            for read in [read for read, tick in lead.reads.items() if tick < confirmed]:
                self.answer(read)
                del lead.reads[read]
