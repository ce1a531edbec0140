"""From an application's mistake to the metrics, the log and the commands, on members with users."""

import json
import logging
import os
import socket
import subprocess
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from urllib.request import Request, urlopen

import pytest

from raftkv import Client, Delete, NotApplied, Put
from raftkv.client.failures import Cause, MemberFailure
from raftkv.common.protocol.operations import Code, Operation, encode_operations
from raftkv.server.api.call_meter import CallMeter
from raftkv.server.api.native import stream_meter
from raftkv.server.services.coordination import queues as queue_service
from raftkv.server.services.observation import holders
from raftkv.tools.doctor import application_checks, client_checks, view
from raftkv.tools.doctor.applications import longest_locks
from raftkv.tools.doctor.report import Report
from raftkv.tools.shell.commands.clients import clients
from raftkv.tools.shell.commands.locks import locks
from raftkv.tools.shell.commands.queues import queues
from raftkv.tools.shell.main import main
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import lock_pb2
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.modules.server.api.auth.members import members_with_users, outcome_of, token_of
from tests.support.hidden_cluster import hidden_cluster
from tests.support.long_tests import merge_test, slow_test
from tests.support.nodes import metrics_of
from tests.support.processes import wait_until
from tests.support.programs import run_main


def me():
    return f"{socket.gethostname()}, process {os.getpid()}"


def address_of(node):
    return node.host.membership.address_of(node.host.member_id)


@pytest.fixture(scope="module")
def members():
    with members_with_users(3) as members:
        yield members


def connect(members, user):
    return Client([address_of(members.leader())], user=user, password=user, timeout=60)


@pytest.fixture
def alice(members):
    with connect(members, "alice") as client:
        yield client
        client.transaction(then=Delete(prefix="a/"))


@pytest.fixture
def root(members):
    with connect(members, "root") as client:
        yield client


@pytest.fixture
def say(members, monkeypatch):
    monkeypatch.setenv("RAFTKV_PASSWORD", "root")
    return lambda *words: run_main(main, address_of(members.leader()), "--user", "root", *words).out.decode()


@pytest.fixture
def logged(members, caplog):
    """Waits for a line with these parts. No line may have a secret."""
    caplog.set_level(logging.INFO, "raftkv")
    for node in members.nodes.values():
        node.server.traffic.log.end_period()

    def await_line(*parts):
        wait_until(lambda: any(all(part in line for part in parts) for line in caplog.messages), f"logged: {parts}")
        assert "secret" not in caplog.text

    return await_line


@merge_test
def test_operations_are_counted_by_kind_and_outcome(members, alice, root):
    root.set_quota("a/full/", 2000)
    alice.set("a/k", "v")
    before = Counter(metrics_of(members.leader()))
    for _ in range(3):
        alice.get("a/k")
    futures = [alice.get_async(key) for key in ["a/k", "b/k"] * 20]
    futures += [alice.set_async(key, bytes(3000)) for key in ["a/k", "b/k", "a/full/k"] * 5]
    assert sum(future.exception() is None for future in futures) == 25
    alice.transaction(then=Put("a/k", "w"))
    alice.range(prefix="a/")
    grown = Counter(metrics_of(members.leader())) - before
    counts = {" ".join(name.split('"')[1::2]): n for name, n in grown.items() if name.startswith("raftkv_operations_")}
    of_sets = {"set ok": 5, "set denied": 5, "set no_space": 5}
    assert counts == {"get ok": 23, "get denied": 20, **of_sets, "txn ok": 1, "range ok": 1}
    assert grown["raftkv_denied_operations_total"] == 25
    assert grown['raftkv_operation_duration_seconds_count{kind="get"}'] >= 1


