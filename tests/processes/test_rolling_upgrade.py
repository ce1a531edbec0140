"""Clusters of earlier releases are upgraded, with the released programs themselves."""

import sys
import threading
from pathlib import Path

import pytest

from raftkv import NotApplied, __version__
from raftkv.common.protocol.versions import OLDEST_PEER_VERSION, STATE_VERSION, TOO_OLD, WAY_FORWARD
from raftkv.tools.shell.main import main
from tests.support.certificates import LOCAL, Authority
from tests.support.etcd_calls import Calls
from tests.support.long_tests import merge_test, slow_test
from tests.support.processes import Cluster, Node, free_addresses, run, unexpected_in, wait_until
from tests.support.programs import run_main
from tests.support.releases import FIRST_RELEASES, LAST_RELEASE, RELEASES, program_of
from tests.support.rolling import has_caught_up, takes_over
from tests.support.settings import STEADY

pytestmark = [slow_test, pytest.mark.builtin_transport]  # the releases have no other


OLDER = {commit: commit for commit in FIRST_RELEASES} | {
    name: RELEASES[name] for name in ("0.1.0", "1.0.0", "1.1.0", "1.2.0", "1.10.0")
}


@pytest.fixture(scope="module", params=OLDER)
def older_release(request):
    return request.param


@pytest.fixture(scope="module")
def older(older_release, tmp_path_factory):
    """The command of a release whose nodes are too old to be peers."""
    return [str(program_of(OLDER[older_release], tmp_path_factory.mktemp("released")))]


def say(node_program, cluster, *commands):
    """Run commands with the client of that node's release, since ours refuses it. Returns the replies."""
    words = [*cluster.addresses, "--timeout=60", *([f"--cacert={cluster.ca}"] if cluster.ca else [])]
    words += [word for command in commands for word in ("-c", command)]
    done = run([sys.executable, str(Path(*node_program).with_name("client.py")), *words], cluster.directory, 120)
    assert done.status == 0, done
    return done.stdout.split()


class Load:
    """A client that writes numbers, one after the other, until it is told to stop."""

    def __init__(self, client):
        self._client = client
        self._stopping = threading.Event()
        self.acknowledged = 0
        self.error = None
        self._thread = threading.Thread(target=self._run)

    def _run(self):
        try:
            while not self._stopping.is_set():
                self._client.set("count", str(self.acknowledged + 1), ttl=3600)
                assert self._client.incr("calls", ttl=3600) == self.acknowledged + 1
                self._client.set(f"short/{self.acknowledged}", "", ttl=1)
                self.acknowledged += 1
        except Exception as error:
            self.error = error

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *_):
        self._stopping.set()
        self._thread.join()


@merge_test
def test_released_cluster_is_upgraded_node_by_node_under_load(tmp_path):
    with Cluster(tmp_path / "cluster", 3, is_forked=True) as cluster:
        now, cluster.program = cluster.program, [str(program_of(LAST_RELEASE, tmp_path / "released"))]
        cluster.start()
        with cluster.client(timeout=30.0) as client:
            client.set("before", "kept", ttl=3600)
            client.queue("mails").put("later", delay=3600)
            lease = client.entry("before").lease
            with Load(client) as load:
                cluster.program = now
                for node in cluster.nodes:
                    count = load.acknowledged
                    assert client.incr("upgraded") == node.id
                    assert not any(each.state_version == STATE_VERSION for each in client.status())
                    assert node.stop().status == 0
                    node.start()
                    wait_until(lambda node=node: has_caught_up(cluster, node), f"{node} has caught up", 30.0)
                    wait_until(lambda count=count: load.acknowledged > count + 10 or load.error, "writes go on")
                wait_until(lambda: cluster.leader().status(60).state_version == STATE_VERSION, "the version is known")
                count = load.acknowledged
                wait_until(lambda: load.acknowledged > count + 10 or load.error, "writes go on")
            assert load.error is None
            tenant = client.queue("hooks/anna")
            tenant.set_limits(running=1)
            id = tenant.put("needs the new version")
            client.queue_group(prefix="hooks/", keep=60).take(30).ack()
            assert tenant.wait(id, timeout=30).state == "done"
            wait_until(lambda: not client.keys("short/"), "the keys of both versions have ended")
            assert (client.entry("before").lease, client.queue("mails").stats().delayed) == (lease, 1)
            assert all(3000 < client.ttl(key) < 3600 for key in ("before", "count", "calls"))
            revision, hashes = client.put("last", ""), set()
            assert (client.get("before"), client.get("count")) == (b"kept", str(load.acknowledged).encode())
        for address in cluster.addresses:
            with Calls(address) as calls:
                calls.KV.Put(key=b"after", value=address.encode())
                assert calls.KV.Range(key=b"before").kvs[0].value == b"kept"
                hashes.add(calls.Maintenance.HashKV(revision=revision).hash)
        assert len(hashes) == 1


