"""One bad disk costs no write, and its member is repaired when it is started with its usual command."""

import shutil

import pytest

from raftkv import Error
from raftkv.core.storage.data_directory import read_identity
from raftkv.core.storage.quarantine import MAX_FOLDERS
from raftkv.tools.doctor.diagnosis import report_on
from raftkv.tools.doctor.view import examine_cluster
from tests.support.long_tests import slow_test, slow_variants
from tests.support.processes import Cluster, Node, free_addresses, run, wait_until
from tests.support.rolling import takes_over

SETTINGS = {"ELECTION_TIMEOUT": 0.5, "PEER_BACKOFF": 0.1}


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path, 3, SETTINGS, is_forked=True) as cluster:
        cluster.start()
        yield cluster


def write(cluster, value):
    with cluster.client() as client:
        client.set("k", value)


def read(cluster, timeout=20.0):
    with cluster.client(timeout) as client:
        return client.get("k")


def has_vote(cluster, node):
    """Whether the leader has committed that the node votes with its present directory."""
    leader, identity = cluster.find_leader(), read_identity(node.data_dir)
    reply = leader and leader.status()
    is_named = reply and identity and any(m.disk == identity.incarnation and not m.is_wiped for m in reply.members)
    return is_named and reply.commit_index == reply.last_log_index


def assert_repaired(cluster, node, value):
    """The node gets its vote, and the cluster serves with it in place of another member."""
    wait_until(lambda: has_vote(cluster, node), f"{node} has its vote", 30)
    cluster.wait_caught_up()
    next(other for other in cluster.leader_first() if other is not node).kill()
    assert read(cluster) == value


def files_of(directory):
    return {path.name: path.read_bytes() for path in directory.iterdir() if path.is_file() and path.name != "lock"}


def last_segment(node):
    return max(node.data_dir.glob("log-*"), key=lambda path: int(path.name[4:]))


def flip(path, offset):
    data = bytearray(path.read_bytes())
    data[offset] ^= 1
    path.write_bytes(data)


def flip_in_last_write(node):
    flip(last_segment(node), last_segment(node).read_bytes().rindex(b"acknowledged"))


