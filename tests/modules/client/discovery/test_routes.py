"""One reachable member is enough: behind a port-forward, a published port or a load balancer."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from dataclasses import replace

import pytest

from raftkv import AsyncClient, Client, NotApplied, OutcomeUnknown
from raftkv.client.internal import cluster_of
from raftkv.client.pipeline import supervisor
from raftkv.common.system.unpatched_clock import monotonic
from raftkv.tools.doctor.diagnosis import diagnose
from raftkv.tools.shell.main import main
from raftkv.wire.raft_pb2 import StatusReply, StatusRequest
from tests.support.certificates import Authority
from tests.support.fake_cluster import FakeCluster
from tests.support.hidden_cluster import hidden_cluster
from tests.support.long_tests import slow_test
from tests.support.processes import wait_until
from tests.support.stalling_proxy import stalling_proxy
from tests.support.state_driver import SETTINGS, Driver

ENTRIES = pytest.mark.parametrize("ids", [(1,), (2, 1, 3)], ids=["port-forward", "load balancer"])


@pytest.fixture(scope="module", params=["builtin", "grpcio"])
def running(request, tmp_path_factory):
    transport = request.param
    with hidden_cluster(
        tmp_path_factory.mktemp("hidden"), {"TRANSPORT": transport}, {"transport": transport}
    ) as hidden:
        yield hidden


@pytest.fixture
def hidden(running):
    running.lead(2)
    with running.inside() as client:
        client.delete_prefix("a/")
    return running


def use_keys_and_coordination(client):
    with client.watch(prefix="a/key") as watch:
        client.set("a/key", "value")
        assert next(iter(watch)).value == client.get("a/key") == b"value"
    with client.lock("a/lock", ttl=60):
        client.queue("a/jobs").put("work")
    with client.queue("a/jobs").take() as job:
        assert job.value == "work"
    with client.lease(60) as lease:
        assert client._run(client._store.renew_leases([lease.id])) == [60]


@slow_test
@ENTRIES
@pytest.mark.parametrize("drops", [False, True], ids=["refused", "dropped"])
def test_every_kind_of_call_works_through_one_address(hidden, ids, drops, tmp_path):
    address = hidden.proxy(*ids).address
    with hidden.dropping() if drops else nullcontext(), Client(address, 60, **hidden.access) as client:
        use_keys_and_coordination(client)
        client.backup(tmp_path / "backup")
        assert not client.users.is_enabled()
        assert [member.id for member in client.members()] == [1, 2, 3]
        with pytest.raises(NotApplied, match="member 3"):
            client.add_member(4, hidden.nodes[3].address)
        assert client.transfer_leadership(3) == 3
        assert client.incr("a/count") == 1


@slow_test
async def test_async_client_works_through_a_follower(hidden):
    async with AsyncClient(hidden.published[1], 60, **hidden.access) as client, client.lock("a/lock", ttl=60):
        assert await client.incr("a/count") == 1


@slow_test
def test_more_data_than_the_windows_hold_passes_in_both_directions(hidden, tmp_path):
    values = {f"a/{number}": bytes([number]) * 900_000 for number in range(24)}
    with Client(hidden.published[1], 60, **hidden.access) as client:
        for future in [client.set_async(*item) for item in values.items()]:
            future.result()
        assert {key.decode(): value for key, value in client.items("a/")} == values
        client.backup(tmp_path / "backup")


@slow_test
@ENTRIES
def test_writes_are_applied_once_and_in_order_while_the_leader_changes(hidden, ids):
    proxy = hidden.proxy(*ids)
    with Client(proxy.address, 60, **hidden.access) as client, client.watch("a/count") as watch:
        futures = [client.incr_async("a/count")]
        futures[0].result()
        proxy.targets = [hidden.published[id] for id in ids if id != 2]  # its health check; open connections stay
        hidden.nodes[2].pause()
        try:
            futures += [client.incr_async("a/count") for _ in range(99)]
            futures[-1].result()
        finally:
            hidden.nodes[2].resume()
        for leader in 1, 3:
            futures += [client.incr_async("a/count") for _ in range(100)]
            hidden.lead(leader)
        assert [future.result() for future in futures] == [*range(1, 301)]
        assert [int(event.value) for _, event in zip(futures, watch, strict=False)] == [*range(1, 301)]


def test_write_waits_for_a_new_cluster_whose_first_leader_is_replaced(monkeypatch):
    """The stream goes to the first leader by an address that it does not advertise."""
    settings = replace(SETTINGS, max_history_changes=100, max_history_bytes=1 << 20)
    with FakeCluster(driver=Driver(settings)) as cluster, stalling_proxy(cluster.leader.address) as proxy:
        first, status_of = cluster.leader, cluster.status_of

        def status(member):
            reply = status_of(member)
            reply.reachability.SetInParent()
            reply.serves_requests = reply.leader_id != first.id
            return reply

        monkeypatch.setattr(cluster, "status_of", status)
        with Client(proxy.address, 30) as client, ThreadPoolExecutor() as threads:
            written = threads.submit(client.put, "key", "value")
            wait_until(lambda: first.streams, "the client has a stream")
            cluster.elect(first.id % 3 + 1)
            assert written.result() > 0


@slow_test
def test_client_returns_to_the_direct_route(tmp_path, monkeypatch):
    monkeypatch.setattr(supervisor, "_MEMBERS_INTERVAL_S", 0.2)
    with hidden_cluster(tmp_path) as hidden, Client(hidden.published[1], 60) as client:
        counts = [client.incr("count")]
        direct = hidden.proxy(2, at=hidden.advertised[2])

        def passes_directly():
            before = direct.carried_bytes
            client.set("key", bytes(100_000))
            counts.append(client.incr("count"))
            return direct.carried_bytes - before > 100_000

        wait_until(passes_directly, "a write goes to the leader's own address")
        assert counts == [*range(1, len(counts) + 1)]


@slow_test
@ENTRIES
def test_diagnosis_says_that_members_are_out_of_reach_and_not_down(hidden, ids, capfd):
    def output(*words):
        main([address, *words])
        return capfd.readouterr().out

    address = hidden.proxy(*ids).address
    wait_until(lambda: "can't be reached from here, but member 2 reaches it" in output("status"), "STATUS says so")
    wait_until(lambda: '"role": "leader"' in output("top", "--json"), "TOP shows the leader")
    findings = {each["name"]: each["level"] for each in json.loads(output("doctor", "--json"))["value"]}
    assert findings["out_of_reach"] == "notice"
    assert not findings.keys() & {"no_majority", "no_leader", "clock_speed"}


@slow_test
def test_member_that_is_down_is_reported_so_through_a_relay(tmp_path):
    with hidden_cluster(tmp_path) as hidden, Client(hidden.published[1], 60) as client:
        hidden.nodes[3].kill()
        expected = [("follower", "", 0), ("leader", hidden.published[1], 0), ("unreachable", "", 0)]
        wait_until(lambda: [(r.role, r.relayed_by, r.seen_by) for r in client.status()] == expected, "it is down")
        assert {each.name: each.members for each in diagnose(client).findings}["unreachable"] == [3]
        hidden.nodes[2].kill()
        assert [row.seen_by for row in client.status()] == [0, 0, 0]
        wait_until(lambda: diagnose(client).findings[0].name == "no_majority", "the majority is missed")


@slow_test
def test_outcome_is_unknown_if_the_relay_breaks(tmp_path):
    with hidden_cluster(tmp_path) as hidden, Client(hidden.published[1], 5) as client:

        def is_connected():
            with suppress(NotApplied, OutcomeUnknown):
                return client.incr("count")

        wait_until(is_connected, "the relay is open")
        hidden.nodes[3].kill()
        hidden.nodes[2].pause()
        with pytest.raises(OutcomeUnknown):
            client.incr("count")


def with_tls(directory):
    """The nodes' settings, and a function that returns the arguments of a client with a user's certificate."""
    authority = Authority(directory)
    member = authority.issue("member", names=("127.0.0.1", "member.raftkv"))

    def certified(user):
        files = authority.issue(user, names=())
        return {"ca": authority.ca, "cert": files.cert, "key": files.key}

    settings = {"TLS_CERT": member.cert, "TLS_KEY": member.key, "TLS_CA": authority.ca}
    return {**settings, "PEER_TLS_NAME": "member.raftkv"}, certified


def add_users(client):
    client.users.add("root", "secret")
    client.users.add("ann", "secret")
    client.users.add_role("a")
    client.users.allow("a", "readwrite", prefix="a/")
    client.users.grant("ann", "a")
    client.users.enable()


@slow_test
@pytest.mark.parametrize("login", ["password", "password on grpcio", "password with TLS", "certificate"])
def test_leader_checks_the_callers_own_rights(tmp_path, login):
    settings, certified = with_tls(tmp_path)
    root, ann = ({"user": user, "password": "secret"} for user in ("root", "ann"))
    if login == "certificate":
        root, ann = certified("root"), certified("ann")
    elif login == "password with TLS":
        root = certified("root")
        ann |= root  # the password goes first
    else:
        settings = {"TRANSPORT": "grpcio" if "grpcio" in login else "builtin"}
    with hidden_cluster(tmp_path, settings, root) as hidden, Client(hidden.published[1], 60, **root) as administrator:
        add_users(administrator)
        administrator.backup(tmp_path / "backup")
        cluster, deadline = cluster_of(administrator), monotonic() + 60
        status = cluster.call(cluster.leader(deadline), "Status", StatusRequest(examine=True), deadline)
        assert StatusReply.FromString(status).examination.deployment.backup_time, "the confirmation was relayed too"
        with Client(hidden.proxy(1, 3).address, 60, **ann) as client:
            use_keys_and_coordination(client)
            for forbidden in (
                lambda: client.set("b", "value"),
                lambda: client.get("b"),
                lambda: client.backup(tmp_path / "other"),
                lambda: client.remove_member(3),
                lambda: client.transfer_leadership(3),
            ):
                with pytest.raises(NotApplied, match="user 'ann' may not"):
                    forbidden()
            with client.watch("a/key") as watch:
                client.set("a/key", "last")
                assert next(iter(watch)).value == b"last"
            administrator.users.revoke("ann", "a")
            with pytest.raises(NotApplied, match="user 'ann' may not"):
                client.set("a/key", "value")


@slow_test
def test_revocation_ends_a_relayed_connection(tmp_path):
    (settings, certified), crl = with_tls(tmp_path), tmp_path / "crl.pem"
    signer, ann = Authority(tmp_path, "signer"), certified("ann")
    crl.write_bytes(signer.revocation_list())
    with (
        hidden_cluster(tmp_path, {**settings, "TLS_CRL": crl}, certified("root")) as hidden,
        Client(hidden.published[1], 2, **ann) as client,
    ):

        def outcome():
            try:
                return client.get("key") or "served"
            except NotApplied as error:
                return str(error)

        wait_until(lambda: outcome() == "served", "the relay is open")
        crl.write_bytes(signer.revocation_list(ann["cert"]))
        wait_until(lambda: "the certificate is revoked" in outcome(), "the client is refused")