def test_older_cluster_is_upgraded_with_all_members_stopped_and_serves_with_a_majority(older, older_release, tmp_path):
    with Cluster(tmp_path, 3, is_forked=True) as cluster, cluster.client(timeout=30) as client:
        now, cluster.program, cluster.has_settings = cluster.program, older, False
        cluster.start()
        say(older, cluster, "SET before kept")
        with pytest.raises(NotApplied, match=f"too old for {__version__}; {WAY_FORWARD}") as refused:
            client.set("before", "overwritten")
        assert refused.value.code == "FAILED_PRECONDITION"
        cluster.wait_caught_up()
        cluster.stop()
        cluster.program = now
        for node in cluster.nodes[:2]:
            node.start()
        assert (client.get("before"), client.incr("n")) == (b"kept", 1)
        client.put("k", "v", ttl=600)
        client.users.add_role("reader")
        with client.lock("lock"):
            leader = cluster.leader()
            wait_until(lambda: leader.status(60).state_version >= OLDEST_PEER_VERSION, "a majority has raised it", 60)
        with Calls(cluster[2].address) as calls:
            assert calls.KV.Range(key=b"k").kvs[0].value == b"v"

        cluster[3].start()
        wait_until(lambda: cluster[1].status(60).state_version == STATE_VERSION, "the version has risen", 60)
        cluster[1].stop()
        cluster.program = older
        cluster[1].start(wait=False)
        if older_release in FIRST_RELEASES:
            finished = cluster[1].wait()
            [line] = finished.stderr.strip().splitlines()
            assert (finished.status, "written by another version" in line) == (1, True)
        else:  # these can read the log's format, and stop at most when they apply the entry that raised the version
            wait_until(
                lambda: "written by another version" in cluster[1].log or TOO_OLD in cluster[2].log + cluster[3].log,
                "the old program stops or is refused",
                60,
            )


def test_upgraded_node_refuses_an_older_leader_and_says_how_to_upgrade(older, tmp_path):
    with Cluster(tmp_path, 3, is_forked=True) as cluster:
        now, cluster.program, cluster.has_settings = cluster.program, older, False
        cluster.start()
        say(older, cluster, "SET before kept")
        node = cluster.followers()[0]
        node.stop()
        cluster.program = now
        node.start()
        wait_until(lambda: "refuses node" in node.log and TOO_OLD in node.log, "it refuses the leader", 30.0)
        say(older, cluster, "SET after kept")
        assert not unexpected_in(node.log)

        node.stop()
        cluster.program = older
        node.start()
        cluster.wait_caught_up()


def test_cluster_that_has_left_a_member_on_1_10_0_raises_its_version_and_takes_that_member_back(tmp_path):
    """A leader of 2.0.0 keeps version 10 for such a member, and this version's leader does not."""
    oldest, last = ([str(program_of(RELEASES[each], tmp_path / each))] for each in ("1.10.0", "2.0.0"))
    with Cluster(tmp_path / "cluster", 3, STEADY, is_forked=True) as cluster, cluster.client(timeout=60) as client:

        def restart(node, program):
            node.stop()
            cluster.program = program
            node.start()

        now, cluster.program = cluster.program, oldest
        cluster.start()
        say(oldest, cluster, "INCR n")
        cluster.wait_caught_up(60)
        cluster[3].stop()
        restart(cluster[1], last)
        restart(cluster[2], last)
        assert client.incr("n") == 2
        assert cluster.leader(60).status(60).state_version == 10
        with pytest.raises(NotApplied, match="earlier release"):
            client.queue("jobs").pause()

        restart(cluster[1], now)
        wait_until(lambda: takes_over(cluster[1], client), "the upgraded member leads", 60)
        wait_until(lambda: cluster[1].status(60).state_version == 11, "the version has risen", 60)
        client.queue("jobs").pause()
        cluster.program = oldest
        cluster[3].start()
        wait_until(lambda: f"node 3 at {cluster[3].address} {TOO_OLD}" in cluster[1].log, "the leader says so", 60)
        assert client.incr("n") == 3

        restart(cluster[3], now)
        cluster.wait_caught_up(60)
        restart(cluster[1], last)
        assert client.incr("n") == 4
        cluster.wait_caught_up(60)


