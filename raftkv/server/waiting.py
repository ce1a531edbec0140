"""Lets a thread wait for a response, for no longer than its call's deadline."""

from typing import Final

from raftkv.common.rpc.call import AnyCall
from raftkv.common.system import timed_waits
from raftkv.core.replica.inputs import Outcome


class Slot[Response]:
    """Passes one response to one waiting thread."""

    __slots__ = ("_responded", "_response")

    def __init__(self) -> None:
        self._responded = timed_waits.wakeup()
        self._response: Response | None = None

    def respond(self, response: Response) -> None:
        """Set the response. Called once, from any thread. Never blocks."""
        self._response = response
        self._responded.set()

    def wait(self, timeout: float) -> Response | None:
        """Wait for the response. Returns None if there is none within `timeout` seconds."""
        return self._response if self._responded.wait(timeout) else None


class BlockingCaller(Slot[Outcome]):
    """A `ReplicaCaller` whose thread waits for the outcome."""

    __slots__ = ()

    def is_waiting(self) -> bool:
        return True


def remaining_time(call: AnyCall) -> float | None:
    """Seconds until the call's deadline; None if it has none. A very late deadline counts as none, because some clients
    send one to mean that."""
    remaining = call.time_remaining()
    return None if remaining is None or remaining > _FOREVER else remaining


def time_to_wait(call: AnyCall, longest: float) -> float:
    """Seconds that a thread may wait for the response to a call."""
    remaining = remaining_time(call)
    return longest if remaining is None else min(remaining, longest)


_FOREVER: Final = 10 * 365 * 86400.0
"""Seconds. A later deadline counts as none."""
