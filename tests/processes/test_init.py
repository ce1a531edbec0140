"""`raftkv init` and `raftkv recover` on what `raftkv setup` writes. Each machine has a host of its own."""

import http.client
import json
import os
import re
import socket
import ssl
from contextlib import closing, contextmanager
from dataclasses import replace

import grpc
import pytest

from raftkv import Client, Error, NotApplied
from raftkv.common.protocol import relay
from raftkv.common.protocol.founding import AWAITS_INIT, AWAITS_USERS
from raftkv.server.api.http.gateway import PATHS
from raftkv.server.api.state_gate import KINDS
from raftkv.server.config import load_config
from raftkv.server.node.tls import server_tls
from raftkv.server.peers.bootstrap.drivers.joining import RemotePeers
from raftkv.server.services.admission.states import Kind
from raftkv.testing import RaftCluster
from raftkv.tools.deploy import init as command
from raftkv.tools.deploy.folder import read_ca, read_description, write_certificate, write_description
from raftkv.tools.deploy.members import record
from raftkv.tools.deploy.members.survey import Surveyor
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.modules.server.api.auth.members import outcome_of
from tests.modules.server.api.auth.test_every_call import ALLOWED, USER_PAGES
from tests.support.long_tests import long_test, slow_test
from tests.support.ports import free_ports_in_a_row
from tests.support.processes import wait_until
from tests.support.programs import run_main
from tests.support.secured_cluster import SecuredCluster, SecuredNode
from tests.support.settings import FAIRLY_STEADY
from tests.support.setup_folders import set_up, write_profile


def host(number):
    return f"127.0.0.{10 + number}:{free_ports_in_a_row(3)}"


@pytest.fixture
def cluster(tmp_path):
    with SecuredCluster(tmp_path, settings=FAIRLY_STEADY, hosts=[*map(host, (1, 2, 3))]) as cluster:
        yield cluster
        assert not [node for node in cluster.nodes if "Traceback" in node.log]


@pytest.fixture
def init(cluster, capfd):
    def init(*options, status=0):
        found = command.main(["--profile", str(cluster.admin), "--timeout", "10ms" if status else "90", *options])
        out, err = capfd.readouterr()
        assert (found, len(err.splitlines())) == (status, status == 1), out + err
        return out + err

    return init


def recorded(cluster):
    return read_description(cluster.admin).cluster_id


def with_shop(cluster, init):
    cluster.start()
    init()
    cluster.wait_settled()
    with Client(profile=cluster.add_app("shop"), timeout=60) as shop:
        shop.set("shop/order", "1")
    cluster.wait_caught_up(60)


def check_shop(cluster, order=b"1"):
    with cluster.client(60, "shop") as shop:
        assert shop.get("shop/order") == order
        shop.set("shop/probe", "x")
        with pytest.raises(NotApplied, match="permission denied"):
            shop.get("other/key")


def wait_for_votes(cluster):
    def all_vote():
        return all(page(node.machine.monitoring_address, "/readyz")[0] == 200 for node in cluster.nodes)

    wait_until(all_vote, "all members are ready")


def page(address, path, profile=None, body=None):
    if profile:
        context = ssl.create_default_context(cafile=profile / "ca.pem")
        context.load_cert_chain(profile / "client.pem", profile / "client.key")
        connection = http.client.HTTPSConnection(address, timeout=30, context=context)
    else:
        connection = http.client.HTTPConnection(address, timeout=30)
    with closing(connection):
        try:
            connection.request("POST" if body else "GET", path, body)
            response = connection.getresponse()
            return response.status, response.read().decode()
        except ConnectionError as error:  # an added founder starts itself again
            return 0, str(error)


def channel_to(node, profile):
    files = [(profile / name).read_bytes() for name in ("ca.pem", "client.key", "client.pem")]
    return grpc.secure_channel(node.address, grpc.ssl_channel_credentials(*files), [("grpc.enable_http_proxy", 0)])


def failure_of_write(profile):
    with Client(profile=profile, timeout=0.5) as client, pytest.raises(NotApplied) as caught:
        client.set("key", "value")
    return str(caught.value)


def findings(cluster, profile):
    return cluster.raftkv("doctor", "--json", "--profile", profile, check=False).stdout


@contextmanager
def interrupted_after(owner, name, applies=lambda *_: True):
    original = getattr(owner, name)

    def interrupt(*arguments):
        result = original(*arguments)
        if applies(*arguments):
            raise KeyboardInterrupt
        return result

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner, name, interrupt)
        yield


