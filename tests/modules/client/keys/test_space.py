"""Quotas, usage and the deletion of a prefix, on real nodes and through every API."""

import asyncio
import re
from urllib.request import urlopen

import grpc
import pytest

from raftkv import AsyncClient, Client, Delete, NotApplied, OutcomeUnknown, Put, Quota, Usage, WrongType, WrongValue
from raftkv.core.state.machine import StateMachine
from raftkv.testing import RaftCluster
from raftkv.tools.datadir.restore import read_backup
from raftkv.tools.doctor.diagnosis import diagnose
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.raft_pb2_grpc import RaftNodeStub
from tests.support.etcd_calls import Calls
from tests.support.long_tests import slow_test
from tests.support.processes import wait_until


def fill(client, prefix, count):
    for write in [client.set_async(f"{prefix}{number:05}", "") for number in range(count)]:
        write.result()


def test_every_api_of_every_member_names_the_full_prefix(nodes, client):
    client.set_quota("full/", "1 KiB")
    value, text = "x" * 1000, "the prefix 'full/' would exceed its quota of 1 KiB"
    for write in client.set, client.put, lambda *put: client.transaction(then=Put(*put, ttl=60)):
        with pytest.raises(NotApplied, match=text) as refused:
            write("full/a", value)
        assert refused.value.code == "RESOURCE_EXHAUSTED"
    for address in nodes.addresses:
        with Calls(address) as etcd:
            with pytest.raises(grpc.RpcError, match=f"(?s)RESOURCE_EXHAUSTED.*{text}"):
                etcd.KV.Put(key=b"full/a", value=value.encode())
            etcd.KV.Put(key=b"beside", value=value.encode())
    with grpc.insecure_channel(nodes.leader().address) as channel, pytest.raises(grpc.RpcError, match=text):
        RaftNodeStub(channel).ServeClient(wire.ServeClientRequest(request=f"SET full/a {value}"), timeout=30)
    assert client.transaction(then=Put("full/a", value, ttl=60), reserve=1)


@slow_test
def test_idle_cluster_evicts_the_excess_of_a_new_quota_and_a_watch_sees_deletions(client):
    fill(client, "many/", 10_000)
    with client.watch(prefix="many/") as changes:
        client.set_quota("many/", 2500 * 170, evict=True)
        first = next(changes)
    assert (first.key, first.value) == (b"many/00000", None)
    wait_until(lambda: Quota(b"many/", 2500, 2500 * 170, 2500 * 170, True) in client.quotas(), "the excess is gone")
    client.set("many0", "stays")
    assert client.delete_prefix("many/") == 2500
    assert client.keys("many") == [b"many0"]


def test_delete_prefix_does_not_measure_the_keys_if_the_history_can_hold_the_whole_store(client, monkeypatch, caplog):
    monkeypatch.setattr("raftkv.client.keys.space.read_usage", lambda *_: pytest.fail("the keys are measured"))
    fill(client, "unmeasured/", 100)
    assert client.delete_prefix("unmeasured/") == 100
    assert "stays readable" in caplog.text


def test_delete_prefix_spares_the_holders_of_locks(client, monkeypatch):
    monkeypatch.setattr("raftkv.client.keys.space._STEP_KEYS", 1)  # so that some pages have only a lock's key
    with client.lock("orders"), client.semaphore("orders/slots", 1):
        client.set("orders/1", "")
        client.set("orders/694d7f01c2a3b5e8", "looks like the key of a lock", ttl=600)
        assert client.delete_prefix("orders/") == 2
        assert not client.lock("orders").acquire(blocking=False)
        assert not client.semaphore("orders/slots", 1).acquire(blocking=False)


@pytest.mark.parametrize(
    "delete",
    [
        lambda client: client.delete_prefix(""),
        lambda client: client.delete_prefix(),
        lambda client: client.transaction(then=Delete(prefix=b"")),
        lambda client: client.transaction(otherwise=Delete(prefix="")),
        lambda client: client.view("").clear(),
    ],
)
def test_deletion_with_an_empty_prefix_is_refused(client, delete):
    client.set("precious", "1")
    with pytest.raises(WrongValue, match=r"delete_prefix\(all=True\)"):
        delete(client)
    assert client.exists("precious")


