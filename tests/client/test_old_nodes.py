"""The client serves its calls on nodes of 1.1.0 whose third founder has never run. Other files' tests run here."""

from dataclasses import replace
from uuid import uuid4

import pytest

from raftkv import NotApplied, Put, QueueStats
from raftkv.cli.client import main
from raftkv.client.store import RemoteStore
from raftkv.protocol.operations import Code
from tests.client.coordination.holds import test_elections, test_semaphores
from tests.client.coordination.queues import test_queues
from tests.client.keys import test_everyday
from tests.client.real_nodes import addresses, client  # noqa: F401
from tests.support.long_tests import slow_test
from tests.support.processes import Cluster, wait_until
from tests.support.programs import run_main
from tests.support.releases import BEFORE_DEADLINES, program_of

pytestmark = [slow_test, pytest.mark.builtin_transport]

_NEED_NEW_NODES = (
    # These replace parts of the client that old nodes use in another way.
    "stop_does_not_use_up",
    "timeout_does_not_cancel",
    "completion_is_recorded",
    "more_than_one_response",
    "leaves_no_waiter",
    # These use what old nodes cannot serve.
    "without_using_an_attempt",
    "do_not_wait_take_a_ttl",
    "sees_no_other_queue",
    "at_a_full_quota",
    # This starts a node of its own.
    "small_limit_on_values",
)
for _module in (test_elections, test_queues, test_semaphores, test_everyday):
    for _name, _test in vars(_module).items():
        if _name.startswith("test_") and not any(part in _name for part in _NEED_NEW_NODES):
            globals()[_name] = _test


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cluster"), 3, is_forked=True) as nodes:
        nodes.program = [str(program_of(BEFORE_DEADLINES, tmp_path_factory.mktemp("released")))]
        nodes.start(nodes.nodes[:2])
        yield nodes


@pytest.fixture
def name():
    return uuid4().hex


@pytest.fixture
def key(name):
    return name


def test_jobs_are_counted_and_put_once(client, name):  # noqa: F811
    queue = client.queue(name)
    assert [queue.put(value, id="once") for value in (1, 2)] == ["once", "once"]
    queue.put(3), queue.put(4, delay=600)
    assert queue.take(0).value == 1
    assert replace(queue.stats(), oldest_age=0) == QueueStats(waiting=1, running=1, delayed=1)


@pytest.mark.parametrize("take", [lambda c, n: c.lock(n).acquire(timeout=0.1), lambda c, n: c.queue(n).take(0.1)])
def test_timed_attempt_gives_up_on_a_cluster_that_hangs(tmp_path, nodes, name, take):
    with Cluster(tmp_path, 3, is_forked=True) as cluster:
        cluster.program, running = nodes.program, cluster.nodes[:2]
        cluster.start(running)
        with cluster.client(timeout=3600) as patient:
            with patient.lock(name):  # its lease is kept, so the next attempt sends its key at once
                pass
            for node in running:
                node.pause()
            with pytest.raises(NotApplied):
                take(patient, name)
            for node in running:
                node.resume()
            assert patient.lock(name).acquire(timeout=60)


def test_call_that_these_nodes_cannot_serve_says_so(client, key):  # noqa: F811
    with pytest.raises(NotApplied, match="upgrade it"):
        client.set_async(key, "", ttl=60).result()


def test_prompt_counts_and_retries_the_jobs_of_a_named_queue(nodes, client, name):  # noqa: F811
    queue = client.queue(name, max_attempts=1)
    queue.put(1)
    queue.take().release()
    done = run_main(main, *nodes.addresses, "-c", f"RETRY {name} --all", f"QUEUES {name}")
    assert done.out.decode().startswith(f"1\n{name} waiting 1 running 0 delayed 0 failed 0")


def test_counter_that_expires_after_the_read_is_never_without_ttl(client, key, monkeypatch):  # noqa: F811
    read = RemoteStore.range

    async def read_and_expire(self, *arguments):
        response = await read(self, *arguments)
        await self.revoke(lease)
        return response

    client.incr(key, ttl=600)
    lease = client.entry(key).lease
    with client.watch(key) as watch:
        monkeypatch.setattr(RemoteStore, "range", read_and_expire)
        assert client.incr(key, ttl=600) == 1
        deleted, created = watch.next(30), watch.next(30)
    assert (deleted.kind, created.revision, bool(client.ttl(key))) == ("delete", client.entry(key).revision, True)


def test_contended_counter_that_expires_during_the_call_gets_a_new_ttl(client, key, monkeypatch):  # noqa: F811
    apply, finish, transact = RemoteStore.apply, RemoteStore.finish, RemoteStore.transact

    async def conflict(self, *arguments):
        await finish(self, self.new_call(Code.INCREMENT, key.encode(), b"1"))
        monkeypatch.setattr(RemoteStore, "transact", transact)
        return await transact(self, *arguments)

    async def expire_first(self, code, *arguments):
        if code == Code.INCREMENT:
            await self.revoke(lease)
        return await apply(self, code, *arguments)

    client.incr(key, ttl=600)
    lease = client.entry(key).lease
    monkeypatch.setattr(RemoteStore, "transact", conflict)
    monkeypatch.setattr(RemoteStore, "apply", expire_first)
    assert client.incr(key, ttl=600) == 1
    assert client.ttl(key)


def test_idle_client_uses_the_new_operations_once_all_members_have_them(tmp_path, monkeypatch):
    monkeypatch.setattr("raftkv.client.pipeline.session._NEW_STATUS_S", 60)
    with Cluster(tmp_path, 3, is_forked=True) as cluster:
        present, cluster.program = cluster.program, [str(program_of(BEFORE_DEADLINES, tmp_path / "released"))]
        cluster.start(cluster.nodes[:2])
        with cluster.client(60) as client:
            client.put("founded", "")
        cluster.kill()
        cluster.program = present
        cluster.start(cluster.nodes[:2])
        with cluster.client(timeout=30) as idle:
            idle.set("before", "", ttl=600)
            assert not cluster.leader().status(60).state_version, "only a new cluster leaves a founder out"
            cluster.nodes[2].start()
            wait_until(lambda: cluster.leader().status(60).state_version, "the version is recorded", 60)
            idle.set_async("after", "", ttl=600).result()
            assert idle.ttl("after")


def test_prefix_is_deleted_and_quotas_ask_for_the_upgrade(client, name):  # noqa: F811
    assert client.transaction(then=[Put(name + "a", ""), Put(name + "b", "")], reserve=1)
    assert client.delete_prefix(name) == 2
    for call in client.usage, client.quotas, lambda: client.set_quota(name, 5000):
        with pytest.raises(NotApplied, match="upgrade") as refused:
            call()
        assert refused.value.code == "FAILED_PRECONDITION"
