"""Compares the programs' view of locks and elections with the committed state.

Among the keys of a lock, the oldest belongs to the holder. So each change of the state shows at once whether a program
that has lost the lock still believes to hold it.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from raftkv.client.coordination.holds.holding import AsyncHolding
from tests.harness.simulation.etcd.committed import CommittedChanges, State
from tests.harness.simulation.programs.process import Process
from tests.harness.simulation.programs.surroundings import inside
from tests.harness.simulation.world import Violation
from tests.support.machines import Record

LOCKS = b"lock a", b"lock b"
ELECTIONS = (b"election",)
FENCED = b"fenced by "
"""Before the name: the key that only the holder writes. Its value begins with the holder's token."""

LONG_TTL_S = 1000
"""Of the last locks. What these leave behind does not disappear by itself."""


class Rules:
    def __init__(self, committed: CommittedChanges, trusts_clocks: bool) -> None:
        self._committed = committed
        self._trusts_clocks = trusts_clocks
        self._holdings: dict[AsyncHolding, tuple[Process, bytes]] = {}
        self._tokens = dict.fromkeys((*LOCKS, *ELECTIONS), 0)
        """Of the latest holders."""
        self._leaders: dict[bytes, list[bytes | None]] = {name: [None] for name in ELECTIONS}
        """All values that leaders have had, in order; None where there was no leader."""
        committed.at_change.append(self._check)

    @property
    def left(self) -> list[str]:
        """What programs have left behind. A lease without keys may run out by itself: its grant was cancelled."""
        state, leases = self._committed.states[-1], self._committed.leases
        places = [name.decode() for name in (*LOCKS, *ELECTIONS) if places_in(state, name)]
        return places + [f"lease {id:x}" for id, lease in leases.items() if lease.keys or lease.ttl < LONG_TTL_S]

    @contextmanager
    def watching(self, process: Process, name: bytes, holding: AsyncHolding) -> Iterator[None]:
        """In this block the process uses a lock or an election."""
        self._holdings[holding] = process, name
        try:
            yield
        finally:
            del self._holdings[holding]

    def acquired(self, name: bytes, token: int) -> None:
        """A program has been told that it holds the lock, or leads."""
        if not self._trusts_clocks:
            return
        self._check_beliefs()
        if token <= self._tokens[name]:
            raise Violation(f"{name.decode()}: token {token} follows {self._tokens[name]}")
        self._tokens[name] = token

    def observed(self, name: bytes, before: int, value: bytes | None) -> int:
        """An observer is told of a leader's value. `before` and the result tell how far it is."""
        leaders = self._leaders[name]
        for position in range(before, len(leaders)):
            if leaders[position] == value:
                return position
        if not self._trusts_clocks:
            return before
        raise Violation(f"{name.decode()}: an observer is told of {value!r}, behind {leaders[before]!r}")

    def is_latest(self, name: bytes, position: int) -> bool:
        """Whether an observer who is so far has been told of the present leader."""
        return self._leaders[name][position] == self._leaders[name][-1]

    # ---- at each change of the state ---------------------------------------------------------------------------------

    def _check(self) -> None:
        before, state = self._committed.states[-2:]
        for key, record in self._committed.changes[-1].items():
            if key.startswith(FENCED) and record is not None:
                self._check_write(key.removeprefix(FENCED), record, before)
        for name, leaders in self._leaders.items():
            places = places_in(state, name)
            value = places[0].value if places else None
            if value != leaders[-1]:
                leaders.append(value)
        if self._trusts_clocks:
            self._check_beliefs()

    def _check_write(self, name: bytes, record: Record, before: State) -> None:
        token, places = int(record.value.partition(b" ")[0]), places_in(before, name)
        if not places or token_of(places[0]) != token:
            holder = f"{token_of(places[0])} has it" if places else "nobody has it"
            raise Violation(f"{name.decode()}: a write with token {token} is applied, and {holder}")

    def _check_beliefs(self) -> None:
        state = self._committed.states[-1]
        for holding, (process, name) in self._holdings.items():
            with inside(process):
                token = holding.token if holding.is_held() else 0
            places = places_in(state, name) if token else []
            if token and (not places or token_of(places[0]) != token):
                holder = f"token {token_of(places[0])} has it" if places else "nobody has it"
                raise Violation(f"{process.name} believes that it holds {name.decode()} by token {token}, and {holder}")


def places_in(state: State, name: bytes) -> list[Record]:
    """The line of a lock."""
    places = [record for key, record in state.items() if key == b"%s/%x" % (name, record.lease)]
    return sorted(places, key=lambda record: record.create_revision)


def token_of(place: Record) -> int:
    return place.create_revision + 1
