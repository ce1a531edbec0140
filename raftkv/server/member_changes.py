"""Adds and removes members, and changes their addresses. If another member leads, this one asks it to make the change.

The leader may change meanwhile, or restart. So this member makes a change again if its outcome is unknown: making the
same change twice has the same effect as once.
"""

from __future__ import annotations

import time
from typing import Final

from raftkv.protocol.addresses import canonical
from raftkv.raft.configuration import Add, Remove
from raftkv.replica.inputs import Applied, ConfigurationChange, NotLeader, Outcome, Refused, Unknown
from raftkv.rpc import StatusCode
from raftkv.server import failures
from raftkv.server.backend import Backend
from raftkv.server.failures import Failure
from raftkv.server.host import BlockingCaller, Host, Slot
from raftkv.server.member_calls import call_member
from raftkv.wire import raft_pb2 as wire

_PAUSE_S: Final = 0.05
"""The pause between two attempts."""
_CHECK_INTERVAL_S: Final = 0.005
_REFUSED: Final = (StatusCode.FAILED_PRECONDITION, StatusCode.INVALID_ARGUMENT)


class MemberChanges:
    def __init__(self, host: Host, backend: Backend, timeout: float) -> None:
        """A change that is not committed within `timeout` seconds fails."""
        self._host = host
        self._backend = backend
        self._timeout = timeout

    def carry_out(self, change: Add | Remove, is_update: bool = False) -> Failure | None:
        """Make the change, and wait until this member has it in its log. Returns None if it succeeded. `is_update`: the
        `Add` only changes a member's address, and the caller has just made sure that this member knows all earlier
        changes."""
        deadline = time.monotonic() + self._timeout
        failure, may_be_done, attempts = failures.NO_LEADER, False, 0
        while (seconds := deadline - time.monotonic()) > 0:
            if is_update:
                # If another client has removed the member meanwhile, the leader would add it again.
                if attempts and not self._learn_changes(seconds):
                    break
                if change.member not in self._host.status().configuration.members:
                    return failures.MEMBER_NOT_FOUND
            match self._attempt(change, seconds, attempts):
                case Applied():
                    self._await_change(change, deadline)
                    return None
                case Refused(reason, try_again=False):
                    if isinstance(change, Add):
                        return failures.PEER_URL_EXISTS
                    # Only the leader's reason shows whether the member is gone: this node may not have received the
                    # entry that removed it.
                    if not reason.startswith(f"there is no member {change.member}"):
                        return failures.TOO_FEW_STARTED
                    # If an earlier attempt may have removed the member, this is a success.
                    return None if may_be_done else failures.MEMBER_NOT_FOUND
                case Refused():
                    failure = failures.UNHEALTHY
                case Unknown():
                    failure, may_be_done = failures.TIMED_OUT, True
            attempts += 1
            time.sleep(_PAUSE_S)
        return failures.TIMED_OUT if may_be_done else failure

    def _learn_changes(self, seconds: float) -> bool:
        """Wait until this member has everything that the leader has committed. Returns whether it has."""
        answer = Slot[object]()
        self._backend.read(lambda _: True, None, answer.answer)
        self._backend.run()
        return answer.wait(seconds) is True

    def _attempt(self, change: Add | Remove, seconds: float, earlier: int) -> Outcome:
        """`earlier`: the number of attempts before this one. After a change of its address, the leader may still listen
        at the old one, so each attempt tries the next of its addresses."""
        leader, me = self._host.status().leader_id, self._host.membership.me
        if leader == me:
            caller = BlockingCaller()
            self._host.submit(ConfigurationChange(change, caller))
            return caller.wait(seconds) or Unknown("no answer in time")
        addresses = self._host.membership.all_addresses_of(leader)
        return self._ask(addresses[earlier % len(addresses)], change, seconds) if addresses else NotLeader(0)

    def _ask(self, address: str, change: Add | Remove, seconds: float) -> Outcome:
        """Ask the leader to make the change. Returns the outcome."""
        if isinstance(change, Add):
            request = wire.ChangeMembershipRequest(add=wire.Member(id=change.member, address=change.address))
        else:
            request = wire.ChangeMembershipRequest(remove=change.member)
        answer = Slot[Outcome]()

        def done(reply: bytes, code: StatusCode, details: str) -> None:
            if code is StatusCode.OK:
                made = wire.ChangeMembershipReply.FromString(reply)
                answer.answer(Applied([]) if made.success else NotLeader(made.leader_id))
            elif code in _REFUSED or code is StatusCode.RESOURCE_EXHAUSTED:
                answer.answer(Refused(details, try_again=code not in _REFUSED))
            else:
                answer.answer(Unknown(details))

        call = call_member(self._host, address, "ChangeMembership", request, done)
        outcome = answer.wait(seconds)
        if outcome is None:
            call.cancel()
        return outcome or Unknown("no answer in time")

    def _await_change(self, change: Add | Remove, deadline: float) -> None:
        """Wait until this member has the change in its own log. It does not wait for its own removal, which it may
        never receive."""
        membership = self._host.membership
        if change == Remove(membership.me):
            return
        expected = canonical(change.address) if isinstance(change, Add) else ""
        while time.monotonic() < deadline:
            if canonical(membership.addresses.get(change.member, "")) == expected:
                return
            time.sleep(_CHECK_INTERVAL_S)
            membership = self._host.membership
