"""A model of one `Hold` with its program, its client and the cluster, and a walk through all of its states.

The model calls the hold as a ticket does. It judges only by what the program has done and what the cluster has, never
by the hold's state. As in a client's session, requests are applied in order, and an abandoned one may be dropped.
"""

from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace

from raftkv.client.coordination.holds.hold import Command, Event, Hold


class Violation(Exception):
    """Its message has the shortest sequence of events that breaks a rule."""


@dataclass
class World:
    is_job: bool
    hold: Hold = field(default_factory=Hold)
    # The cluster:
    identity: str = "original"
    key: str = ""
    """Empty, "waiter" or "holder"."""
    has_lease: bool = True
    has_expired: bool = False
    attempts: int = 0
    is_done: bool = False
    # The client:
    requests: tuple[str, ...] = ()
    """Those in flight, oldest first. If there is a `call`, it has no `response` yet, and is the last of them."""
    call: str = ""
    response: str = ""
    is_alive: bool = True
    cleanup: Command | None = None
    """The first one, which alone counts. NOTHING once the background thread has carried it out."""
    is_closed: bool = False
    # The program:
    phase: str = "taking"
    progress: str = ""
    """Empty, "unstarted", "started", "finished", or "acking" if it has called `ack` for an unfinished job."""
    has_doubt: bool = False
    """Whether a transaction with `acking` has had an unknown outcome."""
    expects_ack: bool = False
    attempts_due: int | None = None
    """What `attempts` has to be in the end, unless the cluster has ended the hold."""

    def copy(self) -> World:
        other = replace(self, hold=Hold())
        vars(other.hold).update(vars(self.hold), _claims=self.hold._claims[:1])
        return other

    def fingerprint(self) -> tuple[object, ...]:
        hold = vars(self.hold) | {"_claims": (*self.hold._claims[:1],)}
        return *(vars(self) | {"hold": None}).values(), *sorted(hold.items())

    def events(self) -> Iterator[Callable[[World], None]]:
        """Yield what may happen next."""
        if self.requests:
            yield from (World.cluster_applies, World.request_is_refused)
        if self.call:
            yield World.response_arrives if self.response else World.call_times_out
        elif self.phase == "taking":
            yield from (World.request, World.request_taken)
        elif self.phase == "waiting":
            yield from (World.request, World.wake_up) if self.has_lease else ()
        elif self.phase == "granted":
            yield World.hand_over
        elif self.phase == "holding":
            yield World.release
            if self.is_job:
                yield from (World.ack, World.transact, World.transact_other_branch)
            if self.is_job and self.progress != "finished" and not self.has_doubt:
                yield from (World.put_off, World.start, World.finish)
        elif self.phase == "acking":
            yield from (World.repeat_ack, World.leave_ack_to_background)
        yield World.end
        if not self.is_closed:
            yield World.close_client
        if self.cleanup not in (None, Command.NOTHING) and not self.requests:
            yield World.clean_up
        if self.is_alive:
            yield World.lose_lease
        if self.key and self.has_lease:
            yield World.lease_expires
        if self.key and self.identity == "original":
            yield World.restore

    # ---- the program -------------------------------------------------------------------------------------------------

    def _send(self, request: str) -> None:
        if not self.is_closed and len(self.requests) < 2:
            self.call = request
            self.requests += (request,)
        else:
            self.end()

    def request(self) -> None:
        self.hold.handle(Event.REQUEST)
        self._send("take")

    def request_taken(self) -> None:
        """Ask for a lock or a job that another client has."""
        self.hold.handle(Event.REQUEST)
        self._send("take taken")

    def wake_up(self) -> None:
        self.key = "holder"
        self.hold.grant(1)
        self.phase = "granted"

    def hand_over(self) -> None:
        if self.hold.hand_over():
            _check(not self.is_closed, "the program gets a hold that `close` has returned")
            self.phase = "holding"
        else:
            _check(self.is_closed, "the program does not get its hold")
            self.end()

    def put_off(self) -> None:
        self.hold.handle(Event.PUT_OFF)
        self.progress = "unstarted"

    def start(self) -> None:
        self.hold.handle(Event.START)
        self.progress = "started"

    def finish(self) -> None:
        self.hold.finish(self.identity, self.is_alive)
        if self.is_alive:
            self.progress = "finished"
            self.expects_ack = True

    def ack(self) -> None:
        if self.is_alive and self.progress != "finished":
            self.progress = "acking"
        if self.hold.ack(self.identity, self.is_alive) is Command.SEND:
            self.phase = "acking"
            self.repeat_ack()
        else:
            self.phase = "failed"

    def repeat_ack(self) -> None:
        if self.hold.may_send_ack(self.identity):
            self._send("ack")
        else:
            self.hold.handle(Event.REJECTED)
            self.phase = "failed"

    def leave_ack_to_background(self) -> None:
        self.hold.handle(Event.ACK_TIMED_OUT)
        self.expects_ack |= self.cleanup is None
        self.end()

    def transact(self, request: str = "transact") -> None:
        if self.is_alive:
            self.hold.handle(Event.BEGIN_TRANSACTION)
            self.progress = "started"
            self.expects_ack = False
            self._send(request)

    def transact_other_branch(self) -> None:
        self.transact("transact other")

    def release(self) -> None:
        command = self.hold.release(("release",), self.is_alive)
        self.expects_ack = False
        self.phase = "releasing" if command is Command.SEND else "failed"
        if command is Command.SEND:
            _check(self.is_alive, "a release is sent after the loss")
            self._send("release")

    def response_arrives(self) -> None:
        kind, response = self.call.split()[0], self.response
        self.call = self.response = ""
        if response == "granted":
            self.hold.grant(1)
            self.phase = "granted"
        elif response == "enqueued":
            self.hold.handle(Event.ENQUEUED)
            self.phase = "waiting"
        elif response == "done":
            self.hold.handle(Event.CONFIRMED)
            self.phase = "settled"
        elif kind == "take":
            self.hold.handle(Event.DENIED)
        elif kind == "transact":
            self.hold.handle(Event.NOT_ACKED)
        elif kind == "ack" and response == "not done":
            self.hold.handle(Event.REJECTED)
            self.phase = "failed"
        elif kind == "release":
            self.end()

    def call_times_out(self) -> None:
        kind = self.call.split()[0]
        self.call = ""
        if kind == "transact":
            self.hold.handle(Event.OUTCOME_UNKNOWN)
            self.has_doubt = True
        elif kind != "ack":
            self.end()

    def end(self) -> None:
        """The holder is done, or is interrupted or cancelled."""
        self._retire(self.hold.end(), is_interrupted=True)
        self.call = self.response = ""
        self.phase = "ended"

    # ---- the client --------------------------------------------------------------------------------------------------

    def close_client(self) -> None:
        self._retire(self.hold.client_closes(), is_interrupted=False)
        self.is_closed = True

    def _retire(self, cleanup: Command, is_interrupted: bool) -> None:
        if self.cleanup is not None:
            return
        self.cleanup = cleanup
        self.is_alive = False
        if self.is_job and self.phase in ("taking", "granted"):
            self.attempts_due = 0
        elif self.is_job and self.phase == "holding":
            is_untried = self.progress == "unstarted" or (is_interrupted and not self.progress)
            self.attempts_due = 0 if is_untried else 1
        elif self.is_job and self.phase == "releasing":
            self.attempts_due = 0  # the model's release counts no attempt

    def clean_up(self) -> None:
        if self.cleanup is Command.REPEAT_ACK and self.hold.may_send_ack(self.identity):
            _check(self.expects_ack, "the background thread acknowledges a job that was interrupted")
            self._apply("ack")
        elif self.cleanup in (Command.RETURN_UNTRIED, Command.REPEAT_RELEASE):
            self._apply("release")
        is_owed_ack = self.expects_ack and self.identity == "original"
        _check(not (is_owed_ack and self.key), "a finished job runs again")
        if self.cleanup is not Command.KEEP_LEASE:
            self.key = ""
            self.has_lease = False
        _check(not self.key, "a key outlives its hold")
        is_as_due = self.attempts_due in (None, self.attempts) or self.has_expired or self.is_done
        _check(is_as_due, f"the job has {self.attempts} attempts, not {self.attempts_due}")
        self.cleanup = Command.NOTHING

    def lose_lease(self) -> None:
        self.is_alive = False
        is_reported = self.hold.lease_lost() is Command.REPORT_LOSS
        if self.phase in ("holding", "acking"):
            _check(is_reported, "the program is not told of its loss")
        elif self.phase != "failed":
            _check(not is_reported, "a loss is reported to a program that has no hold")

    # ---- the cluster -------------------------------------------------------------------------------------------------

    def cluster_applies(self) -> None:
        self._respond(self._apply(self.requests[0]))

    def request_is_refused(self) -> None:
        """This also stands for an interrupt just before the request is sent."""
        self._respond("refused")

    def _respond(self, response: str) -> None:
        self.requests = self.requests[1:]
        if self.call and not self.requests:
            self.response = response

    def _apply(self, request: str) -> str:
        if request == "take" and self.has_lease:
            self.key = "holder"
            self.attempts += self.is_job
            return "granted"
        if request == "take taken" and self.has_lease and not self.is_job:
            self.key = "waiter"
            return "enqueued"
        if self.key != "holder" or request in ("take taken", "transact other"):
            return "not done"
        if request == "ack":
            _check(self.progress in ("finished", "acking"), "a job is acknowledged that was not finished in time")
            _check(not self.has_doubt, "a job is acknowledged without the writes of its transaction")
            _check(self.identity == "original", "an acknowledgement reaches a restored cluster")
        self.key = ""
        self.is_done = request != "release"
        self.attempts -= self.is_job and request == "release"
        return "done"

    def lease_expires(self) -> None:
        self.key = ""
        self.has_lease = False
        self.has_expired = True

    def restore(self) -> None:
        """A copy of the cluster replaces it. The copy has the hold, and gets none of the requests in flight."""
        self.is_alive = False
        self.identity = "restored"
        while self.requests:
            self._respond("refused")


def _check(condition: bool, fault: str) -> None:
    if not condition:
        raise Violation(fault)


def walk(is_job: bool) -> Iterator[World]:
    """Yield each world that any sequence of events leads to. Raises Violation."""
    first = World(is_job)
    seen = {first.fingerprint()}
    queue = deque[tuple[World, tuple[str, ...]]]([(first, ())])
    while queue:
        world, path = queue.popleft()
        yield world
        for event in world.events():
            following = world.copy()
            steps = (*path, event.__name__)
            try:
                event(following)
            except Violation as violation:
                raise Violation(f"{violation}, after: {', '.join(steps)}") from None
            if (fingerprint := following.fingerprint()) not in seen:
                seen.add(fingerprint)
                queue.append((following, steps))
