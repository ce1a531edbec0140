"""What a state machine tells the node that runs it. No result depends on this."""

from collections.abc import Callable
from typing import Final, NamedTuple, Protocol

from raftkv.common.protocol.operations import Result
from raftkv.core.state.deadlines.clock import Clock


class SessionObserver(Protocol):
    """Gets the results of a session's operations."""

    session: int
    """The session's id; 0: none. Any thread may change it at any time."""

    def applied(self, session: int, results: list[tuple[int, Result]]) -> None:
        """An entry with operations of the session has been applied. `results` has the sequence number and the result of
        each operation."""

    def missed(self) -> None:
        """A snapshot has replaced the state. It may include operations whose results were not reported."""


class Hooks(NamedTuple):
    """Callbacks from the state machine to its node. Each is called with the replica's lock held, so it must not
    block."""

    pause: Callable[[], None] = lambda: None
    """Long work calls this about every millisecond. A node then exchanges heartbeats. The callback neither reads nor
    changes the state, so the work stays atomic."""
    before_compaction: Callable[[], None] = lambda: None
    """Called just before the history drops changes."""
    auth_changed: Callable[[], None] = lambda: None
    """Called after each change of users or roles, before the response to the request that has caused it."""
    session_observer: Callable[[], SessionObserver | None] = lambda: None
    clock_advanced: Callable[[Clock, Clock], None] = lambda before, after: None
    """Called with the deadlines' clock before and after a clock entry."""


NO_HOOKS: Final = Hooks()
