"""What the second part adds to raftkv/lab/interface.py. All that is said there still
holds, except that a node now has a clock, and that its log may begin after index 1.

The manual's page "The lab, part 2" lists what the judge demands in each stage.
"""

import marshal
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from raftkv.lab import interface as first
from raftkv.lab.interface import Entry


class Command(NamedTuple):
    """What `on_write` gets. Put it into an Entry as it is.

    It sets the key to the value, and raises the key's version by one. Its result is
    the new version, so the first write of a key has the result 1.
    """

    client: int
    sequence: int
    """1 for a client's first write, and so on. A retry is an equal Command."""
    key: str
    value: str

    def __str__(self) -> str:
        return self.value


class VoteReply(NamedTuple):
    term: int
    granted: bool
    """Promises that the term and the vote are saved."""
    note: int = 0
    """Yours to use, for example to say for how long an old lease may still last."""


class Snapshot(NamedTuple):
    index: int = 0  # type: ignore[assignment]
    """The last entry that `state` includes."""
    term: int = 0
    """The term of that entry."""
    state: Any = None
    """Yours to choose, from plain dicts, lists, tuples, sets, strings, ints and None, so
    no Command or dataclass. Nothing copies it when you create or load a Snapshot, so a
    dict that it shares with the live data changes with each later entry. `save_snapshot`
    and `send` take it as it is at the time of their call."""


class InstallSnapshot(NamedTuple):
    """A snapshot arrives whole, or not at all. Only a leader sends one."""

    term: int
    snapshot: Snapshot
    note: int = 0


class SnapshotReply(NamedTuple):
    term: int
    success: bool
    """Promises that this node is in the sender's term, and has saved the sender's
    entries up to `snapshot.index`, in its log or in a snapshot."""
    note: int = 0


class Server(first.Server):
    """The base of your class `Node`."""

    _lab_host: Host
    _lab_effects: Effects

    def __init__(self, id: int, peers: tuple[int, ...], saved: first.Saved) -> None:
        super().__init__(id, peers, saved)
        self._lab_effects = Effects(saved)
        host = self._lab_host

        self.lease_duration = host.lease_duration
        """In milliseconds, and the same on all nodes."""
        self.clock_drift = host.clock_drift
        """Each clock runs at 1 - clock_drift to 1 + clock_drift times the true rate."""

        self.data: dict[str, tuple[str, int]] = {}
        """The state machine: key -> (value, version). A crash empties it. Keep nothing
        else in it, since the judge compares it with the committed writes."""
        self.last_applied = 0
        """The last entry that `data` includes. It is raised for you before each call of
        `on_apply`. Set it only in `start` and `on_install_snapshot`."""

        self.log_limit = host.log_limit
        """The most applied entries that this node's log may hold, without `log[0]`. If
        it holds more after a handler, `on_log_full` is called."""
        self.log_offset = host.saved_offset
        """`log[i]` is the entry `log_offset + i`. Of `log[0]`, only the term counts.
        All other indexes, such as `commit_index`, still count from the first entry."""
        self.snapshot = copy_of(host.saved_snapshot)
        """After a start, the snapshot that was saved last. If there is none, it is
        `Snapshot(index=0, term=0, state=None)`."""

    def now(self) -> int:
        """Return this node's clock, in milliseconds.

        It is positive, and never goes back. Its origin differs between nodes, and may
        change in a crash. Any time may pass between two handlers.
        """
        self._lab_host.has_read_clock = True
        return self._lab_host.clock()

    def on_apply(self, index: int, entry: Entry) -> None:
        """Called for each entry in order, after the handler that has committed it.

        This version knows no sessions, and responds to nobody. Stage 6 replaces it.
        """
        command: object = entry.command
        if isinstance(command, Command):
            _, version = self.data.get(command.key, ("", 0))
            self.data[command.key] = command.value, version + 1

    def respond(self, command: Command, result: int) -> None:
        """Send a result to the client of this command. Any node may do so, at any time."""
        if not isinstance(command, Command):
            raise TypeError(f"respond takes a Command and its result, not {command!r}")
        self._lab_effects.responses.append((command, result))

    def save(self) -> None:
        """Put `current_term`, `voted_for`, `log` and `log_offset` on the disk."""
        super().save()
        self._lab_host.saved_offset = self.log_offset

    def save_snapshot(self) -> None:
        """Put `snapshot` on the disk, in place of the one that is there."""
        self._lab_host.saved_snapshot = copy_of(self.snapshot)


# ---- For the judge and the runner

Request = first.Request | InstallSnapshot
Reply = first.Reply | VoteReply | SnapshotReply
NO_SNAPSHOT: Final = Snapshot()


@dataclass
class Host:
    """The machine of a node, which outlives a crash: its clock, its settings, and the second part's share of its
    disk."""

    clock: Callable[[], int]
    lease_duration: int
    clock_drift: float
    log_limit: int
    saved_offset: int = 0
    saved_snapshot: Snapshot = NO_SNAPSHOT
    has_read_clock: bool = False


class Effects(first.Effects):
    sent: list[tuple[int, Any]]

    def clear(self) -> None:
        super().clear()
        self.responses: list[tuple[Command, int]] = []

    def send(self, peer: int, request: object) -> None:
        if not isinstance(request, InstallSnapshot):
            super().send(peer, request)
        elif type(request.term) is int:
            self.sent.append((peer, request._replace(snapshot=copy_of(request.snapshot))))
        else:
            raise TypeError(f"terms and indexes are whole numbers: {request}")


def copy_of(snapshot: object) -> Snapshot:
    """Return a snapshot that shares nothing with this one. Raises TypeError unless it consists of plain values."""
    if not (isinstance(snapshot, Snapshot) and type(snapshot.index) is type(snapshot.term) is int):
        raise TypeError(f"a snapshot is a Snapshot(index, term, state), not {snapshot!r}")
    try:
        return snapshot._replace(state=marshal.loads(marshal.dumps(snapshot.state)))
    except ValueError:
        plain = "plain dicts, lists, tuples, sets, strings, ints and None"
        raise TypeError(f"a snapshot's state may hold only {plain}, not {snapshot.state!r}") from None


def due_calls(node: Server) -> Iterator[tuple[str, tuple[object, ...]]]:
    """Yield the handlers that have to follow any other one, with their arguments. Call each before taking the next."""
    while node.last_applied < node.commit_index:
        index = node.last_applied + 1
        if not 0 < index - node.log_offset < len(node.log):
            raise IndexError(f"entry {index} is committed and not applied, but it is not in the log")
        node.last_applied = index
        yield "apply", (index, node.log[index - node.log_offset])
    if node.last_applied - node.log_offset > node._lab_host.log_limit:
        yield "log_full", ()
