"""etcd's rules for the membership. tests/modules/tools/etcd/test_runbooks.py compares them with etcd itself."""

import pytest

from raftkv.core.raft.configuration import Add, Promote, Remove
from raftkv.core.raft.types import Configuration, Entry, EntryKind
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.profiles import encode_schemes
from raftkv.server.services.admission.member_rules import MemberRules, strict_refusal
from raftkv.server.services.failures import TOO_FEW_STARTED, UNHEALTHY
from raftkv.tools.datadir.restore import read_backup
from tests.support.snapshots import encoded

ADD, ADD_LEARNER = Add(9, "new"), Add(9, "new", is_held=True)


@pytest.mark.parametrize(
    ("members", "change", "refusal"),
    [
        ("V", ADD, None),
        ("Vu", ADD, TOO_FEW_STARTED),
        ("Vu", Remove(2), None),
        ("Vl", ADD, None),
        ("VVV", ADD, None),
        ("VVv", ADD, UNHEALTHY),
        ("VVv", ADD_LEARNER, UNHEALTHY),
        ("VVv", Remove(3), None),
        ("VVv", Remove(2), UNHEALTHY),
        ("VVvl", Remove(4), None),
        ("VVu", Remove(2), TOO_FEW_STARTED),
        ("V", Remove(1), TOO_FEW_STARTED),
        ("Vl", Promote(2), None),
        ("Vuul", Promote(4), TOO_FEW_STARTED),
    ],
)
def test_strict_check(members, change, refusal):
    """A letter for each member. V: a voter that runs, v: one that is down, u: added but not started, l: a learner."""

    def ids(letters):
        return frozenset(id for id, letter in enumerate(members, 1) if letter in letters)

    assert strict_refusal(change, Configuration(ids("Vv"), ids("ul"), held=ids("l")), ids("V")) == refusal


def test_recorded_schemes_replace_those_of_the_settings():
    rules, addresses = MemberRules(scheme="https", listed_schemes={"b:1": "http"}), {1: "a:1", 2: "b:1"}
    assert rules.has_plain_members(addresses, {})
    assert rules.has_plain_members(addresses, {1: "https"})
    assert not rules.has_plain_members(addresses, {2: "https", 3: "http"}), "member 3 has been removed"
    assert not rules.has_plain_members({1: "a:1"}, {}), "the settings list a member that the cluster does not have"
    assert rules.has_plain_members({}, {})
    assert MemberRules(scheme="http").has_plain_members(addresses, {1: "https", 2: "https"})
    assert not MemberRules().has_plain_members(addresses, {1: "http"})


def test_schemes_are_merged_and_kept_in_snapshots(tmp_path):
    machine = StateMachine()
    payloads = [encode_schemes({1: "http", 2: "http"}), encode_schemes({2: "https"}), encode_schemes({})[:-1]]
    for index, payload in enumerate(payloads, 1):
        machine.apply(Entry(index, 1, EntryKind.SETTINGS, payload))
    (tmp_path / "snapshot").write_bytes(encoded(machine)[1])
    restored = StateMachine()
    restored.restore(read_backup(str(tmp_path / "snapshot"), lambda *_: None).state)
    assert restored.schemes == {1: "http", 2: "https"}
