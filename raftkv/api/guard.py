"""Checks the callers of methods while authentication is on.

The caller of a unary method is checked when the request arrives. Each other method is registered twice: without and
with a check of its caller. While authentication is on, the server uses the registration with the check. When
authentication is enabled, calls that began without a check are ended. A method that is missing from needs.py can't be
registered.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Any, Final, Protocol, cast

from google.protobuf.message import DecodeError, Message

from raftkv.api.needs import LONG_METHODS, NEEDS, Need
from raftkv.peers.membership import JOINING_KEY
from raftkv.protocol.checks import check_request
from raftkv.protocol.errors import RequestFailed
from raftkv.rpc import StatusCode
from raftkv.rpc.call import Call, Receiver, Refusal, at_end
from raftkv.rpc.connection import Method
from raftkv.rpc.counting.calls import Calls
from raftkv.rpc.loop import Loop
from raftkv.rpc.methods import Admit, Conversation, Methods, Run
from raftkv.server.access.callers import Caller, Callers, Denied
from raftkv.server.access.permissions import Administer, Use, uses_of
from raftkv.server.access.revision import checked_under, revoked_lease, with_digests
from raftkv.server.failures import (
    AUTH_CHANGED,
    PERMISSION_DENIED,
    STATUSES,
    UNAUTHENTICATED,
    UNKNOWN,
)
from raftkv.wire import raft_pb2 as wire

_ATTEMPTS: Final = 5
"""How often a write is checked and proposed if users or roles keep changing meanwhile."""

_OF_JOINING: Final = (wire.StatusRequest(), wire.ServeClientRequest(get=JOINING_KEY))
"""A node that is about to join needs no user for these requests, because their answers show no data. The first asks for
a member's status, which lists the members. The second reads a key that does not exist, to find out whether the leader
can serve reads."""

Answer = Callable[[Any, Call], Message | None]


class Finder(Protocol):
    """An object that finds methods by their paths."""

    find: Callable[[str], Method | None]


class GuardedMethods(Methods):
    def __init__(self, note_bug: Callable[[BaseException], None]) -> None:
        super().__init__(note_bug)
        self.callers: Callers
        """Has to be set before the first call."""
        self.run_queued: Callable[[], None] = lambda: None
        """Lets the replica process the requests that the calling thread has queued for it."""
        self.check_batch_size: Callable[[bytes], None] = lambda _: None
        """Raises Refusal if a batch of writes is too large. Checking the rights to each of its keys would take long."""
        self._checked = Methods(note_bug, self.tallies)
        self._finders: list[Finder] = []
        self._is_on = False
        self._lasting: dict[Call, Callable[[], None]] = {}
        """Open call -> the function that checks its caller again after a change of users or roles (`judge_again`).
        It needs no lock, because single operations on a dict are atomic."""

    def serve(self, finder: Finder) -> None:
        """Let `finder` find the methods: while authentication is on, those with checks."""
        self._finders.append(finder)
        finder.find = self._checked.find if self._is_on else self.find

    def follow_auth(self) -> bool:
        """Apply a change of users or roles: start or stop checking calls if authentication has been enabled or
        disabled, and check the callers of open calls again. The replica's lock is held, and no client knows of the
        change yet. Returns whether authentication has just been enabled."""
        is_on, was_on = self.callers.state.auth.enabled, self._is_on
        if is_on != was_on:
            self._is_on = is_on
            for finder in self._finders:
                finder.find = self._checked.find if is_on else self.find
        for call, judge in [*self._lasting.items()]:
            try:
                judge()
            except Refusal as refusal:
                call.finish(refusal.code, refusal.details)
        return is_on and not was_on

    def judge_again(self, call: Call, judge: Callable[[], None]) -> None:
        """Call `judge` now, and after each change of users and roles until the call ends. If it raises Refusal, the
        call ends with that."""

        def forget() -> None:
            self._lasting.pop(call, None)

        self._lasting[call] = judge
        at_end(call, forget)
        judge()  # users or roles may have changed since the last check

    def _require_off(self) -> None:
        """Raise Refusal if authentication is on. This ends calls that began without a check. Clients repeat them, and
        then need a token."""
        if self._is_on:
            raise Refusal(StatusCode.UNAVAILABLE, "authentication has been enabled")

    def identify(self, path: str, call: Call) -> Caller:
        """Return the caller of a method. Raises Refusal."""
        try:
            return self.callers.identify(call)
        except Denied as denied:
            raise refusal_of(path, denied) from None

    # ---- registration ------------------------------------------------------------------------------------------------

    def unary(
        self,
        path: str,
        request_type: type[Any],
        answer: Callable[[Any, Call], Message | None],
        run: Run | None = None,
        calls: Calls | None = None,
        loop: Loop | None = None,
    ) -> None:
        is_open = _is_open(path)

        def answer_if_allowed(request: Any, call: Call) -> Message | None:
            if self._is_on:  # looked up only now: authentication may be enabled after the call's headers have come
                return _CheckedCall(self, path, answer, request, call).begin()
            reply = answer(request, call)
            if path in LONG_METHODS:
                self.judge_again(call, self._require_off)
            elif run is None:
                # This may be a read of keys: only methods without `run` read any. Authentication may have been enabled
                # since the check above. `Backend.end_reads` has then ended the reads in progress, but not this one, if
                # `answer` began it later.
                self._require_off()
            return reply

        super().unary(path, request_type, answer if is_open else answer_if_allowed, run, calls, loop)
        self._share(path)

    def bidirectional(
        self,
        path: str,
        begin: Callable[[Call], Receiver],
        loop: Loop | None = None,
        request_type: type[Message] | None = None,
        begin_checked: Callable[[Call], Receiver] | None = None,
    ) -> None:
        """While authentication is on, `begin_checked` takes the place of `begin`, and checks the caller itself. Without
        it, this object decodes each request as a `request_type`, and checks it."""

        def begin_unchecked(call: Call) -> Receiver:
            receiver = begin(call)
            self.judge_again(call, self._require_off)
            return receiver

        if _is_open(path):
            super().bidirectional(path, begin, loop)
            self._share(path)
        else:
            super().bidirectional(path, begin_unchecked, loop)
            assert begin_checked or request_type, f"nothing checks the callers of {path}"
            self._checked.bidirectional(
                path,
                begin_checked or (lambda call: _CheckedStream(self, path, call, begin, cast(Any, request_type))),
                loop,
            )

    def streaming(
        self,
        path: str,
        request_type: type[Message],
        answer: Callable[[Conversation, Call], Generator[Message, None, None]],
        run: Run,
        admit: Admit,
        loop: Loop | None = None,
    ) -> None:

        def admit_unchecked(call: Call) -> None:
            admit(call)
            self.judge_again(call, self._require_off)

        def admit_if_allowed(call: Call) -> None:
            judge = Judge(path, self.identify(path, call), _uses(path, None))
            judge()
            admit(call)
            self.judge_again(call, judge)

        if _is_open(path):
            super().streaming(path, request_type, answer, run, admit, loop)
            self._share(path)
        else:
            super().streaming(path, request_type, answer, run, admit_unchecked, loop)
            self._checked.streaming(path, request_type, answer, run, admit_if_allowed, loop)

    def _share(self, path: str) -> None:
        """Use the path's registered method also while authentication is on."""
        method = self.find(path)
        assert method is not None
        self._checked.add(path, method)


