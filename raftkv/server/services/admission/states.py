"""Decides which calls a member serves: `TABLE` has a row for each state of a member, and a column for each kind of
call. api/state_gate.py has the kind of each method and page.

A state machine that is being rebuilt does not equal any earlier state of the cluster: it lacks keys, and the users and
roles that protect them. So the table comes before the check of the caller's rights.
"""

import time
from collections.abc import Callable, Mapping
from enum import Enum
from typing import Final

from raftkv.common.rpc.errors import RpcError
from raftkv.core.replica.replica import ReplicaStatus
from raftkv.server.services.failures import (
    DISK_HANGS,
    NO_CONNECTION,
    NO_LEADER,
    NOT_CAUGHT_UP,
    NOT_FOR_LEARNERS,
    NOT_FOUNDED,
    SERVER_STOPPED,
)


class State(Enum):
    STARTING = "starting"
    WAITING = "waiting"
    EMPTY = "empty"
    CATCHING_UP = "catching up"
    LEARNER = "learner"
    SERVING = "serving"
    LEADERLESS = "without a leader"
    HUNG = "hung"
    REMOVED = "removed"
    DIVERGED = "diverged"
    STOPPING = "stopping"


class Kind(Enum):
    PROBE = "probe"
    PEER = "peer"
    LEADER_ONLY = "leader only"
    """The native API. Only a leader that has committed an entry of its term responds with data. Other members name the
    leader."""
    STATUS = "status"
    LOCAL_READ = "local read"
    BACKUP = "backup"
    WATCH = "watch"
    LINEARIZABLE_READ = "linearizable read"
    WRITE = "write"
    LOGIN = "login"
    ADMINISTRATION = "administration"


class Rule(Enum):
    SERVE = "served"
    SERVE_UNLESS_LEADER_REQUIRED = "served*"
    """Refused with NO_LEADER if the caller requires a leader, and none is known or expected."""
    WAIT = "waits"
    """The call waits for the next state."""


_CHANGES: Final = (Kind.WRITE, Kind.LOGIN, Kind.ADMINISTRATION)
"""The kinds of calls that etcd's Go client repeats at another member only after the error NO_CONNECTION."""
_WITHOUT_CLIENTS: Final = dict.fromkeys((Kind.PROBE, Kind.PEER), Rule.SERVE)
_WITHOUT_DATA: Final = dict.fromkeys((Kind.PROBE, Kind.PEER, Kind.LEADER_ONLY), Rule.SERVE)


def _row(others: Rule | RpcError, *served: Kind, always: Mapping[Kind, Rule] = _WITHOUT_DATA) -> dict[Kind, Verdict]:
    row: dict[Kind, Verdict] = dict.fromkeys(Kind, others)
    if isinstance(others, RpcError):
        row.update(dict.fromkeys(_CHANGES, NO_CONNECTION))
    return {**row, **dict.fromkeys(served, Rule.SERVE_UNLESS_LEADER_REQUIRED), **always}


type Verdict = Rule | RpcError
TABLE: Final[Mapping[State, Mapping[Kind, Verdict]]] = {
    State.STARTING: _row(Rule.WAIT, Kind.STATUS),
    State.WAITING: _row(NOT_FOUNDED, Kind.STATUS),
    State.EMPTY: _row(NOT_CAUGHT_UP, Kind.STATUS),
    State.CATCHING_UP: _row(NOT_CAUGHT_UP, Kind.STATUS),
    State.LEARNER: _row(NOT_FOR_LEARNERS, Kind.STATUS, Kind.LOCAL_READ, Kind.BACKUP),
    State.SERVING: _row(Rule.SERVE),
    State.LEADERLESS: _row(Rule.SERVE_UNLESS_LEADER_REQUIRED),
    State.HUNG: _row(DISK_HANGS, Kind.STATUS, always=_WITHOUT_CLIENTS),
    State.REMOVED: _row(SERVER_STOPPED),
    State.DIVERGED: _row(SERVER_STOPPED, always=_WITHOUT_CLIENTS),
    State.STOPPING: _row(SERVER_STOPPED),
}

_LEADERLESS_TIMEOUTS: Final = 3
"""After this many election timeouts without a leader, open streams that require one end, as in etcd."""
_LONGEST_TICK_S: Final = 0.2
"""The most that one tick adds to a duration. Otherwise, after the process was suspended, the whole pause would count,
although the member has had no time to hear of a leader."""


