"""Decides what happens to one hold on a lock, a permit, a leadership or a job. It has no I/O, threads or clock.

A client has a hold while it owns a key that is attached to a lease. tickets.py sends the requests, reports each event
to the `Hold`, and carries out the `Command` that it gets back. docs/maintaining/architecture.md has a diagram of the
states.

Interrupts. Each transition is one assignment, and happens before the corresponding request is sent. Each state has a
command in `_CLEANUPS`, which the background thread carries out if the holder gives up there. So an interrupt or a
cancellation between any two instructions leaves no key behind.

Threads. Only the holder changes the state. Other threads report a loss or the client's `close`, and only get a command.
A loss can happen in any state, so it is not a state itself: the lease records it, and the methods that depend on it
take `is_alive`.
"""

from enum import StrEnum, auto
from typing import Any, Final


class State(StrEnum):
    IDLE = auto()
    """The lease has no key."""
    REQUESTED = auto()
    """A request for the key is in flight, or has had an unknown outcome."""
    QUEUED = auto()
    """The lease has a waiter's key, behind other clients."""
    GRANTED = auto()
    """The cluster has granted the hold, but the program does not have it yet."""
    HELD = auto()
    """The program has the hold."""
    UNSTARTED = auto()
    """A worker has the job, and has not called its handler."""
    STARTED = auto()
    FINISHED = auto()
    """The handler has returned before the job was lost."""
    COMMITTING = auto()
    """A transaction is in flight that may acknowledge the job."""
    IN_DOUBT = auto()
    """Such a transaction has had an unknown outcome. The job can only be returned, which does nothing if it is gone:
    an acknowledgement could remove it without the transaction's writes."""
    RECOMMITTING = auto()
    """Another transaction is in flight, while the outcome of an earlier one is unknown."""
    ACKING = auto()
    """The program's own call of `ack` is in flight."""
    ACKING_FINISHED = auto()
    """An acknowledgement is in flight, and must be completed even if its caller gives up."""
    RELEASING = auto()
    """A lock's release or a job's return is in flight, or has failed."""
    RELEASED = auto()
    """The cluster has confirmed that the key is gone."""
    LOST = auto()
    """The release or the acknowledgement came too late."""
    ENDED = auto()
    """The holder is done, and any cleanup is left to the background thread."""


class Event(StrEnum):
    """The events that carry no data and cause no command. The others are methods of `Hold`."""

    REQUEST = auto()
    DENIED = auto()
    """The request was refused, or the lock or job is not free."""
    ENQUEUED = auto()
    PUT_OFF = auto()
    START = auto()
    BEGIN_TRANSACTION = auto()
    NOT_ACKED = auto()
    """The transaction was not applied, or has taken its other branch."""
    OUTCOME_UNKNOWN = auto()
    ACK_TIMED_OUT = auto()
    CONFIRMED = auto()
    REJECTED = auto()


class Command(StrEnum):
    NOTHING = auto()
    SEND = auto()
    WAIT = auto()
    RAISE_LOST = auto()
    RAISE_IN_DOUBT = auto()
    REPORT_LOSS = auto()
    # The cleanups. All but the first end with the revocation of the lease.
    KEEP_LEASE = auto()
    """Keep the lease, which has no key, for the next hold."""
    REVOKE = auto()
    RETURN_UNTRIED = auto()
    """Return any job that the lease holds, without counting the attempt."""
    RETURN_TRIED = auto()
    """Return the job to its queue, and count the attempt."""
    REPEAT_ACK = auto()
    REPEAT_RELEASE = auto()


_TAKING: Final = (State.IDLE, State.REQUESTED, State.QUEUED, State.GRANTED)
_UNFINISHED: Final = (State.HELD, State.UNSTARTED, State.STARTED)
_COMMITTING: Final = (State.COMMITTING, State.RECOMMITTING)
_ACKING: Final = (State.ACKING, State.ACKING_FINISHED)
IN_DOUBT: Final = frozenset({*_COMMITTING, State.IN_DOUBT})
ACQUIRED: Final = frozenset({*_UNFINISHED, State.FINISHED, *IN_DOUBT})
"""The states in which the program has the hold and has not begun to release it. The hold may have been lost."""

_TRANSITIONS: Final[dict[Event, dict[State, State]]] = {
    Event.REQUEST: {State.IDLE: State.REQUESTED},
    Event.DENIED: {State.REQUESTED: State.IDLE},
    Event.ENQUEUED: {State.REQUESTED: State.QUEUED},
    Event.PUT_OFF: dict.fromkeys(_UNFINISHED, State.UNSTARTED),
    Event.START: dict.fromkeys(_UNFINISHED, State.STARTED),
    Event.BEGIN_TRANSACTION: dict.fromkeys(ACQUIRED, State.COMMITTING) | dict.fromkeys(IN_DOUBT, State.RECOMMITTING),
    Event.NOT_ACKED: {State.COMMITTING: State.STARTED, State.RECOMMITTING: State.IN_DOUBT},
    Event.OUTCOME_UNKNOWN: dict.fromkeys(_COMMITTING, State.IN_DOUBT),
    Event.ACK_TIMED_OUT: {State.ACKING: State.ACKING_FINISHED},
    Event.CONFIRMED: dict.fromkeys([*IN_DOUBT, *_ACKING, State.RELEASING], State.RELEASED),
    Event.REJECTED: dict.fromkeys(_ACKING, State.LOST),
}
"""Event -> current state -> next state. An event has no effect in the states that its row omits."""