def _is_open(path: str) -> bool:
    """Return whether the method can be called without authenticating as a user."""
    return NEEDS[path] in (Need.OPEN, Need.MEMBER)


def _uses(path: str, request: Message | None) -> list[Use]:
    """Return the actions of a call that need a right. May raise Refusal if the request is invalid."""
    match NEEDS[path]:
        case Need.USER:
            return []
        case Need.RIGHTS if request is not None:
            return [*uses_of(request)]
        case _:
            return [Administer()]


def refusal_of(path: str, denied: Denied) -> Refusal:
    """The error of a call that is not allowed, in the form that the clients of this method expect."""
    status, text = denied.failure
    if path.startswith("/RaftNode/"):
        status = PERMISSION_DENIED.status if denied.failure is PERMISSION_DENIED else UNAUTHENTICATED
        text = denied.reason
    elif path.startswith(("/v3lockpb.", "/v3electionpb.")):
        status = UNKNOWN  # as all errors of these services in etcd
    return Refusal(STATUSES[status], text)


class Judge:
    """Decides whether a caller may still do what it does. Raises Refusal."""

    def __init__(self, path: str, caller: Caller, uses: list[Use]) -> None:
        self._path = path
        self._caller = caller
        self._uses = uses

    def __call__(self) -> None:
        try:
            self._caller = self._caller.renewed()
            self._caller.require(self._uses)
        except Denied as denied:
            raise refusal_of(self._path, denied) from None


