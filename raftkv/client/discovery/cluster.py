"""Calls gRPC methods of the cluster's members, and finds the leader, for a caller that waits for the response.

The worker's thread (runtime/worker.py) does all the work. The caller waits for a mailbox, and holds no lock.
"""

import time
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

from raftkv.client.access.access import PLAIN, Access
from raftkv.client.discovery.known_member import KnownMember
from raftkv.client.discovery.routes import cut_off_from_leader, next_relay
from raftkv.client.discovery.search import SHORTEST_ATTEMPT_S, Backoff, Search
from raftkv.client.errors import NOT_DONE, NOT_READ, Error, NotApplied
from raftkv.client.runtime.threads import why_own_thread
from raftkv.client.runtime.waiting import NEVER, Mailbox
from raftkv.client.runtime.worker import Worker
from raftkv.common.protocol.member_call import CONNECT_S, MemberCall
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.common.system import timed_waits
from raftkv.common.system.unpatched_clock import monotonic
from raftkv.wire.raft_pb2 import StatusReply

_POLL_S: Final = 0.1
"""How often a waiting thread checks whether to give up, for example because the client was closed."""
_GRACE_S: Final = 0.2
"""At the deadline, the client's thread reports that it has found no leader. A caller waits this long for the report."""
_MAX_MESSAGES: Final = 16
"""If this many messages of a stream wait for the caller, no more are read from the connection."""