@merge_test
def test_refusal_is_logged_with_the_prefix_that_is_denied(alice, logged):
    attempts = {
        "get in 'b/'": lambda: alice.get("b/secret/x"),
        "set of a key without a prefix": lambda: alice.set("secret", "secret"),
        "txn in 'c/'": lambda: alice.transaction(then=[Put("a/secret", "secret"), Put("c/secret", "")]),
        "keys in 'd/'": lambda: alice.keys("d/secret"),
        "range in 'e/'": lambda: alice.entry("e/secret"),
        "put_job in 'f/'": lambda: alice.queue("f/secret").put("secret"),
        "transfer_leadership": alice.transfer_leadership,
    }
    for what, attempt in attempts.items():
        with pytest.raises(NotApplied):
            attempt()
        logged(f"refused request: {what}: permission denied; user 'alice', client {me()} (")


@merge_test
def test_client_of_etcd_at_a_follower_is_logged_and_listed(members, root, logged):
    channel, token = members.channel_to(members.followers()[0]), token_of(members, "bob")
    root.put("leased", "", lease=(lease := root.lease(600).grant()))
    login = "/etcdserverpb.Auth/Authenticate"
    for path, request, *parts in [
        ("/etcdserverpb.KV/Put", rpc.PutRequest(key=b"/x/secret"), "put in '/x/'", "user 'bob'"),
        (login, rpc.AuthenticateRequest(name="bob", password="secret"), "authenticate", "user 'bob'"),
        (login, rpc.AuthenticateRequest(name="secret", password="secret"), "authenticate", "no user"),
        ("/etcdserverpb.Watch/Watch", rpc.WatchRequest(create_request={"key": b"w/secret"}), "watch in 'w/'"),
        ("/etcdserverpb.Maintenance/Snapshot", rpc.SnapshotRequest(), "snapshot"),
        ("/etcdserverpb.Lease/LeaseKeepAlive", rpc.LeaseKeepAliveRequest(ID=lease.id), "lease_keep_alive"),
        ("/v3lockpb.Lock/Lock", lock_pb2.LockRequest(name=b"y/secret"), "lock in 'y/'"),
    ]:
        outcome_of(channel, path, request.SerializeToString(), token)
        logged(*parts, "permission denied", "client 127.0.0.1 (grpc-python/")
    [row] = [row for row in clients(root).clients if row.user == "bob" and not row.pid]
    assert (row.address, row.denied, row.last_denied) == ("127.0.0.1", 6, "lock in 'y/'")


@merge_test
def test_changes_of_an_administrator_are_logged(members, root, logged):
    channel, token = members.channel_to(members.leader()), token_of(members, "root")
    grant = rpc.AuthRoleGrantPermissionRequest(name="a", perm={"key": b"z/secret"})
    added = rpc.AuthUserAddRequest(name="carol", password="secret")
    batch = encode_operations([Operation(Code.SET_QUOTA, b"r/", b"", bytes(24))], 0, 0)
    for path, request, what in [
        ("/etcdserverpb.Auth/UserAdd", added, "user_add name='carol'"),
        ("/etcdserverpb.Auth/RoleGrantPermission", grant, "role_grant_permission name='a' in 'z/'"),
        ("/RaftNode/ServeClient", wire.ServeClientRequest(batch=batch), "quota 'r/' max_bytes=0"),
    ]:
        outcome_of(channel, path, request.SerializeToString(), token)
        logged(f"administrative request: {what}", "done; user 'root'")
    root.set_quota("q/", 5000)
    logged("administrative request: quota 'q/' max_bytes=5000 evicts=0: done; user 'root'", me())


@merge_test
def test_slow_request_is_logged_by_its_quota_or_its_first_part(members, alice, root, logged, monkeypatch):
    root.set_quota("a/cache:", 5000)
    monkeypatch.setattr(members.leader().server.traffic, "slow_s", 0)
    alice.set("a/cache:secret", "secret")
    alice.get("a/secret")
    request = rpc.RangeRequest(key=b"g/secret").SerializeToString()
    outcome_of(members.channel_to(members.leader()), "/etcdserverpb.KV/Range", request, token_of(members, "root"))
    logged("slow request: set in 'a/cache:': took ", "user 'alice'", me())
    logged("slow request: get in 'a/': took ")
    logged("slow request: range in 'g/': took ")


