"""Knows the members' names and where they serve clients, and announces those of this member.

A member introduces itself to all others until the log has its profile (state/profiles.py). The leader appends the
profile to the log, so that it is also known while the member is down. Until then, the other members use the profile
from the introduction, so that clients get the right addresses even before there is a leader. Members that all have the
default settings make no call and append no entry.
"""

import threading
import time
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from typing import Final

from raftkv.common.protocol.addresses import AddressError, canonical
from raftkv.common.protocol.endpoints import Endpoint, parse_endpoint, split_url
from raftkv.common.protocol.member_call import MemberCall
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.core.raft.types import EntryKind, Proposal
from raftkv.core.replica.inputs import Write
from raftkv.core.state.profiles import DEFAULT_PROFILE, Profile, encode_profile
from raftkv.server.services.host import Host
from raftkv.server.services.member_calls import call_member
from raftkv.server.waiting import BlockingCaller
from raftkv.wire import raft_pb2 as wire

_INTERVAL_S: Final = 0.5


class MemberProfiles:
    """Looks up the members' profiles, and announces this member's. Safe from any thread, but only one thread at a time
    may call `introduce` and `tick`."""

    def __init__(self, host: Host, own: Profile) -> None:
        self._host = host
        self._own = own
        self.has_client_urls = bool(own.client_urls)
        """Whether clients reach this member at other addresses than the members do."""
        self._is_default = own == DEFAULT_PROFILE
        self._received: dict[int, Profile] = {}
        """The profiles that members have sent and the state lacks. Single operations on a dict are atomic."""
        self._calls: dict[str, MemberCall] = {}
        self._waiting: set[str] = set()
        """The addresses whose calls have not ended."""
        self._due_at = 0.0
        self._proposals: dict[int, BlockingCaller] = {}
        """By member, the last proposal of its profile, until its outcome has been seen."""
        self._proposals_lock = threading.Lock()

    # ---- looking up --------------------------------------------------------------------------------------------------

    def profile_of(self, member: int) -> Profile | None:
        """Return a member's profile; None if the member has not started yet, or has the default settings."""
        if member == self._host.membership.me:
            return self._own
        return self._host.state.profiles.get(member) or self._received.get(member)

    def endpoints_of(self, member: int, at: str = "") -> list[Endpoint]:
        """Return where the member serves clients; empty if that is at its address for members, or is not known. With
        `at`, compute the result for this address of the member, such as a former one, in place of the present one."""
        profile = self.profile_of(member)
        membership = self._host.membership
        if profile is None or not profile.client_urls or member not in membership.addresses:
            return []
        if member != membership.me and profile.address not in membership.all_addresses_of(member):
            return []
        host = (at or membership.address_of(member)).rpartition(":")[0]
        return [each.at(host) if each.lacks_host else each for each in map(split_url, profile.client_urls)]

    def client_address(self, member: int, at: str = "") -> str:
        """The `host:port` that raftkv's clients are told; empty if there is no such member."""
        endpoints = self.endpoints_of(member, at)
        if not endpoints:
            return at or self._host.membership.address_of(member)
        return next((each.address for each in endpoints if not each.is_unix), str(endpoints[0]))

    def client_addresses(self) -> dict[int, str]:
        return {member: self.client_address(member) for member in self._host.membership.addresses}

    def advertiser_of(self, address: str, moved: int) -> int:
        """Return the member for which `address` is an address for clients only; 0 if there is none. `moved` is the
        member that is about to get `address` as its address for members. If a client URL of that member has no host,
        the host of `address` is assumed."""
        for member, own in self._host.membership.addresses.items():
            present = self.endpoints_of(member)
            future = self.endpoints_of(member, address) if member == moved else present
            for before, after in zip(present, future, strict=False):
                is_shared = canonical(own) in (canonical(before.address), canonical(address))
                if not is_shared and canonical(after.address) == canonical(address):
                    return member
        return 0

    def for_clients(self, members: list[wire.Member]) -> list[wire.Member]:
        """Replace the members' addresses by those for clients."""
        for member in members:
            member.member_address = member.address
            member.address = self.client_address(member.id) or member.address
            member.former_addresses[:] = [self.client_address(member.id, each) for each in member.former_addresses]
        return members

    # ---- announcing --------------------------------------------------------------------------------------------------

    def tick(self) -> None:
        membership = self._host.membership
        recorded = self._host.state.profiles
        for member in [*self._received]:
            if member in recorded or member not in membership.addresses:
                del self._received[member]
        if (self._is_default and membership.me not in recorded) or time.monotonic() < self._due_at:
            return
        self._due_at = time.monotonic() + _INTERVAL_S
        own = self._own_now()
        self._record(membership.me, own)
        self.introduce(
            address
            for member, address in membership.addresses.items()
            if recorded.get(membership.me) != own or self.profile_of(member) is None
        )

    def introduce(self, addresses: Iterable[str]) -> None:
        """Exchange profiles with the members at these addresses, without waiting."""
        membership = self._host.membership
        if self._is_default and membership.me not in self._host.state.profiles:
            return
        for address in {*addresses} - self._waiting - {membership.address_of(membership.me)}:
            self._waiting.add(address)
            done = partial(self._on_response, address)
            self._calls[address] = call_member(self._host, address, "Introduce", self._introduction(), done)

    def respond(self, introduction: wire.Introduction) -> wire.Introduction:
        """Respond to another member's call."""
        self._learn(introduction)
        return self._introduction()

    def cancel(self) -> None:
        for call in [*self._calls.values()]:
            call.cancel()

    def _own_now(self) -> Profile:
        membership = self._host.membership
        return self._own._replace(address=membership.address_of(membership.me))

    def _introduction(self) -> wire.Introduction:
        name, urls, address = self._own_now()
        identity = self._host.membership.identity_for(0)
        return wire.Introduction(identity=identity, name=name, client_urls=urls, address=address)

    def _on_response(self, address: str, message: bytes, status: RpcError) -> None:
        self._waiting.discard(address)
        if status.code is StatusCode.OK:
            self._learn(wire.Introduction.FromString(message))

    def _learn(self, introduction: wire.Introduction) -> None:
        membership = self._host.membership
        identity = introduction.identity
        if identity.cluster_id and membership.cluster_id:
            is_of_cluster = identity.cluster_id == membership.cluster_id
        else:
            is_of_cluster = bool(membership.digest) and identity.members_digest == membership.digest
        if not is_of_cluster or identity.sender == membership.me:
            return
        with suppress(AddressError):
            urls = tuple(str(parse_endpoint(url)) for url in introduction.client_urls)
            profile = self._received[identity.sender] = Profile(introduction.name, urls, introduction.address)
            if profile.name or urls or identity.sender in self._host.state.profiles:
                self._record(identity.sender, profile)

    def _record(self, member: int, profile: Profile) -> None:
        """On the leader, propose the profile if it is new and no proposal for the member is pending. The member
        introduces itself again until the log has its profile."""
        host = self._host
        with self._proposals_lock:
            if member in self._proposals and self._proposals[member].wait(0) is None:
                return
            self._proposals.pop(member, None)
            is_new = member in host.membership.addresses and host.state.profiles.get(member) != profile
            if not (is_new and host.is_leader):
                return
            caller = self._proposals[member] = BlockingCaller()
        host.delegate(Write(Proposal(EntryKind.SETTINGS, encode_profile(member, profile)), caller))