class ServingState:
    """Tracks this member's state, and looks calls up in the table. Safe from any thread."""

    def __init__(
        self,
        status: Callable[[], ReplicaStatus],
        election_timeout: float,
        start_s: float,
        awaits_init: Callable[[], bool] = bool,
    ) -> None:
        """`start_s`: how long a member that has just started may take to hear of a leader."""
        self._status = status
        self._awaits_init = awaits_init
        self._election_timeout = election_timeout
        self._start_s = start_s
        self._ticked_at = time.monotonic()
        self._running_s = self._leaderless_s = 0.0
        self._led_term = 0
        """The latest term whose leader was known; 0: none since the start."""
        self._last_state: State | None = None
        first = status()
        self._may_be_founding = first.has_vote and not first.last_log_index
        """Whether this may be the cluster's first start. Then calls wait instead of failing, because launchers make
        their first calls before the first election."""
        self.is_serving = False
        """Whether the state was SERVING at the last tick. Then all calls are served, without a look at the table."""
        self.delays_calls = False
        """Whether new calls wait instead of being served, except those for the status. A change takes full effect only
        at the next `tick`."""
        self.waiting: dict[object, Callable[[], None]] = {}
        """Call that waits for its verdict -> a function that wakes it, and must not block. Needs no lock, since single
        operations on a dict are atomic."""

    @property
    def state(self) -> State:
        return self._state_of(self._status())

    @property
    def serves_status_login(self) -> bool:
        """Whether a login for `Status` counts as Kind.STATUS, so that DOCTOR can learn of a stalled disk."""
        status = self._status()
        return status.is_stalled and status.has_caught_up

    def _state_of(self, status: ReplicaStatus) -> State:
        if self._last_state is not None:
            return self._last_state
        if status.is_removed:
            return State.REMOVED
        if status.is_hung:
            return State.HUNG
        if status.has_caught_up and status.has_vote:
            return State.SERVING if status.leader_id else State.LEADERLESS
        if self._awaits_init():
            return State.WAITING
        if self._may_be_founding and self._running_s < self._start_s:
            return State.STARTING
        if status.has_caught_up:
            return State.LEARNER
        return State.CATCHING_UP if status.last_log_index else State.EMPTY

    def end_in(self, state: State) -> None:
        """Stay in this state for good: DIVERGED or STOPPING."""
        self._last_state = self._last_state or state
        self.is_serving = False

    def verdict(self, kind: Kind, requires_leader: bool = False, is_open: bool = False) -> Verdict:
        """Decide about a call: return SERVE, WAIT or an error. `is_open`: the call is a stream that has been served so
        far."""
        status = self._status()
        state = self._state_of(status)
        row = TABLE[state]
        verdict = row[kind]
        if state is State.HUNG:
            if requires_leader and verdict is not Rule.SERVE and (is_open or verdict is not NO_CONNECTION):
                return NO_LEADER
            # Keep the watch open, as without a leader: its client may not expect it to end.
            if is_open and kind is Kind.WATCH:
                return Rule.SERVE
        if self.delays_calls and isinstance(verdict, Rule) and not is_open and kind is not Kind.STATUS:
            return Rule.WAIT
        if verdict is Rule.SERVE_UNLESS_LEADER_REQUIRED:
            is_early = is_open and self._leaderless_s < _LEADERLESS_TIMEOUTS * self._election_timeout
            has_leader = status.leader_id or is_early or self._expects_leader(status)
            return NO_LEADER if requires_leader and not has_leader else Rule.SERVE
        # An open stream may have had an effect, so it must not end with NO_CONNECTION, which says that nothing was
        # done.
        return row[Kind.WATCH] if is_open and verdict is NO_CONNECTION else verdict

    def refusal(self, kind: Kind, requires_leader: bool = False) -> RpcError | None:
        """The error for a caller that does not wait, such as a health check; None if its call is served."""
        status = self._status()
        verdict = TABLE[self._state_of(status)][kind]
        if isinstance(verdict, RpcError):
            return verdict
        if requires_leader and not status.leader_id:
            return NO_LEADER
        return NOT_CAUGHT_UP if verdict is Rule.WAIT else None

    def _expects_leader(self, status: ReplicaStatus) -> bool:
        if not self._led_term:
            return self._leaderless_s < self._start_s
        # A higher term suggests that a new leader is about to appear: the term grows in a leadership transfer, whereas
        # a partitioned member keeps its term, thanks to PreVote.
        return status.term > self._led_term and self._leaderless_s < self._election_timeout

    def follow_start(self) -> None:
        """Wake the waiting calls once the state STARTING has ended. Called after each round of the replica, so that the
        first calls need not wait for a tick."""
        if self._may_be_founding and self.state is not State.STARTING:
            self._may_be_founding = False
            self.wake()

    def wake(self) -> None:
        """Let the waiting calls ask for their verdicts again."""
        for wake in list(self.waiting.values()):
            wake()

    def tick(self) -> None:
        """Update `is_serving`, and the time without a leader. Called several times a second."""
        now = time.monotonic()
        status = self._status()
        passed, self._ticked_at = min(now - self._ticked_at, _LONGEST_TICK_S), now
        self._running_s += passed
        if status.leader_id:
            self._leaderless_s = 0.0
            self._led_term = status.term
        else:
            self._leaderless_s += passed
        self.is_serving = self._state_of(status) is State.SERVING and not self.delays_calls
        if self._last_state is not None:  # another thread may just have called `end_in`
            self.is_serving = False
        self.follow_start()