def halve_log(node):
    data = last_segment(node).read_bytes()
    last_segment(node).write_bytes(data[: len(data.rstrip(b"\0")) // 2])


DAMAGE = {
    "last write": flip_in_last_write,
    "half a segment": halve_log,
    "no metadata": lambda node: (node.data_dir / "metadata").unlink(),
    "no identity": lambda node: (node.data_dir / "identity").unlink(),
    "bad identity": lambda node: flip(node.data_dir / "identity", 30),
}


def stopped_follower(cluster):
    write(cluster, "acknowledged")
    cluster.wait_caught_up()
    node = cluster.followers()[0]
    node.kill()
    return node


@pytest.mark.parametrize("damage", DAMAGE)
@slow_variants
def test_damaged_member_is_repaired_and_its_files_are_kept(cluster, damage):
    node = stopped_follower(cluster)
    DAMAGE[damage](node)
    before = files_of(node.data_dir)
    node.start()
    assert files_of(node.data_dir / "damaged-1") == before
    assert "damaged-1" in node.log
    assert_repaired(cluster, node, b"acknowledged")


@slow_test
@pytest.mark.parametrize("joins", [False, True])
def test_wiped_founder_is_repaired_with_either_command_line(cluster, joins):
    node = stopped_follower(cluster)
    shutil.rmtree(node.data_dir)
    node.joins = joins
    node.start()
    wait_until(lambda: has_vote(cluster, node), f"{node} has its vote", 30)
    node.stop()
    node.joins = not joins
    node.start()
    assert_repaired(cluster, node, b"acknowledged")


@slow_test
def test_member_that_joined_repairs_a_founder_and_is_repaired(cluster):
    write(cluster, "acknowledged")
    with cluster.client() as client:
        added = cluster.join(client)
        wait_until(lambda: has_vote(cluster, added), f"{added} has its vote", 30)
        wait_until(lambda: takes_over(added, client), f"{added} leads")
    for node in cluster[1], added:
        node.kill()
        shutil.rmtree(node.data_dir)
        node.start()
        wait_until(lambda node=node: has_vote(cluster, node), f"{node} has its vote", 30)
    added.stop()
    added.joins = False
    added.start()
    assert_repaired(cluster, added, b"acknowledged")


@slow_test
def test_cluster_waits_for_the_only_copy_and_says_so(cluster):
    intact, wiped, behind = cluster.leader_first()
    behind.kill()
    write(cluster, "acknowledged")
    cluster.kill()
    shutil.rmtree(wiped.data_dir)
    cluster.start([wiped, behind])

    wait_until(lambda: f"waits for node {intact.id}" in behind.log, "the log names the member", 30)
    with pytest.raises(Error):
        read(cluster, timeout=2)
    with cluster.client() as client:
        assert [row.id for row in client.status() if row.lacks_vote] == [wiped.id]
        advice = {finding.name: finding.mend for finding in report_on(examine_cluster(client)).findings}
    assert f"waits for member {intact.id}" in advice["no_majority"]
    status = run([*wiped.command()[:1], "-m", "raftkv", behind.address, "-c", "STATUS"], cluster.directory)
    assert f"waits for member {intact.id} ({intact.address})" in status.stdout

    intact.start()
    assert_repaired(cluster, wiped, b"acknowledged")


def refusal(node, *options):
    """The one line with which the node refuses to start. Its directory stays as it is."""
    before = files_of(node.data_dir)
    node.start(*options, wait=False)
    finished = node.wait(40)
    assert (finished.status, finished.stderr.count("\n")) == (1, 1), finished.stderr
    assert files_of(node.data_dir) == before
    return finished.stderr


@slow_test
def test_damaged_member_without_a_leader_stays_as_it_is(cluster):
    node = stopped_follower(cluster)
    flip_in_last_write(node)
    down = cluster.leader()
    down.kill()
    assert f"start the members at {down.address}" in refusal(node)


@slow_test
def test_without_repair_a_damaged_member_stays_as_it_is(cluster):
    node = stopped_follower(cluster)
    flip_in_last_write(node)
    cluster.configure({**SETTINGS, "REPAIR": "off"})
    assert "REPAIR is off" in refusal(node)


@slow_test
def test_disk_that_is_damaged_again_and_again_is_not_repaired_for_ever(cluster):
    node = stopped_follower(cluster)
    flip_in_last_write(node)
    for number in range(MAX_FOLDERS):
        shutil.copytree(node.data_dir, node.data_dir / f"damaged-{number + 1}", ignore=shutil.ignore_patterns("dam*"))
    assert "replace the disk" in refusal(node)


@slow_test
@pytest.mark.parametrize("damage", ["last write", "bad identity"])
def test_damaged_directory_of_another_cluster_stays_as_it_is(cluster, tmp_path, damage):
    with Cluster(tmp_path / "other", 1, SETTINGS, is_forked=True) as other:
        other.start()
        write(other, "acknowledged")
    node = cluster[1]
    node.kill()
    shutil.rmtree(node.data_dir)
    shutil.copytree(other[1].data_dir, node.data_dir)
    DAMAGE[damage](node)
    node.joins = True
    assert "another cluster" in refusal(node)


@slow_test
def test_copy_beside_its_original_is_not_elected(cluster):
    intact, original, behind = cluster.leader_first()
    cluster.kill([original, behind])
    copy = Node(cluster, original.id, original.address)
    copy.data_dir = cluster.directory / "copy"
    shutil.copytree(original.data_dir, copy.data_dir)
    original.start()
    write(cluster, "acknowledged")
    cluster.kill([intact, original])
    try:
        cluster.start([behind])
        copy.start("--listen", *free_addresses(1))
        wait_until(lambda: "only the process there gets a vote" in behind.log, "the voter refuses the copy", 30)
        original.start()
        assert read(cluster) == b"acknowledged"
    finally:
        copy.kill()


@slow_test
def test_member_with_the_only_copy_of_a_lost_write_stops_and_names_the_command_that_shows_it(cluster):
    intact, rolled_back, behind = cluster.leader_first()
    cluster.wait_caught_up()
    behind.kill()
    older = cluster.directory / "older"
    rolled_back.pause()  # or it may rename a file during the copy
    shutil.copytree(rolled_back.data_dir, older)
    rolled_back.resume()
    with cluster.client() as client:
        client.set("k", "acknowledged")
        wait_until(lambda: intact.status(60).applied_index == intact.status(60).last_log_index, "it has applied it")
        cluster.kill()
    shutil.rmtree(rolled_back.data_dir)
    older.rename(rolled_back.data_dir)
    cluster.start([rolled_back, behind])
    write(cluster, "other")

    intact.start(wait=False)
    finished = intact.wait(30)
    assert finished.status == 1
    assert "Traceback" not in finished.stderr
    command = finished.stderr.splitlines()[-1].split("`")[1]
    shown = run([intact.command()[0], "-m", *command.split()], cluster.directory)
    assert "SET k acknowledged" in shown.stdout