@slow_test
def test_all_keys_are_deleted_only_on_explicit_request():
    with RaftCluster(1) as node, Client(node.addresses) as client:
        client.set(b"\0", ""), client.set(b"\xff", "")
        for arguments in {"prefix": "a/", "all": True}, {"all": "false"}:
            with pytest.raises(WrongType):
                client.delete_prefix(**arguments)
        assert client.delete_prefix(all=True) == 2


@slow_test
async def test_clients_that_set_different_quotas_at_once_do_not_restart_the_count_for_ever(addresses, client):
    fill(client, "rivals/", 20_000)
    async with AsyncClient(addresses) as rival:
        calls = [rival.set_quota("rivals/", "1 GiB", evict) for evict in (True, False)]
        await asyncio.wait_for(asyncio.gather(*calls), 30)
    assert [each.keys for each in client.quotas() if each.prefix == b"rivals/"] == [20_000]
    client.transaction(then=Delete(prefix="rivals/"))


async def test_usage_groups_keys_by_their_next_segment_largest_first(addresses):
    async with AsyncClient(addresses) as client:
        for key, size in (b"u/a/1", 0), (b"u/a/b/", 4), (b"u/\xff:1", 835), (b"u/a", 0), (b"u0", 0):
            await client.set(key, bytes(size))
        await client.set_quota("u/a/b", 2000)
        parts = [(b"u/\xff:", 1, 1000), (b"u/a/", 2, 335), (b"u/a", 1, 163)]
        assert await client.usage("u/") == Usage(4, 1498, parts, [Quota(b"u/a/b", 1, 170, 2000, False)])
        assert await client.delete_prefix("u/") == 4


def test_both_kinds_of_backup_keep_a_quota_and_its_order(tmp_path):
    with RaftCluster(1) as cluster, Calls(cluster.addresses[0]) as etcd:
        client = cluster.client()
        client.set_quota("kept/", 5000, evict=True)
        for name, ttl in ("c", None), ("a", 600), ("b", None):
            client.set(f"kept/{name}", "", ttl)
        client.backup(tmp_path / "ours")
        (tmp_path / "etcd").write_bytes(b"".join(each.blob for each in etcd.Maintenance.Snapshot()))
        [before] = client.quotas()
    for name in "ours", "etcd":
        machine = StateMachine()
        machine.restore(read_backup(str(tmp_path / name), lambda *_: None).state)
        [quota] = machine.quotas.all
        assert (quota.prefix, quota.keys, quota.size, quota.max_bytes, quota.evicts) == before
        assert [quota.order.pop() for _ in range(3)] == [b"kept/c", b"kept/a", b"kept/b"]


def test_wrong_quotas_say_why_and_change_nothing(client):
    client.set_quota("w/a/", 5000)
    before = client.quotas()
    for size in 0, -1, 64, "64M", "", float("nan"), 1 << 70, True, b"5000":
        with pytest.raises((WrongValue, WrongType), match="from 1 KiB to 1 TiB"):
            client.set_quota("w/a/", size)
    with pytest.raises(NotApplied, match="overlaps 'w/a/'"):
        client.set_quota("w/", 5000)
    with pytest.raises(WrongValue, match="whole store"):
        client.set_quota("", 5000, evict=True)
    with pytest.raises(WrongType, match="True or False"):
        client.set_quota("w/a/", 5000, "false")
    assert client.quotas() == before


