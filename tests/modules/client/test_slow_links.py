"""A client, and a node that joins, far from the cluster or behind a thin link."""

import os
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from raftkv import Client
from raftkv.common.rpc import stream
from raftkv.common.rpc.sockets.connecting import connect
from raftkv.common.rpc.tls.client import ClientTls
from raftkv.server.peers.bootstrap.drivers import joining
from raftkv.server.peers.bootstrap.start import decide_repair
from raftkv.server.peers.bootstrap.types import CannotJoin, CommandLine
from raftkv.tools.doctor.diagnosis import diagnose
from raftkv.tools.local.certificates import make_certificate, tls_settings
from tests.support.long_tests import long_test
from tests.support.processes import Cluster
from tests.support.slow_link import slow_link

pytestmark = pytest.mark.builtin_transport
LONG = 120.0
"""No test relies on the machine's speed. Before, the timeouts within a call failed at each attempt."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    directory = tmp_path_factory.mktemp("cluster")
    certificate = make_certificate(directory)
    with Cluster(directory, size=1, settings=tls_settings(certificate) | {"BCRYPT_COST": 4}) as cluster:
        cluster.ca = certificate
        cluster.start()
        yield cluster


@pytest.fixture
def link(cluster: Cluster, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """All connections of this process have these properties."""
    with slow_link(cluster.addresses[0], **request.param) as address:
        place = "127.0.0.1", int(address.rpartition(":")[2])
        monkeypatch.setattr(stream, "connect", lambda _, seconds: connect(place, seconds))
        yield


@long_test
@pytest.mark.parametrize("link", [{"round_trip": 0.6}], indirect=True)
def test_a_distant_client_writes_and_administers(cluster: Cluster, link: None) -> None:
    with cluster.client(LONG) as client:
        assert [row.role for row in client.status()] == ["leader"]
        client.set("far", "away")
        assert client.get("far") == b"away"
        assert [member.is_leader for member in client.members()] == [True]
        assert [finding.name for finding in diagnose(client).findings if finding.level == "critical"] == []


@long_test
@pytest.mark.parametrize("link", [{"round_trip": 1.0}], indirect=True)
def test_a_distant_client_watches_and_locks(cluster: Cluster, link: None) -> None:
    with cluster.client(LONG) as client, client.watch("watched") as watch, client.lock("lock"):
        client.set("watched", "from afar")
        assert next(iter(watch)).value == b"from afar"


@long_test
def test_a_distant_client_opens_its_stream_while_it_confirms_the_leader(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It knows only a follower. If the handshakes of the two came in turn, they would use up the default timeout."""
    with Cluster(tmp_path, size=2) as cluster, ExitStack() as links:
        cluster.start()
        leader = cluster.leader()
        [follower] = [node for node in cluster.nodes if node is not leader]
        ports = {
            int(address.rpartition(":")[2]): int(links.enter_context(slow_link(address, 0.4)).rpartition(":")[2])
            for address in cluster.addresses
        }
        monkeypatch.setattr(stream, "connect", lambda place, seconds: connect((place[0], ports[place[1]]), seconds))
        with Client(follower.address, LONG) as client:
            access, leaders = client._cluster.access, []
            open_stream = access.open
            access.open = lambda *arguments: leaders.append(client._cluster.search.leader) or open_stream(*arguments)
            client.set("far", "away")
        assert leaders[0] is None


@long_test
@pytest.mark.parametrize("link", [{"round_trip": 0.6}], indirect=True)
def test_a_distant_node_learns_that_its_cluster_runs_already(cluster: Cluster, link: None) -> None:
    peers = joining.RemotePeers(ClientTls(cluster.ca, cluster.ca, cluster.ca.with_suffix(".key")))
    with pytest.raises(CannotJoin, match="the cluster has no node 2"):
        decide_repair(None, (), "127.0.0.1:1", CommandLine(2, None, cluster.addresses), peers)


@long_test
@pytest.mark.parametrize("link", [{"rate": 50_000}], indirect=True)
def test_a_backup_over_a_slow_link_may_take_longer_than_the_timeout(
    cluster: Cluster, link: None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as near:
        near.setattr(stream, "connect", connect)
        with cluster.client(LONG) as client:
            client.set("large", os.urandom(550_000))
    with Client(cluster.addresses, timeout=4.0, ca=cluster.ca) as client:
        assert client.backup(tmp_path / "backup").size > 550_000
