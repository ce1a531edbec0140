"""Mutants of the replica: its rounds, and when it saves snapshots."""

from tests.harness.mutants.mutant import Mutant, Patch, one_change

_SNAPSHOTS = "core/replica/snapshots.py"
_REPLICA = "core/replica/replica.py"

REPLICA = [
    # Rounds
    one_change(
        "the algorithm is not told of a failed call",
        *(_REPLICA, "", "replica.raft.unreachable(item.peer, now)", "None"),
        "tests/modules/core/replica",
    ),
    one_change(
        "a follower refuses writes for want of space",
        *(_REPLICA, "Replica.lacks_space_for", "not raft.is_serving or ", ""),
        "tests/modules/core/replica",
    ),
    one_change(
        "a round checks timeouts before its inputs",
        _REPLICA,
        "Replica.run_round",
        "self.step(grouped(inputs) if self._may_group() else inputs, now)",
        ("self.raft.tick(now)\nself.step(grouped(inputs) if self._may_group() else inputs, now)"),
        "tests/modules/core/replica",
    ),
    Mutant(
        "all writes of a group get the result of the first",
        (Patch("core/replica/groups.py", "_Callers.respond", "start += count", "pass"),),
        seeds=(249, 258, 294),
    ),
    # Snapshots
    one_change(
        "a member does not adapt the time of its next save to a membership change",
        _SNAPSHOTS,
        "Snapshots._is_due",
        "self._fraction_for[1] is not configuration:",
        "self._fraction_for[1] is NO_MEMBERS:",
        "tests/modules/core/replica/test_snapshots.py",
        "tests/modules/core/replica/test_saving.py",
    ),
    one_change(
        "a failed save is retried only after another write",
        _SNAPSHOTS,
        "Snapshots._merge_or_save",
        "self._is_idle = now >= self._not_before",
        "self._is_idle = True",
        "tests/modules/core/replica/test_snapshots.py",
        "tests/modules/core/replica/test_saving.py",
    ),
    one_change(
        "the merge after a save waits for another write",
        _SNAPSHOTS,
        "Snapshots._merge_or_save",
        "self._is_idle = False",
        "self._is_idle = True",
        "tests/modules/core/replica/test_snapshots.py",
        "tests/modules/core/replica/test_saving.py",
    ),
    one_change(
        "an idle member ignores the growth of its log",
        _SNAPSHOTS,
        "Snapshots.after_round",
        "self._is_idle and not applied",
        "self._is_idle",
        "tests/modules/core/replica/test_snapshots.py",
        "tests/modules/core/replica/test_saving.py",
    ),
    one_change(
        "all members save at the same time",
        _SNAPSHOTS,
        "Snapshots._own_fraction",
        "members.index(self._raft.id) + 0.5",
        "len(members)",
        "tests/modules/core/replica/test_snapshots.py",
        "tests/modules/core/replica/test_saving.py",
    ),
    one_change(
        "members with the same snapshot save at the same time",
        _SNAPSHOTS,
        "Snapshots._grows_with_others",
        "self._storage.previous() == self._storage.snapshot.last",
        "False",
        "tests/modules/core/replica/test_snapshots.py",
        "tests/modules/core/replica/test_saving.py",
    ),
    one_change(
        "a learner saves at the same time as a voter",
        _SNAPSHOTS,
        "Snapshots._own_fraction",
        "configuration.members",
        "configuration.voters",
        "tests/modules/core/replica/test_snapshots.py",
        "tests/modules/core/replica/test_saving.py",
    ),
    Mutant(
        "the idle time before an entry counts towards its commit time",
        (
            Patch(
                "core/replica/commit_times.py",
                "CommitTimes.after_round",
                "elif self._began is None and last_index > self._last_index:",
                "elif self._began is None:",
            ),
        ),
        ("tests/modules/core/replica/test_commit_times.py",),
    ),
]