def check_nothing_is_served(node, profile):
    methods = [path for path, kind in KINDS.items() if kind not in (Kind.PEER, Kind.PROBE) and path not in USER_PAGES]
    with channel_to(node, profile) as channel:
        for path in (*methods, "/RaftNode/Status", "/RaftNode/Found"):
            request = ALLOWED.get(path, rpc.StatusRequest()).SerializeToString()
            assert outcome_of(channel, path, request)[:2] == ("UNAVAILABLE", f"this member {AWAITS_USERS}"), path
        for path in relay.PATHS:
            with pytest.raises(grpc.RpcError, match=AWAITS_USERS):
                next(channel.stream_stream(path)(iter([b""]), timeout=30, metadata=[(relay.HEADER, "1")]))
    for route in PATHS:
        assert AWAITS_USERS in page(node.address, f"/v3/{route}", profile, "{}")[1], route
    for path in USER_PAGES:
        assert AWAITS_USERS in json.loads(page(node.address, path, profile)[1])["error"], path


@slow_test
def test_nodes_wait_and_serve_only_the_administrator_until_an_interrupted_init_is_completed(cluster, init, monkeypatch):
    early = cluster.directory / "early"
    write_profile(early, "early", cluster.addresses, read_ca(cluster.admin))
    assert "no member responds" in init(status=1)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager, monkeypatch.context() as patch:
        manager.bind(f"\0raftkv-init-{os.getpid()}")
        manager.settimeout(60)
        patch.setenv("NOTIFY_SOCKET", f"@raftkv-init-{os.getpid()}")
        patch.setenv("WATCHDOG_USEC", "90000000")
        cluster[1].start()
        assert [manager.recv(100), manager.recv(100)] == [b"READY=1", b"WATCHDOG=1"]
    cluster[2].start()
    assert re.search(r"member 3 \(.*\) does not respond", init(status=1))
    cluster[3].start()
    wait_until(lambda: all(node.status(30).awaits_init for node in cluster.nodes), "all members wait")
    monitoring = cluster[1].machine.monitoring_address
    assert page(monitoring, "/livez")[0] == 200
    assert AWAITS_INIT in page(monitoring, "/readyz")[1]
    assert "raftkv init" in cluster[1].log
    assert f"member 3 {AWAITS_INIT}" in cluster.raftkv("status", "--profile", cluster.admin).stdout
    for profile in (cluster.admin, early):
        assert re.findall("not_founded|no_leader|no_majority", findings(cluster, profile)) == ["not_founded"]
        wait_until(lambda profile=profile: "raftkv init" in failure_of_write(profile), "a member responds in time")
    assert not any(node.status(30).term for node in cluster.nodes)

    through_one = cluster[2].address, "--timeout", "90"
    with interrupted_after(Surveyor, "permit"):
        init(*through_one, status=130)
    cluster.kill()
    cluster.start()
    assert recorded(cluster) is None
    with interrupted_after(record, "write_description"):
        init(*through_one, status=130)
    founded = recorded(cluster)
    for step in ("UserAdd", "UserGrantRole"):
        with interrupted_after(Surveyor, "call", lambda _, __, method, ___, step=step: method.endswith(step)):
            init(*through_one, status=130)
    wait_for_votes(cluster)
    for node in cluster.leader_first()[:2]:
        check_nothing_is_served(node, early)
    assert "not_founded" in findings(cluster, cluster.admin)

    assert "switched users on" in init(*through_one)
    assert "nothing to do" in init()
    assert recorded(cluster) == founded == cluster[1].status(30).cluster_id.hex()
    assert "still serves" in init("--abandon", founded, "--timeout", "90", status=1)
    root = cluster.client()
    assert root.users.all() == {"root": ["root"], "raftkv.backup": ["root"]}
    assert "not_founded" not in findings(cluster, cluster.admin)

    with Client(profile=cluster.add_app("a"), timeout=30) as app, channel_to(cluster[1], cluster.profile("a")) as etcd:
        app.set("a/key", "v")
        cluster.wait_caught_up(60)
        path = "/etcdserverpb.Watch/Watch"
        watch = etcd.stream_stream(path)(iter([ALLOWED[path].SerializeToString()]), timeout=60)
        assert not rpc.WatchResponse.FromString(next(watch)).canceled
        root.users.disable()
        assert "permission denied" in rpc.WatchResponse.FromString(next(watch)).cancel_reason
        with pytest.raises(Error, match=AWAITS_USERS):
            app.get("other/key")
        init()
        assert app.get("a/key") == b"v"


def recover(node, *options):
    report = node.recover(*options).stdout
    assert "warning" not in report
    return node.recover(*options, "--confirm", report.split()[-1]).stdout


def add_others(cluster, recovered):
    with cluster.client(60) as root:
        for node in cluster.nodes:
            if node is not recovered:
                advice = f"ADD {node.id}={node.machine.peer_address}"
                wait_until(lambda node=node, advice=advice: advice in node.latest_log, "the node names its command")
                root.add_member(node.id, node.machine.peer_address)
                cluster.wait_voter(root, node, 60)
    wait_for_votes(cluster)


