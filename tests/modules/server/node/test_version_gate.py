"""The leader proposes a new operation only if all members can apply it."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from raftkv import Client, NotApplied
from raftkv.common.protocol.operations import OPERATIONS, Code
from raftkv.common.protocol.versions import STATE_VERSION
from raftkv.core.raft.types import NO_INCARNATION
from raftkv.core.state.term_settings import decode_version
from raftkv.server.config import NodeConfig
from raftkv.server.config.fitted_limits import FittedLimits
from raftkv.server.node.settings import SettingsProposer
from raftkv.server.peers.registry import PeerRegistry
from tests.support.compiled import plain_only
from tests.support.processes import wait_until

pytestmark = plain_only

FORMER_VERSION = STATE_VERSION - 1


@pytest.fixture(autouse=True)
def increment_is_new(monkeypatch):
    """As in a release that raises the version, and still works with members of the former one."""
    for module in "node.settings", "peers.transport.sender":
        monkeypatch.setattr(f"raftkv.server.{module}.OLDEST_PEER_VERSION", FORMER_VERSION)
    monkeypatch.setitem(OPERATIONS, Code.INCREMENT, replace(OPERATIONS[Code.INCREMENT], version=STATE_VERSION))
    monkeypatch.setattr("raftkv.server.services.requests.checks._NEW_OPERATIONS", bytes([Code.INCREMENT]))


def test_only_the_new_operation_is_refused_until_the_members_are_upgraded(steady, monkeypatch):
    monkeypatch.setattr("raftkv.server.peers.transport.conversion.STATE_VERSION", FORMER_VERSION)
    steady.start()
    leader = steady.elect(1)
    with Client([leader.host.membership.address_of(1)], timeout=30) as client:
        before, number, after = client.set_async("k", "1"), client.incr_async("n"), client.set_async("k", "2")
        assert (before.result(), after.result(), client.get("k"), client.get("n")) == (None, None, b"2", None)
        assert (type(number.exception()), number.exception().code) == (NotApplied, "FAILED_PRECONDITION")
        monkeypatch.setattr("raftkv.server.peers.transport.conversion.STATE_VERSION", STATE_VERSION)
        wait_until(lambda: leader.host.supports(STATE_VERSION), "all members have reported the new version")
        assert client.incr("n") == 1


def test_new_cluster_serves_without_waiting_for_reports_of_versions(steady, monkeypatch):
    monkeypatch.setattr(steady, "wait_until_settled", lambda: None)
    with monkeypatch.context() as silence:
        silence.setattr(PeerRegistry, "reported_versions", lambda _: {})
        steady.start()
        leader = steady.elect(1)
        wait_until(lambda: leader.host.etcd_api_enabled, "etcd's API is served")
        assert leader.state.cluster_version == FORMER_VERSION
        with Client([leader.host.membership.address_of(1)], timeout=30) as client:
            assert client.set_async("session", "x", 600).exception() is None
    wait_until(lambda: leader.state.cluster_version == STATE_VERSION, "all members have reported")


@pytest.mark.parametrize(
    ("saw_founding", "recorded", "revision", "reported", "proposed"),
    [
        (True, 0, 5, {}, [FORMER_VERSION]),
        (True, FORMER_VERSION, 5, {}, []),
        (True, FORMER_VERSION, 5, {2: STATE_VERSION}, [STATE_VERSION]),
        (False, FORMER_VERSION, 5, {2: STATE_VERSION}, []),
        (False, 8, 5, {}, [FORMER_VERSION]),
        (False, 0, 0, {}, [FORMER_VERSION]),
    ],
)
def test_only_the_oldest_version_needs_no_reports(saw_founding, recorded, revision, reported, proposed):
    """Member 2 has a vote, and member 3 has never run."""
    writes, state = [], SimpleNamespace(cluster_version=recorded, revision=revision, history_limits=None)
    membership = SimpleNamespace(me=1, addresses=dict.fromkeys([1, 2, 3]), incarnations={3: NO_INCARNATION})
    host = SimpleNamespace(state=state, membership=membership, delegate=writes.append)
    SettingsProposer(host, NodeConfig(), b"").propose(lambda: reported, saw_founding, FittedLimits())
    assert [version for write in writes if (version := decode_version(write.proposal.payload))] == proposed


@pytest.mark.parametrize("ever_reports", [True, False])
def test_new_cluster_serves_after_it_has_recorded_its_version_but_does_not_wait_for_ever(ever_reports):
    """Member 2 has voted, and has not responded to an entry yet. Requests need the settings with the history."""
    versions, reported = [], {}
    state = SimpleNamespace(cluster_version=FORMER_VERSION, revision=0, history_limits=(0, 0))
    membership = SimpleNamespace(me=1, addresses=dict.fromkeys([1, 2]), incarnations={})
    host = SimpleNamespace(
        state=state,
        membership=membership,
        delegate=lambda write: versions.append(decode_version(write.proposal.payload)),
    )
    proposer = SettingsProposer(host, NodeConfig(), b"")
    proposer.propose(lambda: reported, True, FittedLimits())
    assert not versions
    if ever_reports:
        reported[2] = STATE_VERSION
    for _ in range(20):
        proposer.propose(lambda: reported, True, FittedLimits())
    assert versions == ([STATE_VERSION, 0] if ever_reports else [0])