_CLEANUPS: Final = {
    State.IDLE: Command.KEEP_LEASE,
    State.REQUESTED: Command.RETURN_UNTRIED,
    State.QUEUED: Command.REVOKE,
    State.GRANTED: Command.RETURN_UNTRIED,
    State.HELD: Command.RETURN_UNTRIED,  # the interrupt may have come before `take` has returned
    State.UNSTARTED: Command.RETURN_UNTRIED,
    State.STARTED: Command.RETURN_TRIED,
    State.FINISHED: Command.REPEAT_ACK,
    State.COMMITTING: Command.RETURN_TRIED,
    State.IN_DOUBT: Command.RETURN_TRIED,
    State.RECOMMITTING: Command.RETURN_TRIED,
    State.ACKING: Command.RETURN_TRIED,  # the job is done if the request in flight is applied first, else it runs again
    State.ACKING_FINISHED: Command.REPEAT_ACK,
    State.RELEASING: Command.REPEAT_RELEASE,
    State.RELEASED: Command.KEEP_LEASE,
    State.LOST: Command.REVOKE,
}


class Hold:
    """The state of one lease's hold, from the request for a key until the key is deleted."""

    state = State.IDLE
    revision = 0
    """The fencing token: the revision at which the key was created. It is higher for each new holder."""
    release_operation: tuple[Any, ...] = ()
    _finished_in: object = None
    """The identity of the cluster in which the job was finished."""
    _ended_from = State.IDLE

    def __init__(self) -> None:
        self._claims: list[str] = []
        """The claims to the granted hold, "program" or "close", in order. The two may race, and the first one wins."""

    def handle(self, event: Event) -> None:
        self.state = _TRANSITIONS[event].get(self.state, self.state)

    def grant(self, revision: int) -> None:
        if self.state in _TAKING:
            self.revision = revision
            self.state = State.GRANTED

    def hand_over(self) -> bool:
        """Give the hold to the program. Returns False if the client's `close` has claimed it first."""
        self._claims.append("program")
        if self.state is State.GRANTED and self._claims[0] == "program":
            self.state = State.HELD
        return self.state is State.HELD

    def finish(self, cluster: object, is_alive: bool) -> None:
        """Record that the handler has returned. This is ignored after a loss, since the handler may have noticed the
        loss and stopped early.
        """
        if is_alive and self.state in _UNFINISHED:
            self._finished_in = cluster
            self.state = State.FINISHED

    def ack(self, cluster: object, is_alive: bool) -> Command:
        if self.state in IN_DOUBT:
            return Command.RAISE_IN_DOUBT
        if self.state is State.FINISHED:
            self.state = State.ACKING_FINISHED
        elif self.state in _UNFINISHED:
            self._finished_in = cluster
            self.state = State.ACKING if is_alive else State.LOST
        return Command.SEND if self.state in _ACKING else Command.RAISE_LOST

    def may_send_ack(self, cluster: object) -> bool:
        """Whether the acknowledgement may be sent now.

        It may be sent even if the lease has expired by the client's clock: leases do not count down during an outage,
        and the cluster checks the hold itself. It must not go to a restored cluster, which may have the same hold but
        lack the job's writes.
        """
        is_due = self.state in _ACKING or _CLEANUPS[self._latest_state()] is Command.REPEAT_ACK
        return is_due and cluster is not None and cluster is self._finished_in

    def release(self, operation: tuple[Any, ...], is_alive: bool) -> Command:
        if self.state in ACQUIRED:
            self.release_operation = operation
            self.state = State.RELEASING if is_alive else State.LOST
        return Command.SEND if self.state is State.RELEASING else Command.RAISE_LOST

    def end(self) -> Command:
        """End the hold and return its cleanup, after the holder has finished, failed, or been interrupted or cancelled.
        A repeated call returns the same cleanup.
        """
        if (state := self.state) is not State.ENDED:
            self._ended_from = state
            self.state = State.ENDED
        return _CLEANUPS[self._ended_from]

    # ---- from any thread ---------------------------------------------------------------------------------------------

    def client_closes(self) -> Command:
        """Return the cleanup for a client that is closing. The holder notices the close because its lease is no longer
        alive.
        """
        self._claims.append("close")
        return self.cleanup_at_close()

    def cleanup_at_close(self) -> Command:
        if self.state in (State.GRANTED, State.HELD) and self._claims[:1] == ["program"]:
            return Command.RETURN_TRIED  # nothing has interrupted the program, so it may be working on the job
        return _CLEANUPS[self._latest_state()]

    def lease_lost(self) -> Command:
        is_relied_on = self._latest_state() not in (*_TAKING, State.RELEASING, State.RELEASED)
        return Command.REPORT_LOSS if is_relied_on else Command.NOTHING

    def key_deleted(self) -> Command:
        if self.state in _COMMITTING:  # the holder's own transaction may have deleted it, which is no loss
            return Command.WAIT
        return Command.REPORT_LOSS if self.state in ACQUIRED else Command.NOTHING

    def _latest_state(self) -> State:
        return self._ended_from if (state := self.state) is State.ENDED else state