@slow_test
def test_lost_disks_never_become_an_empty_store_and_the_survivor_is_recovered(cluster, init):
    with_shop(cluster, init)
    founded = recorded(cluster)
    cluster[3].wipe()
    cluster[3].start()
    assert "nothing to do" in init()
    wait_for_votes(cluster)
    cluster.wait_caught_up(60)

    cluster.kill()
    cluster[1].wipe()
    cluster[2].wipe()
    cluster.start(cluster.nodes[:2])
    assert "which may have its data" in init(status=1)
    assert "does not respond" in init("--abandon", founded, status=1)
    for node in cluster.nodes[:2]:
        with channel_to(node, cluster.admin) as channel:
            reply = wire.FoundReply.FromString(outcome_of(channel, "/RaftNode/Found", b"")[2])
            assert "no response from member" in reply.obstacle
            assert node.status(30).awaits_init
    cluster[3].start()
    assert "has data" in init("--abandon", founded, status=1)
    assert not any(node.status(30).last_log_index for node in cluster.nodes[:2])

    cluster.kill()
    assert "raftkv init" in recover(cluster[3])
    cluster.start()
    assert f"successor of {founded[:8]}" in init()
    assert founded != recorded(cluster) == cluster[3].status(30).cluster_id.hex()
    add_others(cluster, cluster[3])
    check_shop(cluster)


@long_test
def test_backup_brings_back_data_and_rights_and_only_abandon_founds_another_cluster(cluster, init):
    with_shop(cluster, init)
    ids, backup = [recorded(cluster)], cluster.directory / "backup"
    cluster.raftkv("BACKUP", backup, "--profile", cluster[1].root / "etc/raftkv/backup")
    for node in cluster.nodes:
        node.wipe()
    cluster.start()
    assert "founds no second cluster" in init(status=1)
    assert "founds no second cluster" in init("--abandon", "00000000", status=1)

    cluster[1].kill()  # the others go on waiting
    recover(cluster[1], "--backup", backup)
    cluster.start()
    add_others(cluster, cluster[1])
    check_shop(cluster)
    assert "successor" in init()
    ids.append(recorded(cluster))

    cluster.client(user="shop").set("shop/order", "a mistake")
    cluster.wait_caught_up(60)
    cluster.kill()
    recover(cluster[2], "--backup", backup)
    cluster[2].start()
    assert "successor" in init()
    ids.append(recorded(cluster))
    assert "is running at" in cluster[3].recover(check=False).stderr
    for node in (cluster[1], cluster[3]):
        recover(node, "--set-aside")
    cluster.start()
    add_others(cluster, cluster[2])
    check_shop(cluster)

    for node in cluster.nodes:
        node.wipe()
    cluster.start()
    old_description = (cluster.admin / "cluster.json").read_bytes()
    assert "founded" in init("--abandon", ids[-1][:8])
    assert "nothing to do" in init("--abandon", ids[-1][:8])
    assert len({*ids, recorded(cluster)}) == 4
    assert cluster.client().keys("shop/") == []
    (cluster.admin / "cluster.json").write_bytes(old_description)
    assert "the members run cluster" in init("--timeout", "90", status=1)


@long_test
def test_no_second_member_is_recovered_if_the_first_refuses_its_host(cluster, init):
    for node in cluster.nodes:  # with one CA for members and clients, only the hosts of members are accepted
        file = node.root / "member.pem"
        write_certificate(file, "member", [node.machine.host], read_ca(cluster.admin))
        node.settings = {"PEER_TLS_CA": cluster.ca, "PEER_TLS_CERT": file, "PEER_TLS_KEY": file.with_suffix(".key")}
    cluster.start()
    init()
    cluster.wait_settled()
    cluster.wait_caught_up(60)
    cluster.kill()
    recover(cluster[1])
    cluster[1].start()
    init()
    peers = RemotePeers(server_tls(load_config(None, cluster[2].environment)).members)
    wait_until(lambda: not peers.statuses([cluster[1].machine.peer_address]), "it forgets the hosts of its settings")
    assert "is running at" in cluster[2].recover(check=False).stderr
    cluster[2].launch()
    wait_until(lambda: "gives way to cluster" in cluster[2].latest_log, "the old member stops")


