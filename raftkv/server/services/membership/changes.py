"""Adds, promotes and removes members, and changes their URLs. If another member leads, this one asks it to do so.

The leader may change meanwhile, or restart. So this member makes a change again if its outcome is unknown: making the
same change twice has the same effect as once.
"""

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from queue import Empty, SimpleQueue
from typing import Final

from raftkv.common.protocol.addresses import canonical
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.common.system import timed_waits
from raftkv.core.raft.configuration import Add, Promote, Remove
from raftkv.core.raft.types import EntryKind, Proposal
from raftkv.core.replica.inputs import Applied, ConfigurationChange, NotLeader, Outcome, Refused, Unknown, Write
from raftkv.core.state.profiles import Schemes, encode_schemes
from raftkv.server.services import failures
from raftkv.server.services.admission.member_rules import DEFAULT_RULES, MemberRules, strict_refusal
from raftkv.server.services.host import Host
from raftkv.server.services.member_calls import call_member
from raftkv.server.services.requests.proposer import Proposer
from raftkv.server.waiting import BlockingCaller, Slot
from raftkv.wire import raft_pb2 as wire

_PAUSE_S: Final = 0.05
"""The pause between two attempts."""
_CHECK_INTERVAL_S: Final = 0.005
_REFUSED: Final = (StatusCode.FAILED_PRECONDITION, StatusCode.INVALID_ARGUMENT)
_GRACE_S: Final = 1.0
"""For this long, a refusal is retried if the next heartbeat may remove its cause: a learner lacks the newest entries,
or the leader has yet to hear a member's version."""


@dataclass(frozen=True, slots=True)
class SetSchemes:
    schemes: Schemes


type MemberChange = Add | Remove | Promote | SetSchemes


