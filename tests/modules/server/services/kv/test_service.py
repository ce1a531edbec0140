"""Reads of keys through the service KV."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from bcrypt import gensalt, hashpw
from hypothesis import example, given
from hypothesis import strategies as st

from raftkv.common.protocol.checks import ENCODING_BYTES
from raftkv.common.protocol.operations import encode_operations
from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.core.replica.inputs import Served
from raftkv.core.state.entries import proposal_of
from raftkv.core.state.etcd.leases import LeaseRecord
from raftkv.core.state.sorting import Sorter
from raftkv.server.services.failures import AUTH_ENABLED
from raftkv.server.services.kv.service import KV
from raftkv.server.services.methods import serve
from raftkv.server.services.requests.proposer import Proposer
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.fake_host import UNCHECKED
from tests.support.request_machine import Machine

EVERYTHING = {"key": b"\0", "range_end": b"\0"}


def leader_with(machine):
    """A host that responds to each read at once."""
    host = SimpleNamespace(is_leader=True, cluster_id=1, member_id=1, term=1, etcd_api_enabled=True, reads=[])
    host.state = machine
    host.serving_term, host.confirm = 0, lambda confirmed: False
    host.enqueue = lambda item: host.reads.append(item) or item.caller.respond(Served(item.read(machine)))
    return host


@pytest.mark.parametrize(
    "request_of_many",
    [
        {"success": [rpc.RequestOp(request_range=rpc.RangeRequest(**EVERYTHING, sort_target=rpc.RangeRequest.MOD))]},
        {"compare": [rpc.Compare(**EVERYTHING, target=rpc.Compare.VERSION, version=1)]},
    ],
)
def test_transaction_that_reads_many_keys_does_so_in_the_background(request_of_many):
    """A leader whose lock is held for too long loses its leadership."""
    machine = Machine()
    for n in range(1100):
        machine.write(b"%04d" % n)
    host = leader_with(machine)
    background, replies = [], []
    kv = KV(Proposer(host, link=None, timeout=10.0), Sorter(machine, None), background.append, max_operations=128)
    kv.txn(rpc.TxnRequest(**request_of_many), UNCHECKED, replies.append)
    assert not replies
    revision = machine.revision
    machine.write(b"later")
    (work,) = background
    work()
    (response,) = replies
    assert response.succeeded
    assert response.header.revision == revision + 1
    assert all(each.response_range.count == 1100 for each in response.responses)


def test_read_that_waits_for_the_sorting_of_keys_fails_if_authentication_is_enabled():
    machine = Machine()
    host = leader_with(machine)
    proposer, sorter = Proposer(host, link=None, timeout=10.0), Sorter(machine, lambda read: read(machine))
    kv, replies = KV(proposer, sorter, None, max_operations=128), []
    for enabled in (False, True):
        machine.index.changed = [b"key"] * 30_000
        kv.range(rpc.RangeRequest(**EVERYTHING), UNCHECKED, replies.append)
        assert len(replies) == enabled
        if enabled:
            machine.auth = replace(machine.auth, enabled=True)
            machine.write(b"secret")
        sorter.tick()
    response, failure = replies
    assert isinstance(response, rpc.RangeResponse)
    assert failure == AUTH_ENABLED


OPTIONS_OF_A_RANGE = {
    "serializable": st.booleans(),
    "range_end": st.binary(max_size=2),
    **dict.fromkeys(["keys_only", "count_only"], st.booleans()),
    **dict.fromkeys(["limit", "revision", "min_mod_revision", "max_create_revision", "sort_order"], st.integers(0, 2)),
}


@given(
    st.sampled_from([0, 1, 126, 127, 128, 300]).map(lambda size: b"k" * size),
    st.lists(st.sampled_from([b"", b"v", b"v" * 127, b"v" * 20_000]), max_size=3),
    st.sampled_from([0, 1, -1, 2**63 - 1, -(2**63)]),
    st.just({}) | st.just({"serializable": True}) | st.fixed_dictionaries({}, optional=OPTIONS_OF_A_RANGE),
)
@example(b"k", [b"old", b"new"], 0, {})
@example(b"k", [b"v"], -1, {"keys_only": True})
@pytest.mark.parametrize("has_lease", [False, True])
def test_encoded_range_has_the_bytes_of_the_usual_response(has_lease, key, values, lease, options):
    machine = Machine()
    machine.revision = 126  # the next ones need a second byte
    machine.leases[lease] = LeaseRecord(10)
    for value in values:
        machine.revision += 1
        machine.put(key or b"other", value, lease, machine.revision)
    host, replies = leader_with(machine), []
    host.state = machine
    host.read_with_revision = lambda key, **_: (machine.find(key), machine.revision) if has_lease else None
    kv = KV(Proposer(host, link=None, timeout=10.0), Sorter(machine, None), None, max_operations=128)
    for method in (kv.range, kv.encoded_range):
        serve(method, rpc.RangeRequest(key=key, **options), UNCHECKED, replies.append)
    usual, encoded = (each.SerializeToString() if isinstance(each, rpc.RangeResponse) else each for each in replies)
    assert getattr(encoded, "kind", encoded) == getattr(usual, "kind", usual)
    assert len(set(map(type, host.reads))) <= 1, "both are linearizable, or both serializable"
    if 0 < len(key) < 128 and set(options) <= {"serializable"}:
        assert isinstance(replies[1], bytes)


@pytest.mark.parametrize("revision", [0, 126, 127, 1 << 40])
@pytest.mark.parametrize("term", [0, 1, 300])
def test_encoded_header_equals_the_message(revision, term):
    host = SimpleNamespace(cluster_id=1, member_id=(1 << 64) - 1, term=term, etcd_api_enabled=False)
    proposer = Proposer(host, link=None, timeout=10.0)
    for host.cluster_id in (1, 2):  # it gets its id when it begins to serve
        assert rpc.ResponseHeader.FromString(proposer.encoded_header(revision)) == proposer.header(revision)
        host.etcd_api_enabled = True
    host.term += 1
    assert rpc.ResponseHeader.FromString(proposer.encoded_header(revision)) == proposer.header(revision)


def test_header_is_not_kept_if_the_cluster_gets_its_id_meanwhile():
    class Host:
        member_id = term = 1
        etcd_api_enabled = False

        @property
        def cluster_id(self):
            before, self.etcd_api_enabled = self.etcd_api_enabled, True
            return 2 if before else 1

    proposer = Proposer(Host(), link=None, timeout=10.0)
    clusters = [rpc.ResponseHeader.FromString(proposer.encoded_header(1)).cluster_id for _ in range(2)]
    assert clusters == [1, 2]


def test_entry_with_a_password_fits_into_the_space_for_its_encoding():
    user = request_operation(RequestKind.USER_ADD, rpc.AuthUserAddRequest(name="ann"), hashpw(b"secret", gensalt(4)))
    entry = proposal_of(encode_operations([user], 0, 0), 1)
    assert len(entry.payload) - len(user.key) - len(user.value) <= ENCODING_BYTES
