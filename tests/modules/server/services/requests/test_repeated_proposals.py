"""What a leader proposes at intervals enters the log once, however long its commit takes."""

import pytest

from raftkv.core.replica.inputs import LocalQuery, Served, Unknown, Write
from raftkv.server.services.server import Server
from tests.support.fake_host import LIMITS, FakeHost

PROPOSERS = {
    "alarm": lambda server: server.raise_corrupt_alarm(),
    "compaction": lambda server: server._compact(1),
    "revocation": lambda server: server.leases.end_expired(server.host.state.leases, 1),
}


@pytest.mark.parametrize("propose", PROPOSERS.values(), ids=PROPOSERS)
def test_pending_write_is_proposed_again_only_after_it_has_failed(propose, request):
    host, writes = FakeHost(), []

    def hold_writes(item):
        if isinstance(item, Write):
            writes.append(item)
        elif isinstance(item, LocalQuery):
            item.caller.respond(Served(item.read(host.state)))

    host.etcd_api_enabled, host.submit_instead = True, hold_writes
    host.state.leases.grant(7, 1, 0, b"")
    server = Server(host, LIMITS, 1.0, print)
    request.addfinalizer(server.stop)
    propose(server)
    propose(server)
    assert len(writes) == 1
    writes[0].caller.respond(Unknown("leadership was lost"))
    propose(server)
    assert len(writes) == 2