class MemberChanges:
    def __init__(
        self,
        host: Host,
        proposer: Proposer,
        timeout: float,
        rules: MemberRules = DEFAULT_RULES,
        advertiser_of: Callable[[str, int], int] = lambda address, moved: 0,
    ) -> None:
        """A change that is not committed within `timeout` seconds fails. For `advertiser_of` see `MemberProfiles`."""
        self._advertiser_of = advertiser_of
        self._host = host
        self._proposer = proposer
        self._timeout = timeout
        self._rules = rules

    def propose(self, change: MemberChange, seconds: float) -> Outcome | None:
        """Make the change if this member leads. Returns None if there is no outcome within `seconds`."""
        host = self._host
        caller = BlockingCaller()
        if reason := self._wrong_address(change):
            return Refused(reason, try_again=False)
        if isinstance(change, SetSchemes):
            host.submit(Write(Proposal(EntryKind.SETTINGS, encode_schemes(change.schemes)), caller))
        else:
            host.submit(ConfigurationChange(change, caller))
        return caller.wait(seconds)

    def _wrong_address(self, change: MemberChange) -> str:
        """Why the members could not reach a member at its new address; empty if no reason is known."""
        if not isinstance(change, Add) or not (member := self._advertiser_of(change.address, change.member)):
            return ""
        # The address is advertised to clients, but may be another name for a port that serves members too. So try it.
        slot = Slot[StatusCode]()
        call = call_member(
            self._host, change.address, "Status", wire.StatusRequest(), lambda _, status: slot.respond(status.code)
        )
        if slot.wait(self._timeout / 3) is StatusCode.OK:
            return ""
        call.cancel()
        own = self._host.membership.address_of(member)
        return (
            f"{change.address} is member {member}'s address for clients: give one for members, like its present {own}"
        )

    def refusal_of(self, change: Add | Remove | Promote) -> RpcError | None:
        """Why the rules forbid to add, remove or promote this member. May wait for the other members."""
        configuration = self._host.status().configuration
        check = partial(strict_refusal, change, configuration)
        if self._rules.is_strict and (failure := check(self._responding(check))):
            return failure
        is_full = isinstance(change, Add) and change.is_held and len(configuration.held) >= self._rules.max_learners
        return failures.TOO_MANY_LEARNERS if is_full else None

    def _responding(self, check: Callable[[set[int]], object]) -> set[int]:
        """Return this member, and the other members that respond to it now. Only a leader would know this without
        asking, so the others are called. If `check` would refuse the change with the responses so far, the silent
        members get twice the time: they may only be far away."""
        membership = self._host.membership
        responses: SimpleQueue[int] = timed_waits.simple_queue()

        def done(member: int, reply: bytes, status: RpcError) -> None:
            response = wire.StatusReply.FromString(reply)
            responses.put(member if (response.id, response.cluster_id) == (member, membership.cluster_id) else 0)

        asked = membership.addresses.keys() - self._host.status().configuration.held - {membership.me}
        calls = [
            call_member(self._host, address, "Status", wire.StatusRequest(), partial(done, member))
            for member in asked
            for address in membership.all_addresses_of(member)
        ]
        found = {membership.me}
        began = time.monotonic()
        with suppress(Empty):
            for _ in calls:
                if not asked <= found:
                    deadline = began + self._timeout / 3 * (2 if check(found - {0}) else 1)
                    found.add(responses.get(timeout=max(deadline - time.monotonic(), 0)))
        for call in calls:
            call.cancel()
        return found - {0}

    def carry_out(self, change: MemberChange, is_update: bool = False) -> RpcError | None:
        """Make the change, and wait until this member has it in its log. Returns None if it succeeded. `is_update`: the
        `Add` only changes a member's address, and the caller has just made sure that this member knows all earlier
        changes."""
        # Check the address at this member too: the leader's refusal would be turned into one of etcd's errors, and lose
        # its reason.
        if reason := self._wrong_address(change):
            return RpcError(StatusCode.FAILED_PRECONDITION, reason)
        deadline = time.monotonic() + self._timeout
        grace_until = time.monotonic() + _GRACE_S
        failure = failures.NO_LEADER
        may_be_done = False
        attempts = 0
        while (seconds := deadline - time.monotonic()) > 0:
            if is_update and isinstance(change, Add):
                # Catch up before a retry. If another client has removed the member meanwhile, the leader would take the
                # update for a request to add the member again.
                if attempts and not self._learn_changes(seconds):
                    break
                if change.member not in self._host.status().configuration.members:
                    return failures.MEMBER_NOT_FOUND
            match self._attempt(change, seconds, attempts):
                case Applied():
                    while not self._knows_of(change) and time.monotonic() < deadline:
                        time.sleep(_CHECK_INTERVAL_S)
                    return None
                case Refused(reason, try_again=False):
                    if not isinstance(change, Promote) or time.monotonic() > grace_until:
                        return self._final_failure(change, reason, may_be_done)
                case Refused():
                    failure = failures.UNHEALTHY
                case Unknown():
                    failure = failures.TIMED_OUT
                    may_be_done = True
            attempts += 1
            time.sleep(_PAUSE_S)
        return failures.TIMED_OUT if may_be_done else failure

    def _final_failure(self, change: MemberChange, reason: str, may_be_done: bool) -> RpcError | None:
        """Convert the leader's refusal to etcd's error. Returns None if the change was refused only because an earlier
        attempt has succeeded."""
        if isinstance(change, Remove):
            # Only the leader's reason shows whether the member is gone: this node may not have received the entry that
            # removed it.
            if not reason.startswith(f"there is no member {change.member}"):
                return failures.TOO_FEW_STARTED
            return None if may_be_done else failures.MEMBER_NOT_FOUND
        if isinstance(change, Promote):
            configuration = self._host.status().configuration
            if change.member in configuration.voters:
                return None if may_be_done else failures.NOT_A_LEARNER
            return failures.LEARNER_NOT_READY if change.member in configuration.held else failures.MEMBER_NOT_FOUND
        if isinstance(change, Add) and (
            not change.is_held or change.address in self._host.membership.addresses.values()
        ):
            return failures.PEER_URL_EXISTS
        return failures.NOT_CAPABLE

    def _learn_changes(self, seconds: float) -> bool:
        """Wait until this member has everything that the leader has committed. Returns whether it has."""
        slot = Slot[object]()
        self._proposer.read(lambda _: True, None, slot.respond)
        return slot.wait(seconds) is True

    def _attempt(self, change: MemberChange, seconds: float, earlier: int) -> Outcome:
        """Try once to make the change, here or at the leader. `earlier` is the number of earlier attempts. After a
        change of its address, the leader may still listen at the old one, so each attempt tries the next of its
        addresses."""
        leader = self._host.status().leader_id
        me = self._host.membership.me
        if leader == me:
            return self.propose(change, seconds) or Unknown("no response in time")
        addresses = self._host.membership.all_addresses_of(leader)
        return self._ask(addresses[earlier % len(addresses)], change, seconds) if addresses else NotLeader(0)

    def _ask(self, address: str, change: MemberChange, seconds: float) -> Outcome:
        """Ask the leader to make the change. Returns the outcome."""
        slot = Slot[Outcome]()

        def done(reply: bytes, status: RpcError) -> None:
            if status.code is StatusCode.OK:
                made = wire.ChangeMembershipReply.FromString(reply)
                slot.respond(Applied([]) if made.success else NotLeader(made.leader_id))
            elif status.code in _REFUSED or status.code is StatusCode.RESOURCE_EXHAUSTED:
                slot.respond(Refused(status.details, try_again=status.code not in _REFUSED))
            else:
                slot.respond(Unknown(status.details))

        call = call_member(self._host, address, "ChangeMembership", _request_for(change), done)
        outcome = slot.wait(seconds)
        if outcome is None:
            call.cancel()
        return outcome or Unknown("no response in time")

    def _knows_of(self, change: MemberChange) -> bool:
        """Whether this member has the change in its own log. Always true for this member's own removal, since it may
        never receive that entry."""
        membership = self._host.membership
        match change:
            case Add(member, address):
                return canonical(membership.addresses.get(member, "")) == canonical(address)
            case Remove(member):
                return member == membership.me or member not in membership.addresses
            case Promote(member):
                return member not in membership.learners
            case SetSchemes(schemes):
                return schemes.items() <= self._host.state.schemes.items()


def _request_for(change: MemberChange) -> wire.ChangeMembershipRequest:
    match change:
        case Add(id, address, is_held=True):
            return wire.ChangeMembershipRequest(add_learner=wire.Member(id=id, address=address))
        case Add(id, address):
            return wire.ChangeMembershipRequest(add=wire.Member(id=id, address=address))
        case Remove(id):
            return wire.ChangeMembershipRequest(remove=id)
        case Promote(id):
            return wire.ChangeMembershipRequest(promote=id)
        case SetSchemes(schemes):
            http = [id for id, scheme in schemes.items() if scheme == "http"]
            return wire.ChangeMembershipRequest(schemes=wire.PeerSchemes(http=http, https=schemes.keys() - http))