@long_test
def test_machines_join_and_recover_after_the_other_founders_were_replaced(cluster, init):
    with_shop(cluster, init)
    for old in cluster.nodes[1:]:
        cluster.add_machine(host(old.id + 2))
        cluster.remove_machine(old)
        for node in (cluster[1], cluster[4]):
            wait_for_votes(cluster)
            node.wipe()
            node.start()
        wait_for_votes(cluster)
    backup = cluster.directory / "backup"
    cluster.raftkv("BACKUP", backup, "--profile", cluster[5].root / "etc/raftkv/backup")
    for node in cluster.nodes:
        node.wipe()
    cluster[1].start()
    assert "was removed" in init("--abandon", recorded(cluster), status=1)
    cluster[1].wipe()
    recover(cluster[5], "--backup", backup)
    cluster[5].start()
    assert "successor" in init()
    root = cluster.client(60)
    for node in (cluster[1], cluster[4]):
        root.add_member(node.id, node.machine.peer_address)
        node.start()
        cluster.wait_voter(root, node, 60)
    for stop in (cluster[1].kill, cluster[1].wipe):
        wait_for_votes(cluster)
        stop()
        cluster[1].start()
    wait_for_votes(cluster)
    check_shop(cluster)


@slow_test
def test_moved_cluster_gets_a_backup_user_but_no_existing_user_becomes_root(cluster, init):
    with RaftCluster(1, users={"raftkv.backup": "a known password"}) as former:
        backup = former.client().backup(cluster.directory).path
    recover(cluster[1], "--backup", backup)
    cluster[1].start()
    root = cluster.client(60)
    for role in root.users.all()["raftkv.backup"]:
        root.users.revoke("raftkv.backup", role)
    assert "lacks the role root" in init("--timeout", "90", status=1)
    assert root.users.all()["raftkv.backup"] == []

    root.users.remove("raftkv.backup")
    with interrupted_after(Surveyor, "call", lambda _, __, method, ___: method.endswith("UserAdd")):
        init("--timeout", "90", status=130)
    assert "added the user raftkv.backup" in init()
    assert "nothing to do" in init()
    cluster.raftkv("BACKUP", "hourly", "--profile", cluster[1].root / "etc/raftkv/backup")

    root.users.revoke("raftkv.backup", "root")
    root.users.disable()
    assert "lacks the role root" in init("--timeout", "90", status=1)
    assert root.users.all()["raftkv.backup"] == []


@slow_test
def test_removed_founder_is_not_asked_for(cluster, init):
    before = read_description(cluster.admin)
    after = replace(before, members=before.members[:1], removed=before.members[1:], cluster_id="ab" * 16)
    write_description(cluster.admin, after)
    cluster[1].start()
    assert "of which no member has data" in init("--timeout", "20", status=1)


@slow_test
@pytest.mark.parametrize("removes_first", [False, True])
def test_backup_is_recovered_as_advised_on_a_machine_that_it_does_not_name(cluster, init, removes_first):
    with_shop(cluster, init)
    founded, backup = recorded(cluster), cluster.directory / "backup"
    cluster.raftkv("BACKUP", backup, "--profile", cluster.admin)
    cluster.kill()
    cluster.raftkv("setup", cluster.folder, "--add", host(4))
    for lost in cluster.nodes if removes_first else ():
        cluster.raftkv("setup", cluster.folder, "--remove", lost.address, "--force")
    cluster.nodes.append(new := SecuredNode(cluster, read_description(cluster.admin).members[-1]))
    new.install()
    new.data_dir.mkdir(0o700, parents=True)
    advice = re.search(r"--address \S+ --replaces-original", new.recover("--backup", backup, check=False).stderr)
    recover(new, "--backup", backup, *advice[0].split())
    new.start()
    assert f"successor of {founded[:8]}" in init()
    check_shop(cluster)


@pytest.mark.parametrize("options", [(), ("--ssh",)])
def test_ssh_is_suggested_only_if_it_was_not_given(tmp_path, options):
    set_up(tmp_path / "c", host(1))
    done = run_main(command.main, "--profile", tmp_path / "c/admin", "--timeout", "0.1", *options)
    assert b"start the nodes" in done.errors
    assert (b"add --ssh" in done.errors) == (not options)


@slow_test
def test_node_that_waits_for_init_stops_when_its_disk_is_mounted_and_leaves_it_untouched(cluster, init):
    with_shop(cluster, init)
    cluster.kill()
    disks = {node: node.data_dir.rename(node.data_dir.with_name(f"disk-{node.id}")) for node in cluster.nodes}
    before = [{path.name: path.read_bytes() for path in disk.iterdir()} for disk in disks.values()]
    cluster.start()
    for node, disk in disks.items():
        node.data_dir.rename(disk.with_name(f"hidden-{node.id}"))
        disk.rename(node.data_dir)
    wait_until(lambda: not any(node.is_running for node in cluster.nodes), "all nodes stop")
    assert [node.exit_status for node in cluster.nodes] == [1, 1, 1]
    assert [{path.name: path.read_bytes() for path in node.data_dir.iterdir()} for node in disks] == before
    cluster.start()
    check_shop(cluster)