@pytest.fixture(params=["plain", "TLS"])
def unstarted_cluster(request, tmp_path):
    with Cluster(tmp_path / "cluster", 3, is_forked=True) as cluster:
        if request.param == "TLS":
            authority, name = Authority(tmp_path, "members"), "member.raftkv"
            member, cluster.ca = authority.issue("member", names=(*LOCAL, name)), authority.ca
            files = {"TLS_CERT": member.cert, "TLS_KEY": member.key, "TLS_CA": authority.ca}
            cluster.configure(files | {"PEER_TLS_NAME": name, "CLIENT_CERTS": "optional"})
        yield cluster


@pytest.mark.parametrize("release", ["1.2.0", "1.10.0"])
def test_rolling_upgrade_from_a_refused_release_keeps_all_writes_and_can_be_finished(
    unstarted_cluster, release, tmp_path
):
    cluster = unstarted_cluster
    doctor = [*cluster.addresses, *([f"--cacert={cluster.ca}"] if cluster.ca else []), "-c", "DOCTOR"]
    with cluster.client(timeout=60) as client:
        now, older = cluster.program, [str(program_of(RELEASES[release], tmp_path / "released"))]
        cluster.program = older
        cluster.start()
        assert say(older, cluster, "INCR n") == ["1"]
        cluster.wait_caught_up(60)
        (first, last), second, cluster.program = cluster.followers(), cluster.leader(), now
        first.stop()
        first.start()
        wait_until(lambda: TOO_OLD in first.log and TOO_OLD in second.log, "both sides log the refusal", 60)
        assert say(older, cluster, "INCR n") == ["2"]
        report = " ".join(run_main(main, *doctor).out.decode().lower().split())
        assert f"runs raftkv {release}" in report
        assert WAY_FORWARD in report
        with pytest.raises(NotApplied, match=f"runs raftkv {release}"), cluster.client(timeout=2) as hasty:
            hasty.incr("n")

        second.kill()
        second.start()
        wait_until(lambda: first.status(60).serving or second.status(60).serving, "the new majority serves", 60)
        assert client.incr("n") == 3

        last.stop()
        last.start()
        cluster.wait_caught_up(60)
        wait_until(lambda: last.status(60).state_version == STATE_VERSION, "the version has risen", 60)
        assert client.incr("n") == 4
        assert not any(unexpected_in(node.whole_log) for node in cluster.nodes)


@pytest.mark.parametrize("older_release", ["0.1.0", "1.0.0", "1.1.0", "1.2.0", "1.10.0"], indirect=True)
def test_older_node_cannot_join_and_the_leader_says_how_to_upgrade(older, tmp_path):
    with Cluster(tmp_path, 1, is_forked=True) as cluster, cluster.client() as client:
        cluster.start()
        node = Node(cluster, 2, *free_addresses(1))
        node.joins, cluster.program = True, older
        client.add_member(node.id, node.address)
        node.start()
        try:
            wait_until(lambda: f"node 2 at {node.address} {TOO_OLD}" in cluster[1].log, "the leader says so", 30.0)
            assert node.status(60).last_log_index == 0
        finally:
            node.kill()


def test_new_cluster_serves_everything_while_a_founder_has_never_run(tmp_path):
    with Cluster(tmp_path, 3, is_forked=True) as cluster, cluster.client(timeout=30) as client:
        for node in cluster.nodes[:2]:
            node.start()
        assert client.incr("n") == 1
        client.put("k", "v", ttl=600)
        client.users.add_role("reader")
        for node in cluster.nodes[:2]:
            with Calls(node.address) as calls:
                calls.KV.Put(key=b"k", value=b"w")
