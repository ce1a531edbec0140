"""Mutants of delayed followers (core/raft/tracker/quorum_first.py) and early elections. They cost time, but no data."""

from tests.harness.mutants.mutant import Mutant, Patch

_CORE = "core/raft/core.py"
_ELECTIONS = "core/raft/elections.py"
_QUORUM_FIRST = "core/raft/tracker/quorum_first.py"
_PROGRESS = "core/raft/tracker/progress.py"
_REPLICATION = "core/raft/replication.py"
_TRANSFER = "core/raft/transfer.py"


def _mutant(name: str, module: str, place: str, old: str, new: str) -> Mutant:
    return Mutant(name, (Patch(module, place, old, new),), ("tests/modules/core/raft/tracker/test_quorum_first.py",))


QUORUM_FIRST = [
    _mutant(
        "a leader sends new entries to one follower too few",
        _QUORUM_FIRST,
        "QuorumFirst.choose",
        "needed = quorum_size(voters) - 1",
        "needed = quorum_size(voters) - 2",
    ),
    _mutant(
        "a removed leader counts itself when it chooses followers",
        _QUORUM_FIRST,
        "QuorumFirst.choose",
        "or leader not in voters",
        "",
    ),
    _mutant(
        "a leader sends new entries to the slowest followers first",
        _QUORUM_FIRST,
        "QuorumFirst.choose",
        "key=response_time.__getitem__",
        "key=response_time.__getitem__, reverse=True",
    ),
    _mutant(
        "a leader still counts a silent follower as fast",
        _PROGRESS,
        "Progress.response_time",
        ("now - self.in_flight[0].sent_at if self.in_flight else 0.0"),
        "0.0",
    ),
    _mutant(
        "slow replies do not end the delay of the other followers",
        _QUORUM_FIRST,
        "QuorumFirst.check",
        "self.send_to_all()",
        "self.check_at = math.inf",
    ),
    _mutant(
        "entries from before the delay are delayed, too",
        _REPLICATION,
        "send_new_entries",
        "and progress.next_index > quorum_first.delayed_after",
        "",
    ),
    _mutant(
        "any amount of entries is delayed for slow followers",
        _QUORUM_FIRST,
        "QuorumFirst.appended",
        "if self._bytes >= MAX_DELAYED_BYTES:",
        "if False:",
    ),
    _mutant(
        "a failed call does not end the delay",
        _CORE,
        "Raft.unreachable",
        "self.role.quorum_first.send_to_all()",
        "pass",
    ),
    _mutant(
        "a failed call to a delayed follower ends the delay",
        _CORE,
        "Raft.unreachable",
        "in self.configuration.voters - self.role.quorum_first.delayed",
        "in self.configuration.voters",
    ),
    _mutant(
        "a failed call to a learner ends the delay",
        _CORE,
        "Raft.unreachable",
        "in self.configuration.voters - self.role.quorum_first.delayed",
        "not in self.role.quorum_first.delayed",
    ),
    _mutant(
        "rounds for reads do not choose followers again",
        _REPLICATION,
        "begin_round",
        "if member.now >= leader.quorum_first.choose_at and",
        "if not leader.reads and member.now >= leader.quorum_first.choose_at and",
    ),
    _mutant(
        "a transfer does not end the delay",
        _TRANSFER,
        "begin_transfer",
        "leader.quorum_first.send_to_all()",
        "pass",
    ),
    _mutant(
        "a configuration change does not end the delay",
        _REPLICATION,
        "use_configuration",
        "leader.quorum_first.send_to_all()",
        "pass",
    ),
    Mutant(
        "no election begins early",
        (Patch(_ELECTIONS, "_respond_to_pre_vote", "_start_election_early(member, member.role)", "pass"),),
        ("tests/modules/core/raft/test_dissertation_9_6.py",),
    ),
    Mutant(
        "every pre-vote request causes an early election",
        (Patch(_ELECTIONS, "_respond_to_pre_vote", "if request.last < member.log.last and", "if"),),
        ("tests/modules/core/raft/test_dissertation_9_6.py",),
    ),
    Mutant(
        "an early election does not wait for the leader's silence",
        (Patch(_ELECTIONS, "_start_election_early", "max(member.now, timeout)", "member.now"),),
        ("tests/modules/core/raft/test_dissertation_9_6.py",),
    ),
    Mutant(
        "an early election begins in a term without a known leader",
        (Patch(_ELECTIONS, "_start_election_early", "if follower.leader_id and", "if"),),
        ("tests/modules/core/raft/test_dissertation_9_6.py",),
    ),
    Mutant(
        "a member without a configuration starts an early election",
        (Patch(_ELECTIONS, "_start_election_early", "and member.id in voters", ""),),
        ("tests/modules/core/raft/test_dissertation_9_6.py",),
    ),
    Mutant(
        "early elections begin at the same time",
        (Patch(_ELECTIONS, "_start_election_early", "sum(voter >= member.id for voter in voters)", "len(voters)"),),
        ("tests/modules/core/raft/test_dissertation_9_6.py",),
    ),
]
