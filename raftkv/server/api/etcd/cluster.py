"""etcd's Cluster service: lists and changes the members."""

import random
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from raftkv.common.protocol.addresses import AddressError, check_address, is_wildcard, known_spelling
from raftkv.common.rpc.errors import RpcError
from raftkv.core.raft.configuration import Add, Promote, Remove, changed
from raftkv.core.raft.types import NO_MEMBERS, Configuration
from raftkv.core.state.profiles import DEFAULT_PROFILE
from raftkv.server.services import failures
from raftkv.server.services.auth.authorize import Authorization
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.auth.permissions import Administer
from raftkv.server.services.membership.changes import SetSchemes
from raftkv.server.services.server import Server
from raftkv.server.services.steps import Steps, in_background, stepwise
from raftkv.wire.etcd import rpc_pb2 as rpc

_SCHEMES: Final = ("http://", "https://")


class ClusterService:
    """Each method serves one RPC."""

    def __init__(self, server: Server, has_tls: bool) -> None:
        """`has_tls`: clients need TLS."""
        self._host = server.host
        self._proposer = server.proposer
        self._changes = server.member_changes
        self._directory = server.profiles
        self._rules = server.limits.members
        self._in_background = in_background(server.run_in_background)
        self._scheme = "https" if has_tls else "http"
        self._random = random.SystemRandom()

    @stepwise
    def member_list(self, request: rpc.MemberListRequest, caller: Caller) -> Steps[object]:
        if request.linearizable:
            yield partial(self._proposer.read, lambda _: None, None)
        return rpc.MemberListResponse(**self._response_fields())

    @stepwise
    def member_add(self, request: rpc.MemberAddRequest, caller: Caller) -> Steps[object]:
        """Add a member with a random id. It is a learner at least until it has caught up, so that it is needed for no
        quorum before it runs."""
        address = _address_in(request.peerURLs, self._host.membership.addresses)
        if address in self._host.membership.addresses.values():
            return failures.PEER_URL_EXISTS
        if self._would_end_tls(request.peerURLs[0]):
            return failures.ONLY_HTTPS
        is_held = request.isLearner and self._rules.max_learners > 0
        change = Add(self._random.randrange(1 << 32, 1 << 63), address, is_held)
        yield from self._catch_up(caller)
        yield self._in_background
        failure = self._changes.refusal_of(change) or self._record_scheme(change, request.peerURLs[0])
        if failure := failure or self._changes.carry_out(change):
            return failure
        added = self._member(change.member, address, changed(NO_MEMBERS, change, 0))
        return rpc.MemberAddResponse(member=added, **self._response_fields())

    @stepwise
    def member_remove(self, request: rpc.MemberRemoveRequest, caller: Caller) -> Steps[object]:
        yield from self._require_member(request.ID, caller)
        yield self._in_background
        change = Remove(request.ID)
        failure = self._changes.refusal_of(change) or self._changes.carry_out(change)
        return failure or rpc.MemberRemoveResponse(**self._response_fields())

    @stepwise
    def member_update(self, request: rpc.MemberUpdateRequest, caller: Caller) -> Steps[object]:
        yield from self._require_member(request.ID, caller)
        change = Add(request.ID, _address_in(request.peerURLs, self._host.membership.addresses))
        if self._would_end_tls(request.peerURLs[0]):
            return failures.ONLY_HTTPS
        yield self._in_background
        # Record the URL's scheme after the address has changed. Once all members are recorded with https, the leader
        # refuses this member's calls if this member has no TLS yet.
        failure = self._changes.carry_out(change, is_update=True) or self._record_scheme(change, request.peerURLs[0])
        return failure or rpc.MemberUpdateResponse(**self._response_fields())

    @stepwise
    def member_promote(self, request: rpc.MemberPromoteRequest, caller: Caller) -> Steps[object]:
        yield from self._require_member(request.ID, caller)
        configuration = self._host.status().configuration
        if request.ID in configuration.held:
            yield self._in_background
            change = Promote(request.ID, is_requested=True)
            if failure := self._changes.refusal_of(change) or self._changes.carry_out(change):
                return failure
        elif self._rules.max_learners:
            return failures.NOT_A_LEARNER
        elif request.ID in configuration.learners:  # the leader promotes it by itself
            return failures.LEARNER_NOT_READY
        return rpc.MemberPromoteResponse(**self._response_fields())

    def _require_member(self, id: int, caller: Caller) -> Steps[None]:
        """Fail unless there is a member with this id. A follower first has to learn of all earlier changes: if it asked
        the leader to change the address of a removed member, the leader would add that member again."""
        yield from self._catch_up(caller)
        if id not in self._host.status().configuration.members:
            raise failures.MEMBER_NOT_FOUND.new()

    def _catch_up(self, caller: Caller) -> Steps[None]:
        """Wait until this member has applied all that is committed, and fail unless the caller may still change the
        members. The leader trusts this member, and a change carries no auth revision that the state machine could
        refuse."""
        yield partial(self._proposer.read, lambda _: None, caller)
        Authorization(caller, [Administer()]).check()

    def _would_end_tls(self, url: str) -> bool:
        """Whether this would be the cluster's first http URL. One such URL makes all members accept peers without TLS,
        which a client's typo must not cause."""
        if not (self._rules.scheme and url.startswith("http:")):
            return False
        return not self._rules.has_plain_members(self._host.membership.addresses, self._host.state.schemes)

    def _record_scheme(self, change: Add, url: str) -> RpcError | None:
        """Record the schemes (http or https) of all members in the log, unless all already have the scheme of this
        URL."""
        scheme = url.partition(":")[0]
        addresses = {**self._host.membership.addresses, change.member: change.address}
        if not self._rules.scheme:
            return None
        schemes = {id: self._scheme_of(id, address) for id, address in addresses.items()}
        if {*schemes.values()} == {scheme}:
            return None
        unrecorded = {id: each for id, each in schemes.items() if id not in self._host.state.schemes}
        return self._changes.carry_out(SetSchemes({**unrecorded, change.member: scheme}))

    def _scheme_of(self, id: int, address: str) -> str:
        if not self._rules.scheme:
            return "http" if self._host.membership.tls is None else "https"
        return self._rules.scheme_of(id, address, self._host.state.schemes)

    def _response_fields(self) -> dict[str, Any]:
        return {"header": self._proposer.header(), "members": self._members()}

    def _members(self) -> list[rpc.Member]:
        # The configuration may be newer than `membership`: after a change, the replica serves the waiting reads, such
        # as that of `member_list`, before `membership` is updated.
        configuration = self._host.status().configuration
        membership = self._host.membership
        addresses = {**membership.addresses, **configuration.addresses, **membership.new_addresses}
        return [
            self._member(id, addresses.get(id, ""), configuration)
            for id in sorted(configuration.members or membership.addresses)
        ]

    def _member(self, id: int, address: str, configuration: Configuration) -> rpc.Member:
        """Describe a member. A learner that has not introduced itself gets no name and no client URLs, like a member of
        etcd that has not started: clients that take their endpoints from this list must not call it."""
        peer_url = f"{self._scheme_of(id, address)}://{address}"
        profile = self._directory.profile_of(id)
        is_learner = self._rules.is_learner(id, configuration)
        if id in configuration.learners and profile in (None, DEFAULT_PROFILE):
            return rpc.Member(ID=id, peerURLs=[peer_url], isLearner=is_learner)
        urls = [str(endpoint) for endpoint in self._directory.endpoints_of(id)]
        if not (self._directory.has_client_urls if profile is None else profile.client_urls):
            urls = [f"{self._scheme}://{address}"]
        name = profile.name if profile is not None and profile.name else f"node-{id}"
        return rpc.Member(ID=id, name=name, peerURLs=[peer_url], clientURLs=urls, isLearner=is_learner)


def _address_in(urls: Sequence[str], known: Mapping[int, str]) -> str:
    """Return the address in a list with exactly one valid URL, and raise RpcError for any other list. If a member in
    `known` has this address, return it in that member's spelling."""
    if len(urls) == 1 and urls[0].startswith(_SCHEMES):
        address = urls[0].partition("://")[2].rstrip("/")
        with suppress(AddressError):
            check_address(address)
            if not is_wildcard(address):
                return known_spelling(address, known)
    raise failures.INVALID_URLS.new()