@merge_test
def test_clients_names_the_busiest_process_and_its_key_to_those_who_may_know(members, alice, say):
    for _ in range(1000):
        alice.get("a/hot")
    found = json.loads(say("--json", "-c", "CLIENTS"))["value"]
    assert (found["clients"][0]["user"], found["clients"][0]["pid"], found["missing"]) == ("alice", os.getpid(), [])
    text = say("-c", "CLIENTS --limit 1")
    assert text.splitlines()[1].split()[:4] == ["alice", "127.0.0.1", socket.gethostname(), str(os.getpid())]
    assert f"/s  a/hot  mostly by {me()} (" in text
    with connect(members, "bob") as bob, alice.lock("a/lock", ttl=600):
        assert [*longest_locks(bob), *locks(bob)] == []
        assert ({row.user for row in clients(bob).clients}, clients(bob).keys) == ({"bob"}, [])


@merge_test
def test_doctor_names_each_culprit_and_still_passes(alice, root, say, monkeypatch):
    monkeypatch.setattr(application_checks, "_LONG_MS", 1)
    monkeypatch.setattr(view, "PAUSE_S", 0)
    crashing, hung = alice.queue("a/crashing", ttl=600), alice.queue("a/hung", ttl=600)
    for queue in crashing, hung, alice.queue("a/unserved"):
        queue.put(1, id="job")
    (paused := alice.queue("a/paused")).pause()  # neither this queue nor the next two lack a worker
    paused.put(1)
    for delay in 600, 0:
        alice.queue("a/blocked").put(1, delay, ordering_key="anna")
    (limited := alice.queue("a/limited")).set_limits(per_second=0.001)
    alice.transaction(then=[limited.putting(1), limited.putting(2)])
    limited.take().ack()
    alice.queue("a/codes").put(1, expires=1)
    for delay in 0, 0, 0, 0, 600:
        crashing.take().release(delay)
    assert alice.get_async("wrong/key").exception()
    with hung.take(), alice.lock("a/stuck", ttl=600), alice.election("a/leader", ttl=600) as election:
        election.campaign("me")
        assert ["as an election" in line for line in say("-c", "LOCKS a/").splitlines()] == [True, False]
        wait_until(lambda: " expired 1" in say("-c", "QUEUES"), "the job has expired")
        seen = view.examine_cluster(root)
        findings = [*application_checks.check_applications(seen), *client_checks.check_denials(seen)]
        assert f" s by {me()} (" in say("-c", "QUEUES a/hung").partition("\n  job attempt 1 held for ")[2]
    expected = [
        ("no_worker", "'a/unserved'"),
        ("jobs_expired", "'a/codes'"),
        ("job_returns", "'a/crashing'", "5 attempts", me()),
        ("key_blocked", "'a/blocked'", "blocks 1 job with the ordering key 'anna'"),
        ("long_hold", "'a/hung'", me()),
        ("long_hold", "'a/stuck'", me()),
        ("denied", "get in 'wrong/'", me()),
    ]
    for finding, (name, *parts) in zip(findings[:7], expected, strict=True):
        assert (finding.name, [part for part in parts if part not in finding.problem]) == (name, [])
    assert not Report(findings, "").has_failed


@merge_test
@pytest.mark.parametrize(("held", "count"), [(3, "; 3 of the queue's 3 "), (101, "; at least 100 of the queue's 101 ")])
def test_doctor_counts_hung_and_failed_jobs_and_still_passes(alice, root, monkeypatch, held, count):
    monkeypatch.setattr(application_checks, "_LONG_MS", 0)
    monkeypatch.setattr(view, "PAUSE_S", 0)
    queue = alice.queue("a/counted", ttl=600, max_attempts=1)
    alice.transaction(then=[queue.putting(number) for number in range(held + 2)])
    for job in [queue.take() for _ in range(held + 2)][:2]:
        job.release()
    findings = [
        each
        for each in application_checks.check_applications(view.examine_cluster(root))
        if "a/counted" in each.problem
    ]
    alice.delete_prefix("a/counted")
    hung, failed = findings
    assert count in hung.problem
    assert failed.problem == "the queue 'a/counted' has 2 failed jobs"
    assert failed.mend.endswith(" failed -- a/counted")
    assert not Report(findings, "").has_failed


