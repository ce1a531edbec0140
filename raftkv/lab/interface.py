"""All that your node sees. The names are those of the Raft paper's figure 2.

A cluster has three to five nodes. The network loses, delays, reorders and repeats
messages, also across terms and crashes. It may deliver only the first entries of an
AppendEntries, or none. A reply comes with the request as it arrived. Each message
carries its sender's `current_term`, and only a leader sends AppendEntries, so there
is no pre-vote.

Handlers run one at a time, and their messages leave when they return. In the stages
1 to 4 a node has no clock, and a timer may run out at any moment. A lease needs clocks
whose drift is bounded, and the second part adds them (part2/interface.py).

Once the faults end, a majority has to elect a leader and keep it. That leader has to
commit its writes, tell the followers so, and answer its reads, all without waiting
for a further write; or it steps down, as it must if replies keep naming a later term.
A deposed leader may drop its reads and uncommitted writes.

The judge reports these steps as mistakes at once. A node must not:

* vote for two other nodes in one term, or for a candidate whose log is less
  up-to-date than its own;
* become the leader without the votes of a majority;
* send a request that misstates its term or its log;
* break the promise that one of its replies has made;
* decrease its term while it runs;
* clear its vote in the current term when it steps down as the leader.
"""

from typing import Final, NamedTuple

FOLLOWER: Final = "follower"
CANDIDATE: Final = "candidate"
LEADER: Final = "leader"


class Entry(NamedTuple):
    """`Entry(term)` is a no-op. A leader may append one at any time."""

    term: int
    command: str | None = None


class RequestVote(NamedTuple):
    term: int
    last_log_index: int
    last_log_term: int


class VoteReply(NamedTuple):
    term: int
    granted: bool
    """Promises that the term and the vote are saved."""


class AppendEntries(NamedTuple):
    term: int
    prev_log_index: int = 0
    prev_log_term: int = 0
    entries: tuple[Entry, ...] = ()
    leader_commit: int = 0
    note: int = 0
    """Yours to use, for example to number the heartbeats."""


class AppendReply(NamedTuple):
    term: int
    success: bool
    """Promises that this node is in the sender's term, that its log equals the sender's
    up to `prev_log_index + len(entries)`, and that those entries are saved.
    It says nothing about later entries.

    A follower may take fewer entries if its `note` tells the leader so. It may take
    none if `prev_log_index` is below its commit index, as in etcd."""
    note: int = 0
    """Yours to use, for example to say where the logs differ."""


class Server:
    """The base of your class `Node`."""

    def __init__(self, id: int, peers: tuple[int, ...], saved: Saved) -> None:
        self.id = id
        self.peers = peers
        """The ids of the other nodes."""
        self.current_term = saved[0]
        self.voted_for = saved[1]
        """The id of the candidate that this node has voted for in the current term, or None."""
        self.log = list(saved[2])
        """`log[0]` is a placeholder of term 0, so indexes are those of the paper."""
        self.role: str = FOLLOWER
        self.commit_index = 0
        """The index of the last committed entry. Raising it applies the entries, which can't be undone."""
        self._lab_effects = Effects(saved)

    def start(self) -> None:
        """Called when the node starts, also after a crash."""

    def send(self, peer: int, request: RequestVote | AppendEntries) -> None:
        """Send a request. To send a reply, return it from the request's handler.

        A handler that returns None drops the request, as if the reply were lost.
        """
        if peer not in self.peers:
            raise ValueError(f"send takes one of self.peers, not {peer!r}")
        self._lab_effects.send(peer, request)

    def reset_election_timer(self) -> None:
        """The timer also restarts by itself when it has run out."""
        self._lab_effects.has_reset_timer = True

    def save(self) -> None:
        """Put `current_term`, `voted_for` and `log` on the disk, as they are now.

        A crash comes between two handlers, and loses all else: later changes of these
        three, the role, the commit index, your own attributes and global variables.
        """
        self._lab_effects.saved = self.current_term, self.voted_for, tuple(self.log)

    def answer(self, read: int) -> None:
        """Serve this read from the entries that this node has committed by now.

        They must include each write that any node had committed when the read came.
        """
        self._lab_effects.answered.append((read, int(self.commit_index)))


# ---- For the judge and the runner

Saved = tuple[int, int | None, tuple[Entry, ...]]
Request = RequestVote | AppendEntries
Reply = VoteReply | AppendReply
_MAX_SENT: Final = 2000


class Effects:
    """A node's disk, and what its latest handler has done."""

    def __init__(self, saved: Saved) -> None:
        self.saved = saved
        self.checked_log: list[Entry] | None = None
        """A copy of the log when its types were last checked."""
        self.clear()

    def clear(self) -> None:
        self.sent: list[tuple[int, Request]] = []
        self.answered: list[tuple[int, int]] = []
        """Each read, with the commit index at which it was served."""
        self.has_reset_timer = False

    def send(self, peer: int, request: object) -> None:
        """Check a request's types, and queue it. The check is here so that the error names the learner's line."""
        if not isinstance(request, (RequestVote, AppendEntries)):
            raise TypeError(f"send takes a RequestVote or an AppendEntries, not {request!r}")
        commit = request.leader_commit if isinstance(request, AppendEntries) else 0
        if not type(request[0]) is type(request[1]) is type(request[2]) is type(commit) is int:
            raise TypeError(f"terms and indexes are whole numbers: {request}")
        if isinstance(request, AppendEntries):
            request = AppendEntries(*request[:3], tuple(request.entries), commit, request.note)
            if not all(map(is_entry, request.entries)):
                raise TypeError(f"entries is a sequence of Entry(term, command): {request}")
        if len(self.sent) == _MAX_SENT:
            raise RuntimeError(f"this looks like an endless loop: one handler has sent {_MAX_SENT} requests")
        self.sent.append((peer, request))


def is_entry(entry: object) -> bool:
    return isinstance(entry, Entry) and type(entry.term) is int
