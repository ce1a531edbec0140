"""Which names and client addresses a member knows, and which it proposes."""

from dataclasses import replace

import pytest

from raftkv.core.replica.inputs import Unknown
from raftkv.core.state.profiles import Profile
from raftkv.server.services.membership.profiles import Directory
from raftkv.wire import raft_pb2 as wire
from tests.support.fake_host import FakeHost

TWO = Profile("b", ("unix:///socket", "http://:2379"), "two:2")


@pytest.fixture
def host():
    return FakeHost()


def introduce(directory, profile=TWO, cluster_id=b"c" * 16):
    identity = wire.Identity(sender=2, cluster_id=cluster_id)
    directory.respond(wire.Introduction(identity=identity, **profile._asdict()))


def test_leader_appends_a_profile_once(host):
    directory = Directory(host, Profile())
    introduce(directory)
    introduce(directory)
    assert (host.state.profiles, len(host.submitted)) == ({2: TWO}, 1)
    assert directory.client_addresses() == {1: "one:1", 2: "two:2379", 3: "three:3"}


def test_pending_profile_is_proposed_again_only_after_it_has_failed(host):
    directory, host.submit_instead = Directory(host, Profile()), lambda _: None
    introduce(directory)
    introduce(directory)
    (pending,) = host.submitted
    pending.caller.respond(Unknown("leadership was lost"))
    host.submit_instead = None
    introduce(directory)
    assert (host.state.profiles, len(host.submitted)) == ({2: TWO}, 2)


def test_profile_is_used_but_not_appended_by_a_follower(host):
    host.leader_id = 2
    introduce(directory := Directory(host, Profile()))
    assert (directory.client_address(2), host.submitted) == ("two:2379", [])


def test_default_profile_is_appended_only_in_the_place_of_another(host):
    directory, default = Directory(host, Profile()), Profile(address="two:2")
    introduce(directory, default)
    directory.tick()
    assert host.submitted == []
    introduce(directory)
    introduce(directory, default)
    assert directory.client_address(2) == "two:2"


def test_member_of_another_cluster_and_a_wrong_url_are_ignored(host):
    directory = Directory(host, Profile())
    introduce(directory, cluster_id=b"x" * 16)
    introduce(directory, TWO._replace(client_urls=("http://no-port",)))
    assert directory.profile_of(2) is None


def test_copy_of_a_cluster_does_not_send_clients_to_the_original(host):
    directory = Directory(host, Profile())
    introduce(directory, TWO._replace(client_urls=("http://original:2379",)))
    host.membership = replace(host.membership, addresses={1: "copy:1", 2: "copy:2"})
    assert directory.client_address(2) == "copy:2"
    host.membership = replace(host.membership, former_addresses={2: ("two:2",)})
    assert directory.client_address(2) == "original:2379", "only this member has moved"