@slow_test
def test_user_neither_lifts_a_quota_of_root_nor_evicts_or_sees_the_keys_of_others(monkeypatch):
    monkeypatch.setattr("raftkv.tools.doctor.view.PAUSE_S", 0.01)
    with RaftCluster(1, users={}, tls=True) as cluster:
        root = cluster.client()
        root.users.add("ann", "secret"), root.users.add_role("ann"), root.users.grant("ann", "ann")
        for prefix in "ann/", "shared/ann/":
            root.users.allow("ann", "readwrite", prefix=prefix)
        root.set_quota("ann/limited/", 5000)
        root.set("shared/ben", "1")
        with Client(cluster.addresses, ca=cluster.ca, user="ann", password="secret") as ann:
            queue = ann.queue("shared/ann/queue")
            queue.put("job"), ann.set("shared/ann/1", ""), ann.set("shared/ann/2", "")
            with ann.lock("shared/ann/lock"), queue.take():
                root.set_quota("shared/", 5000, evict=True)
            ann.delete("shared/ann/1"), ann.transaction(then=Delete(prefix="shared/ann/2"))
            assert root.keys("shared/") == [b"shared/ben"]
            for call, reason in [
                (lambda: ann.set_quota("ann/limited/", None), "only root"),
                (lambda: ann.set_quota("ann/limited/", 6000), "only root"),
                (lambda: ann.set_quota("ben/", 5000, evict=True), "may not"),
                (lambda: ann.set("shared/ann/a", bytes(4800)), "evicts other keys"),
                (lambda: ann.put("shared/ann/a", bytes(4800)), "evicts other keys"),
            ]:
                with pytest.raises(NotApplied, match=reason) as denied:
                    call()
                assert denied.value.code == "PERMISSION_DENIED"
            ann.set_quota("ann/own/", 5000, evict=True)
            ann.set("ann/own/a", "1")
            ann.set_quota("ann/own/", None)
            assert ann.usage() == Usage(1, 170, [(b"ann/", 1, 170)], [Quota(b"ann/limited/", 0, 0, 5000, False)])
            root.users.allow("ann", "read", prefix="a")
            root.set("a", "1")
            with pytest.raises(OutcomeUnknown, match="at least 1 keys are deleted"):
                ann.delete_prefix("a")
            root.set_quota("secret/", 5000)
            root.set("secret/a", bytes(4500))
            assert "93%" not in diagnose(ann).text()
        assert "the prefix 'secret/' takes 93%" in diagnose(root).text()
        cluster.clear()
        assert root.quotas() == []


def test_full_store_and_full_quota_are_logged_once_and_doctor_names_them(monkeypatch):
    monkeypatch.setattr("raftkv.tools.doctor.view.PAUSE_S", 0.01)
    with RaftCluster(1, {"MAX_STATE_BYTES": "1 MiB"}) as cluster:
        client = cluster.client()
        client.set_quota("results/", 100_000)
        client.set_quota("evicting/", 1024, evict=True)
        fill(client, "evicting/", 8)
        client.set("results/a", bytes(90_000))
        client.set("site/cache/pages/a", bytes(900_000))
        client.set("site/cache/sessions/a", "1")
        for keys, line in [
            (["evicting/huge", "results/b"], "the prefix 'results/' is full"),
            (["results/b", "b"], "the store is full"),
        ]:
            for key in keys:
                with pytest.raises(NotApplied):
                    client.set(key, bytes(80_000))
            wait_until(lambda line=line: line in cluster.logs(), "it is logged")
        report = diagnose(client).text()
        assert "the largest are 'site/cache/pages/' (879.1 KiB), 'results/'" in " ".join(report.split())
        assert report.count("of its quota") == report.count("the prefix 'results/' takes 90%") == 1
        assert cluster.logs().count(" is full") == 2
        with urlopen(f"{cluster.endpoints[0]}/metrics", timeout=30) as page:
            metrics = page.read().decode()
        assert 'raftkv_quota_evicted_keys_total{prefix="evicting/"} 3\n' in metrics
        assert 'raftkv_quota_refused_writes_total{prefix="results/"} 2\n' in metrics


@slow_test
def test_doctor_warns_of_task_data_under_evicting_quotas(monkeypatch):
    monkeypatch.setattr("raftkv.tools.doctor.view.PAUSE_S", 0.01)
    with RaftCluster(1) as cluster, cluster.client(60) as client:

        def warned_of():
            return re.findall(r"evicting quota of '(.*?)'", " ".join(diagnose(client).text().split()))

        for prefix in "django/", "celery/results/", "shop/", "plain/":
            client.set_quota(prefix, "1 MiB", evict=True)
        client.set("django/cache/page", "")
        client.queue("plain/queues/mails").put("has no data outside its queue")
        assert warned_of() == []
        client.queue("shop/tasks/queues/default").put("")
        for prefix in "django/tasks/", "celery/", "shop/tasks/":
            client.set(f"{prefix}results/1", "")
        assert warned_of() == ["celery/results/", "django/", "shop/"]
        client.set_quota("django/", "1 MiB")
        assert warned_of() == ["celery/results/", "shop/"]
