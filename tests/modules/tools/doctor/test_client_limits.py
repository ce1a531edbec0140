"""DOCTOR names the limit at which a member refuses clients."""

import pytest

from raftkv.common.protocol.client_limits import CLIENT_LIMITS
from raftkv.common.rpc.server import TOO_MANY_CLIENTS
from tests.modules.tools.doctor.test_findings import cluster, findings, silent
from tests.support.long_tests import quick_test

pytestmark = quick_test


@pytest.mark.parametrize(
    "error", [TOO_MANY_CLIENTS, "the node is out of open files", "see MAX_CONNECTIONS_PER_ADDRESS"]
)
@pytest.mark.parametrize("full", [[1], [2], [2, 3], [1, 2], [1, 2, 3]])
def test_member_without_connections_is_not_taken_for_a_failed_one(error, full):
    seen = [silent(member, error) if member.id in full else member for member in cluster()]
    assert findings(seen) == [("critical", "limit_reached", [id]) for id in full]


@pytest.mark.parametrize("name", CLIENT_LIMITS)
def test_limit_is_reported_when_it_is_near_and_when_it_refuses(name):
    seen = cluster()
    metrics = seen[0].reply.examination.metrics
    used, limit, reached = (f'raftkv_limit_{each}{{limit="{name}"}}' for each in ("used", "max", "reached"))
    if name == "open_files":
        used, limit = "process_open_fds", "process_max_fds"
    metrics.update({used: 80, limit: 100})
    assert findings(seen) == []
    metrics[used] = 81
    assert findings(seen) == [("warning", "limit_near", [1])]
    metrics[reached] = 1
    assert findings(seen) == [("critical", "limit_reached", [1])]
