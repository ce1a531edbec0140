"""A new cluster's writes wait until its history has begun."""

from functools import partial
from unittest import mock

import pytest

from raftkv.core.raft.types import EntryKind, LogPosition, Proposal
from raftkv.core.replica.inputs import Applied, NotLeader, Write
from raftkv.core.replica.replica import Replica
from raftkv.core.state.history import NOTHING_COMPACTED
from raftkv.core.state.term_settings import encode_settings, encode_version
from tests.support import lone_replica
from tests.support.request_machine import SETTINGS


def new_leader(size):
    with mock.patch.object(lone_replica, "Replica", partial(Replica, expects_history=True)):
        return lone_replica.leading(size=size)


def settings(lone, payload):
    return Write(Proposal(EntryKind.SETTINGS, payload), lone.caller("settings"))


@pytest.mark.parametrize("is_paused", [False, True])
def test_settings_overtake_the_writes_which_then_keep_their_order(is_paused):
    lone = new_leader(1)
    if is_paused:
        lone.replica.intake.pause(lone.now)
    (first, _), (second, response) = lone.write("SET k first"), lone.write("SET k second")
    lone.run_round(first, settings(lone, encode_version(10)))
    lone.now += 1
    lone.run_round()
    machine = lone.replica.machine
    assert (machine.cluster_version, machine.get(b"k")) == (10, None)
    lone.run_round(settings(lone, encode_settings(SETTINGS)), second)
    assert isinstance(response.outcome, Applied)
    assert (machine.get(b"k"), machine.revision) == (b"second", 2)
    assert machine.history.compacted == NOTHING_COMPACTED


def test_waiting_write_is_refused_once_another_member_leads():
    lone = new_leader(3)
    write, response = lone.write()
    lone.run_round(write)
    assert response.outcome is None
    lone.run_round(lone.append_of_term_2(LogPosition(0, 0)))
    assert isinstance(response.outcome, NotLeader)