@slow_test
def test_election_without_a_value_is_no_lock_once_its_lease_is_renewed(alice):
    with alice.lock("a/lock", ttl=600) as lock, alice.election("a/leader") as election:
        election.campaign()
        wait_until(lambda: [hold.name for hold in longest_locks(alice)] == [lock.compare().key], "only the lock counts")
        assert election.is_leader


@merge_test
def test_metrics_time_holds_and_report_zero_for_an_emptied_queue(members, alice):
    def figures():
        login = {"Authorization": token_of(members, "root")}
        with urlopen(Request(f"http://{address_of(members.leader())}/metrics", headers=login)) as response:
            lines = response.read().decode().splitlines()
        return [float(line.split()[1]) for line in lines if "longest_hold" in line and not line.startswith("#")]

    queue = alice.queue("a/jobs", ttl=600)
    queue.put(1)
    with queue.take(), alice.lock("a/lock", ttl=600), alice.lease(600) as waiter:
        alice.put(f"a/lock/{waiter.id:x}", "", lease=waiter)
        wait_until(lambda: [each > 0 for each in figures()] == [True, True], "both holds have an age")
    wait_until(lambda: figures() == [0, 0], "both series stay")


@merge_test
def test_locks_lists_what_an_application_may_read_and_causes_no_denial(members, alice, root, monkeypatch):
    monkeypatch.setattr(holders, "_PAGE", 2)
    traffic = members.leader().server.traffic
    denied = traffic.denied
    with root.lease(600) as first, root.lease(600) as second:
        for name in "a/z", "b/hidden", "a/s/holders", "a/s/queue", "a/m", "a/m-1":
            for lease in first, second:
                root.put(f"{name}/{lease.id:x}", " 2" * name.endswith("queue"), lease=lease)
        rows = locks(alice)
        assert [row.name for row in rows] == [b"a/m", b"a/m-1", b"a/s/holders", b"a/s/queue", b"a/z"]
        assert [row[:4] for row in rows] == [row[:4] for row in locks(root, b"a/")]
        assert [row.held is None for row in rows] == [False, False, False, True, False]
        assert [row.name for row in locks(alice, b"a/m/")] == [b"a/m"]
        assert traffic.denied == denied
        with pytest.raises(NotApplied, match="permission denied"):
            locks(alice, b"b/")


@merge_test
def test_call_that_is_refused_before_it_is_authorized_is_logged(members, logged, monkeypatch):
    channel, token = members.channel_to(members.leader()), token_of(members, "bob")
    request = rpc.TxnRequest(success=[{"request_put": {"key": b"t/secret"}}] * 2)
    outcome_of(channel, "/etcdserverpb.KV/Txn", request.SerializeToString(), token)
    logged("refused request: txn in 't/': invalid", "user 'bob'")
    streams = members.leader().listener.streams
    monkeypatch.setattr(streams, "max_calls", 0)
    monkeypatch.setattr(streams, "_user_of", None)
    outcome_of(channel, "/RaftNode/ServeClientStream", b"", token)
    logged("refused request: serve_client_stream: a limit of the node is reached; user 'bob', client 127.0.0.1")


@merge_test
def test_meter_keeps_no_traceback_which_would_keep_the_refused_value(members, monkeypatch):
    errors = []
    monkeypatch.setattr(CallMeter, "end", lambda meter, *_: errors.append(meter.error))
    request = rpc.PutRequest(key=b"x").SerializeToString()
    outcome_of(members.channel_to(members.leader()), "/etcdserverpb.KV/Put", request, token_of(members, "bob"))
    wait_until(lambda: any(errors), "the call has ended")
    assert [error.__traceback__ for error in errors if error] == [None]


