"""The members' names and client URLs in the state machine and its snapshots."""

import pytest

from raftkv.core.raft.configuration import encode_configuration
from raftkv.core.raft.types import Configuration, Entry, EntryKind
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.profiles import Profile, encode_profile
from raftkv.core.state.snapshot_format import decode, encode

ONE, TWO = Profile("eins ä", ("http://:2379", "unix:///s"), "h:1"), Profile("two", (), "h:2")


def machine_with(*payloads):
    machine = StateMachine()
    for index, payload in enumerate(payloads, start=1):
        machine.apply(Entry(index, 1, EntryKind.SETTINGS, payload))
    return machine


class Content:
    name = "snapshot"

    def __init__(self, data):
        self.size = len(data)
        self.read = lambda offset, length: data[offset : offset + length]


def test_latest_profile_of_each_member_survives_a_snapshot():
    machine = machine_with(encode_profile(1, TWO), encode_profile(2, TWO), encode_profile(1, ONE))
    restored = StateMachine()
    restored.restore(decode(Content(b"".join(encode(machine.freeze(), b""))))[1])
    assert restored.profiles == {1: ONE, 2: TWO}


def test_removed_member_leaves_no_profile():
    machine = machine_with(encode_profile(1, ONE), encode_profile(2, TWO))
    machine.apply(Entry(3, 1, EntryKind.CONFIGURATION, encode_configuration(Configuration(frozenset({2})))))
    assert machine.profiles == {2: TWO}


@pytest.mark.parametrize("text", [b"", b"\xff", b"7", b"[[1]]", b'[[1, 2, [], ""]]', b'[[1, "\\udc80", [], ""]]'])
def test_malformed_profile_has_no_effect(text):
    assert machine_with(encode_profile(1, ONE), b"\0member " + text).profiles == {1: ONE}
