"""Which names and client addresses a member knows, and which it proposes."""

from dataclasses import replace

import pytest

from raftkv.core.replica.inputs import Unknown
from raftkv.core.state.profiles import Profile
from raftkv.server.services.membership.profiles import MemberProfiles
from raftkv.wire import raft_pb2 as wire
from tests.support.fake_host import FakeHost

TWO = Profile("b", ("unix:///socket", "http://:2379"), "two:2")


@pytest.fixture
def host():
    return FakeHost()


def introduce(profiles, profile=TWO, cluster_id=b"c" * 16):
    identity = wire.Identity(sender=2, cluster_id=cluster_id)
    profiles.respond(wire.Introduction(identity=identity, **profile._asdict()))


def test_leader_appends_a_profile_once(host):
    profiles = MemberProfiles(host, Profile())
    introduce(profiles)
    introduce(profiles)
    assert (host.state.profiles, len(host.submitted)) == ({2: TWO}, 1)
    assert profiles.client_addresses() == {1: "one:1", 2: "two:2379", 3: "three:3"}


def test_pending_profile_is_proposed_again_only_after_it_has_failed(host):
    profiles, host.submit_instead = MemberProfiles(host, Profile()), lambda _: None
    introduce(profiles)
    introduce(profiles)
    (pending,) = host.submitted
    pending.caller.respond(Unknown("leadership was lost"))
    host.submit_instead = None
    introduce(profiles)
    assert (host.state.profiles, len(host.submitted)) == ({2: TWO}, 2)


def test_profile_is_used_but_not_appended_by_a_follower(host):
    host.leader_id = 2
    introduce(profiles := MemberProfiles(host, Profile()))
    assert (profiles.client_address(2), host.submitted) == ("two:2379", [])


def test_default_profile_is_appended_only_in_the_place_of_another(host):
    profiles, default = MemberProfiles(host, Profile()), Profile(address="two:2")
    introduce(profiles, default)
    profiles.tick()
    assert host.submitted == []
    introduce(profiles)
    introduce(profiles, default)
    assert profiles.client_address(2) == "two:2"


def test_member_of_another_cluster_and_a_wrong_url_are_ignored(host):
    profiles = MemberProfiles(host, Profile())
    introduce(profiles, cluster_id=b"x" * 16)
    introduce(profiles, TWO._replace(client_urls=("http://no-port",)))
    assert profiles.profile_of(2) is None


def test_copy_of_a_cluster_does_not_send_clients_to_the_original(host):
    profiles = MemberProfiles(host, Profile())
    introduce(profiles, TWO._replace(client_urls=("http://original:2379",)))
    host.membership = replace(host.membership, addresses={1: "copy:1", 2: "copy:2"})
    assert profiles.client_address(2) == "copy:2"
    host.membership = replace(host.membership, former_addresses={2: ("two:2",)})
    assert profiles.client_address(2) == "original:2379", "only this member has moved"