@merge_test
def test_key_with_a_low_rate_is_listed_without_random_sampling(members, alice, monkeypatch):
    monkeypatch.setattr(stream_meter, "random", lambda: 0.99)
    traffic = members.leader().server.traffic
    monkeypatch.setattr("raftkv.server.services.observation.clients._LISTED_KEYS", 1000)
    monkeypatch.setattr("raftkv.tools.shell.commands.clients._KEYS_SHOWN", 1000)
    for _ in range(4):
        traffic.timed.clear()
        alice.get("a/read")
        alice.set("a/written", "")
        alice.entry("a/entry")
    assert {each.key for each in clients(alice).keys} >= {b"a/read", b"a/written", b"a/entry"}


@merge_test
def test_clients_asks_a_late_leader_again_and_says_first_that_it_is_missing(say, monkeypatch):
    late = MemberFailure(Cause.OTHER, "late")
    is_late = iter([True] * 4 + [False])

    def ask_members(client, ask):
        found, role = view.ask_members(client, ask), "leader" if next(is_late) else None
        return [view.ExaminedMember(m.id, m.address, failure=late) if m.reply.role == role else m for m in found]

    monkeypatch.setattr("raftkv.tools.shell.commands.clients.ask_members", ask_members)
    assert say("-c", "CLIENTS").splitlines()[0].endswith("which leads and has most of them: late")
    assert "incomplete" not in say("-c", "CLIENTS")


@merge_test
def test_queues_suggests_what_a_wrong_name_may_mean(alice, capsys):
    alice.queue("a/celery/search").put(1)
    for name, is_similar in (b"a/celery/serach", True), (b"a/celery", True), (b"a/mail", False):
        assert [row.waiting for row in queues(alice, name)] == [0]
        assert ("these have: a/celery/search" in capsys.readouterr().err) == is_similar


@merge_test
def test_clients_without_a_login_says_how_to_log_in(members):
    with Client([address_of(members.leader())]) as client, pytest.raises(NotApplied, match="--user") as refusal:
        clients(client)
    assert refusal.value.code == "UNAUTHENTICATED"


FORKING = """
import os, sys, raftkv
client = raftkv.Client(sys.argv[1:], timeout=60)
client.set("parent", str(os.getpid()))
if not os.fork():
    client.set("child", str(os.getpid()))
    os._exit(0)
os.wait()
"""


@slow_test
@pytest.mark.parametrize("transport", ["builtin", "grpcio"])
def test_clients_are_known_through_a_relay_and_after_a_fork(tmp_path, transport):
    with hidden_cluster(tmp_path, {"TRANSPORT": transport}) as hidden:
        hidden.lead(2)
        proxy = hidden.proxy(1)
        with Client([proxy.address], timeout=60) as client:
            environment = os.environ | {"RAFTKV_TRANSPORT": "builtin"}
            subprocess.run([sys.executable, "-c", FORKING, proxy.address], check=True, env=environment)
            found = clients(client)
            pids = {int(client.get(key)) for key in ("parent", "child")}
    assert {row.pid for row in found.clients if row.program == "python"} >= pids
    assert any("member 3" in line for line in found.missing)


@merge_test
def test_write_is_served_between_the_steps_in_which_queues_are_read(members, alice, monkeypatch):
    def count_nothing_until_the_write(machine, names, *rest):
        has_begun.set()
        return count(machine, names, *rest) if machine.get(b"a/written") else ()

    names = [b"a/steps/%d" % number for number in range(5)]
    alice.transaction(then=[alice.queue(name).putting(1) for name in names])
    count, has_begun = queue_service._count_next_queues, threading.Event()
    monkeypatch.setattr(queue_service, "_QUEUES_PER_STEP", 2)
    monkeypatch.setattr(queue_service, "_count_next_queues", count_nothing_until_the_write)
    with ThreadPoolExecutor(1) as pool:
        reading = pool.submit(alice.queues)
        wait_until(has_begun.is_set, "the read has begun")
        alice.set("a/written", "yes")
        assert [*reading.result()] == names