class Cluster:
    """Finds the leader, and calls gRPC methods of single members.

    Safe from any thread. But the client's own threads, which also run the callbacks of its futures, must not call
    methods that wait. Deadlines are in seconds of `time.monotonic`.
    """

    def __init__(
        self,
        addresses: Iterable[str],
        timeout: float,
        access: Access = PLAIN,
        before: Cluster | None = None,
    ) -> None:
        """`timeout` is how long a call may take, in seconds: callers compute their deadlines from it. `before` is an
        earlier `Cluster` with the same addresses. The new one takes over its list of members."""
        self.worker = Worker()
        self.access = access
        self.search: Search = Search(self.worker, addresses, access, before.search if before else None)
        self.timeout = timeout
        self._searchers: list[tuple[float, Callable[[KnownMember | None], object]]] = []
        """Callers that wait for a leader: the deadline of each, and the function to call with the leader or None."""
        self._calls: set[MemberCall] = set()
        self.worker.steps.append(self._step)
        self.worker.at_end.append(self._end_calls)

    def check(self, meaning: str) -> None:
        """Raise NotApplied if the client can't be used, because it is closed, belongs to the parent process, or is
        called by its own thread. `meaning` is the end of the error text: what the failure means for the caller's
        request."""
        refusal = self.worker.refusal()
        if refusal is None and self.worker.is_own_thread():
            refusal = "FAILED_PRECONDITION", why_own_thread("a future's callback must not wait for a call")
        if refusal is not None:
            raise NotApplied._because(refusal[1], meaning, refusal[0])

    def leader(self, deadline: float, meaning: str = "") -> KnownMember:
        """Return the leader. Raises NotApplied if none is found in time. `meaning` is as for `check`."""
        self.check(meaning)
        found = Mailbox[KnownMember | None]()
        self._post(lambda: self._searchers.append((deadline, found.put)), meaning)
        if leader := self.worker.wait(found, deadline + _GRACE_S):
            return leader
        self.check(meaning)
        raise self.no_leader(meaning)

    def no_leader(self, meaning: str = "") -> Error:
        code, text = self.search.why_no_leader(self.timeout)
        return NotApplied._because(text, meaning, code)

    def suspect(self, member: KnownMember) -> None:
        """Report that the member may have failed, or no longer lead."""

        def suspect() -> None:
            with self.worker.lock:
                self.search.suspect(member)

        self.worker.post(suspect)

    def call(self, member: KnownMember, method: str, request: Any, deadline: float) -> bytes:
        """Call a unary gRPC method of a member. Raises RpcError."""
        ends = Mailbox[tuple[bytes, RpcError] | None]()
        with self._begin(member, method, request, lambda *end: ends.put(end)):
            end = self.worker.wait(ends, deadline)
        if end is None:
            raise RpcError(StatusCode.DEADLINE_EXCEEDED, "no response in time")
        message, status = end
        _raise_failure(status)
        return message

    def listen(self, member: KnownMember, method: str, request: Any, silence_s: float) -> Generator[bytes]:
        """Call a server-streaming gRPC method of a member, and yield its messages. Raises RpcError; its code is
        DEADLINE_EXCEEDED if nothing arrives for `silence_s` plus three times the wait for the last message."""
        events = Mailbox[bytes | RpcError | None]()
        taken = timed_waits.wakeup()
        is_over = False

        def received(message: bytes) -> None:
            """Queue a message. Blocks the connection's thread while many wait, so that the member stops sending."""
            while not (is_over or self.worker.is_closed or len(events.items) < _MAX_MESSAGES):
                taken.wait(_POLL_S)
            events.put(message)

        with self._begin(member, method, request, lambda _, status: events.put(status), received):
            try:
                began = monotonic()
                waited = 0.0
                while isinstance(event := self.worker.wait(events, began + silence_s + 3 * waited), bytes):
                    waited = monotonic() - began
                    taken.set()
                    yield event
                    began = monotonic()
            finally:
                is_over = True
                taken.set()
        _raise_failure(event or RpcError(StatusCode.DEADLINE_EXCEEDED, ""))

    @contextmanager
    def _begin(self, member: KnownMember, method: str, request: Any, *callbacks: Any) -> Iterator[None]:
        """Let the client's thread begin a call, and cancel it when the `with` block ends. `callbacks` are those of
        `MemberCall`."""
        calls = list[MemberCall]()
        data = request.SerializeToString()

        def keep() -> None:
            calls.append(self.access.call(member.address, method, data, *callbacks))
            self._calls.update(calls)
            if self.worker.is_over:
                end()

        def end() -> None:
            for call in calls:
                call.cancel()
            self._calls.difference_update(calls)

        self._post(keep, NOT_DONE)
        try:
            yield
        finally:
            self.worker.post(end)

    def status_of(self, member: KnownMember, until: float) -> StatusReply | None:
        """Return the member's status, or None if it has not responded by `until` (time.monotonic), or takes much longer
        than the last time."""
        responses = Mailbox[StatusReply | None]()
        self._post(lambda: self.search.ask(member, lambda _, reply, __: responses.put(reply)), NOT_READ)
        return self.worker.wait(responses, min(until, monotonic() + member.status_timeout_s))

    def statuses(self, deadline: float) -> list[tuple[KnownMember, StatusReply | None]]:
        """Return the status of each member, or None for one that fails or falls silent. A silent member is given up
        after a second or two, so `deadline` only matters if a member sends its response or checks a password slowly. A
        member whose host name is still being resolved is asked again, for up to CONNECT_S."""
        responses = Mailbox[tuple[KnownMember, StatusReply | None] | None]()
        replies: dict[KnownMember, StatusReply | None] = {}
        again: list[KnownMember] = []
        first_asked_at: dict[KnownMember, float] = {}
        missing = 0
        while True:
            # Each response may list more members. Ask these before the other responses arrive: some may never come.
            if unasked := again + [member for member in self.search.members if member not in replies]:
                for member in unasked:
                    ask = partial(self.search.ask, member, lambda *response: responses.put(response[:2]))
                    self._post(ask, NOT_READ)
                    first_asked_at.setdefault(member, monotonic())
                replies.update(dict.fromkeys(unasked))
                missing += len(unasked)
                again.clear()
            if missing and (received := self.worker.wait(responses, min(deadline, monotonic() + _POLL_S))):
                member, reply = received
                replies[member] = reply
                missing -= 1
                if member.awaits_name_server and monotonic() < first_asked_at[member] + CONNECT_S:
                    again.append(member)
            elif not missing or monotonic() >= deadline or self.worker.is_closed:
                return [*replies.items()]

    def relayed_status(self, deadline: float) -> tuple[KnownMember, StatusReply | None] | None:
        """After `statuses`: ask a leader that the client does not reach for its status, through another member.
        Returns that relay and the response; None if there is no such leader, or no member relays."""
        if not cut_off_from_leader(self.search.members):
            return None
        chosen = Mailbox[KnownMember | None]()

        def choose() -> None:
            with self.worker.lock:
                chosen.put(next_relay(self.search.members, self.search.leader))

        self._post(choose, NOT_READ)
        relay = self.worker.wait(chosen, deadline)
        return None if relay is None else (relay, self.status_of(relay, deadline))

    def pause(self, backoff: Backoff, deadline: float) -> bool:
        """Wait before another attempt. Returns False if there is no time for one, or if the client is closed."""
        remaining = deadline - monotonic()
        # At least half of the remaining time is kept for the attempt itself.
        if remaining / 2 < SHORTEST_ATTEMPT_S or self.worker.is_closed:
            return False
        seconds = min(backoff.next_seconds(), remaining / 2)
        self.search.log.add("retrying an administrative call in %.0f ms", 1000 * seconds)
        time.sleep(seconds)
        return not self.worker.is_closed

    def close(self) -> None:
        """End the client's thread. If a `Driver` uses this `Cluster`, call `Driver.close` instead."""
        self.worker.end()

    def _post(self, job: Callable[[], object], meaning: str) -> None:
        """Let the client's thread call `job`. Raises NotApplied only if the job will never run."""
        try:
            self.worker.wake()
        except RuntimeError as error:  # the system cannot start another thread
            raise NotApplied._because(str(error), meaning, "RESOURCE_EXHAUSTED") from None
        self.worker.post(job)

    # ---- the client's thread -----------------------------------------------------------------------------------------

    def _step(self) -> float:
        if not self._searchers:
            return NEVER
        with self.worker.lock:
            now = monotonic()
            leader = self.search.trusted(now)
            is_over = leader is not None or self.search.is_refused()
            waiting = [] if is_over else [each for each in self._searchers if each[0] > now]
            for searcher in self._searchers:
                if searcher not in waiting:
                    searcher[1](leader)
            self._searchers = waiting
            if waiting:
                return min(self.search.poll(), *(deadline for deadline, _ in waiting))
            self.search.reset()
            return NEVER

    def _end_calls(self) -> None:
        for call in self._calls.copy():
            call.cancel()


def _raise_failure(status: RpcError) -> None:
    if status.code is not StatusCode.OK:
        raise status.new(details=status.details or status.code.name)