class _CheckedCall:
    """Wraps a `Call` to check its caller. The method that answers the call gets this object instead.

    Rights may change before the answer. So a read is checked again just before its answer is sent, and shows nothing
    that was written after the caller had lost its rights. If any user loses a right after the check of a write and
    before it is applied, the state machine refuses the write (AUTH_CHANGED). Then the write begins again with a new
    check."""

    def __init__(self, methods: GuardedMethods, path: str, answer: Answer, request: Any, call: Call) -> None:
        self._methods = methods
        self._path = path
        self._answer = answer
        self._request = request
        self._call = call
        self._attempts = 0
        self._judge: Judge | None = None
        """Set for a read."""

    def __getattr__(self, name: str) -> Any:
        return getattr(self._call, name)

    def begin(self) -> Message | None:
        """Check the caller, and call the method. Raises Refusal."""
        if self._request in _OF_JOINING and self._methods.callers.is_joining(self._call):
            with checked_under(self._methods.callers.state.auth.revision):
                return self._answer(self._request, self._call)
        self._attempts += 1
        if isinstance(self._request, wire.ServeClientRequest):
            self._methods.check_batch_size(self._request.batch)
        try:
            check_request(self._request)  # first, as in etcd
        except RequestFailed as failed:
            raise Refusal(STATUSES[failed.error.status], failed.error.text) from None
        caller = self._methods.identify(self._path, self._call)
        lease = revoked_lease(self._request, caller.state.leases)
        if isinstance(self._request, wire.ServeClientRequest) and self._request.batch:
            self._request.batch = with_digests(self._request.batch, caller.state.leases)
        uses = _uses(self._path, self._request)
        judge = Judge(self._path, caller, uses)
        judge()
        if uses and all(use.is_read for use in uses):  # LeaseGrant has no uses, but is no read
            self._judge = judge
        if self._path in LONG_METHODS and self._attempts == 1:
            self._methods.judge_again(self._call, judge)
        with checked_under(caller.revision, lease):
            return self._answer(self._request, cast(Call, self))

    def respond(self, data: bytes) -> None:
        try:
            if self._judge is not None:
                self._judge()
        except Refusal as refusal:
            self._call.finish(refusal.code, refusal.details)
        else:
            self._call.respond(data)

    def finish(self, code: StatusCode = StatusCode.OK, details: str = "") -> None:
        if details != AUTH_CHANGED.text or self._attempts == _ATTEMPTS:
            self._call.finish(code, details)
            return
        try:
            self.begin()
        except Refusal as refusal:
            self._call.finish(refusal.code, refusal.details)
        self._methods.run_queued()


class _CheckedStream:
    """Checks each request of a stream before the method gets it."""

    def __init__(
        self,
        methods: GuardedMethods,
        path: str,
        call: Call,
        begin: Callable[[Call], Receiver],
        request_type: type[Message],
    ) -> None:
        self._methods = methods
        self._path = path
        self._call = call
        self._request_type = request_type
        self._begin = begin
        self._caller = methods.identify(path, call)
        self._receiver: Receiver | None = None
        """Set when a request has been allowed."""

    def received(self, data: bytes) -> None:
        try:
            judge = Judge(self._path, self._caller, _uses(self._path, self._request_type.FromString(data)))
            judge()
            if self._receiver is None:
                self._receiver = self._begin(self._call)
            if self._path in LONG_METHODS:
                self._methods.judge_again(self._call, judge)
        except DecodeError:
            self._call.finish(StatusCode.INVALID_ARGUMENT, f"this is no {self._request_type.DESCRIPTOR.name}")
        except Refusal as refusal:
            self._call.finish(refusal.code, refusal.details)
        else:
            with checked_under(self._caller.revision):
                self._receiver.received(data)

    def closed(self) -> None:
        if self._receiver is None:
            self._call.finish()
        else:
            self._receiver.closed()
