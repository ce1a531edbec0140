"""The client's thread: it recovers from a lack of threads or file descriptors, and ends with the client and the
process."""

import math
import multiprocessing
import os
import pickle
from pathlib import Path
from queue import SimpleQueue
from unittest import mock

import pytest

from raftkv import AsyncClient, Client, NotApplied, OutcomeUnknown
from tests.modules.client.timeouts import timeout_of
from tests.support.client_programs import calls_in_finalizer, calls_in_thread, run, write_at_exit
from tests.support.fake_cluster import FakeCluster, respond
from tests.support.long_tests import slow_test
from tests.support.processes import wait_until

# ---- the end of the process ------------------------------------------------------------------------------------------


def test_calls_of_a_global_object_are_refused_when_the_interpreter_exits(cluster: FakeCluster) -> None:
    calls = 'lambda: self.client.get("key"), lambda: self.client.get_async("key").result(), self.client.status'
    lines = run(cluster, calls_in_finalizer("set", calls)).stdout.splitlines()
    assert lines == ["the interpreter is ending; nothing was read"] * 3


def test_client_works_until_it_is_closed_at_exit(cluster: FakeCluster) -> None:
    run(cluster, write_at_exit("set"))
    assert cluster.machine.get(b"key") == b"the end"
    wait_until(lambda: not cluster.machine.session_count, "the session has been closed")


def test_process_can_exit_during_calls(cluster: FakeCluster) -> None:
    many = 'futures = [client.set_async("key", "") for _ in range(1000)]'
    run(cluster, calls_in_thread("set", 'client.set("key", "")') + many)


# ---- forks and other processes ---------------------------------------------------------------------------------------

FORK = """
import asyncio, os, sys, warnings
from concurrent.futures import wait
from raftkv import AsyncClient, Client, Error

async def begin():
    client = AsyncClient(sys.argv[1:])
    await client.set("key", "")
    return client

warnings.simplefilter("ignore")  # Python warns of forks beside threads
with Client(sys.argv[1:]) as client:
    client.set("key", "1")
    other = asyncio.run(begin())
    under_way = [client.set_async(key, "1") for key in ["other"] * 4998 + ["pending"] * 2]
    if not os.fork():
        assert not under_way[-2].cancel(), "the other process sends it"
        ended = []
        for call in under_way[-2:]:
            call.add_done_callback(ended.append)
        assert ended == under_way[-2:]
        assert under_way[-1].exception() is not None
        assert len(wait(under_way).done) == 5000
        assert ended == under_way[-2:]
        print(type(under_way[-1].exception()).__name__, under_way[-1].exception())
        client.set("key", "2")
        print(client.get_async("key").result(), asyncio.run(other.get("key")), len(client.members()), flush=True)
        assert len(client.status()) == len(asyncio.run(other.status())) == 3
        client.close()
        os._exit(0)
    assert not os.wait()[1]
    assert all(call.exception() is None for call in under_way)
    client.set("key", "3")
    print(client.get("key").decode())
    asyncio.run(other.close())
"""


@pytest.mark.skipif(not hasattr(os, "fork"), reason="the system has no fork")
def test_inherited_client_works_and_its_pending_writes_stay_with_the_parent(cluster: FakeCluster) -> None:
    def respond_after_the_fork(member, request, stream):
        if b"pending" in request.batch:
            wait_until(lambda: cluster.machine.get(b"key") == b"2", "the child has written")
        return respond(member, request, stream)

    cluster.next_calls(*[respond_after_the_fork] * 10_000)
    pending, in_child, in_parent = run(cluster, FORK).stdout.splitlines()
    assert pending.startswith("OutcomeUnknown it was begun before a fork, and stays with the parent process")
    assert (in_child, in_parent) == ("b'2' b'2' 3", "3")


FORK_DURING_COMPLETION = """
import os, sys, threading, warnings
from raftkv import Client
from raftkv.client.pipeline.futures import CallFuture

begun, forked = threading.Event(), threading.Event()

def set_result(future, result):
    del CallFuture.set_result
    begun.set()
    forked.wait()
    future.set_result(result)

warnings.simplefilter("ignore")
CallFuture.set_result = set_result
with Client(sys.argv[1:]) as client:
    client.set("key", "1")
    future = client.get_async("key")
    begun.wait()
    if not os.fork():
        print(future.done() and future.result(), flush=True)
        os._exit(0)
    forked.set()
    os.wait()
    print(future.result())
"""


@pytest.mark.skipif(not hasattr(os, "fork"), reason="the system has no fork")
def test_future_that_is_being_completed_at_a_fork_has_its_result_in_both_processes(cluster: FakeCluster) -> None:
    assert run(cluster, FORK_DURING_COMPLETION).stdout.split() == ["b'1'", "b'1'"]


def test_client_can_be_sent_to_a_spawned_process(cluster: FakeCluster) -> None:
    with Client(cluster.addresses) as client:
        client.set("key", "parent")
        worker = multiprocessing.get_context("spawn").Process(target=Client.set, args=(client, "key", "child"))
        worker.start()
        worker.join(60)
        assert (worker.exitcode, client.get("key")) == (0, b"child")


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_copy_of_a_client_has_its_arguments(kind: type[Client] | type[AsyncClient]) -> None:
    client = kind(["https://127.0.0.1:1"], 3, user="ann", password="secret")
    copy = pickle.loads(pickle.dumps(client))
    assert (type(copy), copy._addresses, copy._timeout) == (kind, ["127.0.0.1:1"], 3)
    assert copy._cluster.access.arguments == client._cluster.access.arguments


def test_view_can_be_pickled() -> None:
    view = Client(["127.0.0.1:1"]).view("users/", "text")
    assert repr(pickle.loads(pickle.dumps(view))) == "<View of b'users/'>"


def test_client_that_release_0_1_0_has_pickled_loads() -> None:
    data = (
        b"craftkv.client.inheritance\n_copy\n(craftkv.client.client\nClient\n(lV127.0.0.1:1\naF3.0\n(dVca\nNsVcert\nNs"
        b"Vkey\nNsVtls\nI00\nsVuser\nNsVpassword\nNsVtransport\nVbuiltin\nstR."
    )
    with pickle.loads(data) as client:
        assert repr(client) == "<Client 127.0.0.1:1>"


def test_finalizer_on_the_clients_own_thread_is_told_the_cause(cluster: FakeCluster) -> None:
    errors = SimpleQueue[str]()

    class Garbage:
        def __del__(self) -> None:
            for call in (lambda: client.get("key"), client.members, lambda: client.put("key", "")):
                try:
                    call()
                except NotApplied as error:
                    errors.put(str(error))

    with Client(cluster.addresses) as client:
        client._cluster.worker.post(Garbage)
        for _ in range(3):
            assert errors.get(timeout=30).startswith("the garbage collector runs this finalizer (__del__) on the")


# ---- threads and descriptors -----------------------------------------------------------------------------------------


FORGOTTEN = """
import gc, os, sys, warnings
from raftkv import Client
from tests.support.processes import wait_until

def resources():
    return len(os.listdir("/proc/self/fd")), len(os.listdir("/proc/self/task"))

def use(is_in_a_cycle):
    client = Client(sys.argv[1:])
    if is_in_a_cycle:
        client.itself = client
    return client.set_async("key", "")

before = resources()
with warnings.catch_warnings(record=True) as caught:
    warnings.simplefilter("always")
    for future in [use(False), use(False), use(True)]:
        future.result()
    gc.collect()
print(*[warning.message for warning in caught], sep="\\n")
wait_until(lambda: resources() == before, "threads and descriptors have gone")
"""


@slow_test
@pytest.mark.skipif(not Path("/proc/self/task").exists(), reason="the system does not list threads as files")
def test_forgotten_client_ends_its_calls_and_leaves_nothing_behind(cluster: FakeCluster) -> None:
    told = run(cluster, FORGOTTEN).stdout.splitlines()
    assert len(told) == 3
    assert all("unclosed <Client 127.0.0.1:" in line for line in told)


def test_client_works_again_after_the_system_gave_no_threads(cluster: FakeCluster) -> None:
    failure = RuntimeError("can't start new thread")
    with Client(cluster.addresses, timeout=5) as client:
        with mock.patch("_thread.start_new_thread", side_effect=failure):
            for call in (lambda: client.set("key", "1"), client.set_async("key", "1").result, client.status):
                with pytest.raises(NotApplied, match="can't start new thread") as refused:
                    call()
                assert refused.value.code == "RESOURCE_EXHAUSTED"
        client.set("key", "2")
        assert client.get("key") == b"2"


def test_client_connects_again_after_the_system_gave_no_threads(cluster: FakeCluster) -> None:
    """The client's own thread runs, but not those of its connections."""
    with Client(cluster.addresses, timeout=0.3) as client:
        failure = mock.patch("threading.Thread.start", side_effect=RuntimeError("can't start new thread"))
        with failure, pytest.raises(NotApplied):
            client.set("key", "1")
        with timeout_of(client):
            client.set("key", "2")


def test_client_goes_on_after_an_unexpected_exception_in_its_thread(
    cluster: FakeCluster, caplog: pytest.LogCaptureFixture
) -> None:
    with Client(cluster.addresses, timeout=5) as client:
        client.set("key", "1")
        client._cluster.worker.post(mock.Mock(side_effect=MemoryError))
        assert cluster.leader.last_stream.ended.wait(10)
        client.set("key", "2")
        assert client.get("key") == b"2"
    assert "MemoryError" in caplog.text


def test_writes_fail_if_there_is_no_memory_to_send_them(cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    with Client(cluster.addresses) as client:
        client.set("key", "1")
        with monkeypatch.context() as patched:
            patched.setattr("raftkv.client.pipeline.session.encode_operations", mock.Mock(side_effect=MemoryError))
            assert isinstance(client.set_async("key", "2").exception(timeout=10), OutcomeUnknown)
        client.set("key", "3")


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
@pytest.mark.parametrize(("kind", "error"), [("writes", OutcomeUnknown), ("reads", NotApplied)])
def test_calls_fail_after_an_unexpected_exception_while_their_response_is_processed(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch, kind: str, error: type[Exception]
) -> None:
    with Client(cluster.addresses) as client:
        client.set("key", "1")
        failing = "write_result" if kind == "writes" else "matches"

        def fail(*arguments: object) -> None:
            monkeypatch.undo()
            raise MemoryError

        monkeypatch.setattr(f"raftkv.client.pipeline.responses.{failing}", fail)
        call = client.set_async("key", "2") if kind == "writes" else client.keys_async("key")
        assert isinstance(call.exception(timeout=10), error)
        client.set("key", "3")
        assert client.get("key") == b"3"


def test_finalizer_that_runs_in_the_clients_thread_never_waits_for_it(cluster: FakeCluster) -> None:
    """The garbage collector may run in any thread, also in one that holds the client's lock."""
    refusals: SimpleQueue[str] = SimpleQueue()
    client = Client(cluster.addresses, timeout=30)
    client.set("key", "1")

    def finalize() -> None:
        with client._cluster.worker.lock:
            for call in (lambda: client.get("key"), lambda: client.set("key", "2"), client.status, client.members):
                try:
                    call()
                except NotApplied as error:
                    refusals.put(error.code)
            future = client.set_async("key", "3")
            future.add_done_callback(lambda future: refusals.put("done"))

    client._cluster.worker.post(finalize)
    assert [refusals.get(timeout=10) for _ in range(5)] == ["FAILED_PRECONDITION"] * 4 + ["done"]
    client._cluster.worker.post(client.close)
    wait_until(lambda: not client._cluster.worker.is_running, "the client has ended")
    wait_until(lambda: not cluster.machine.session_count, "the session has been closed")


def test_close_ends_the_connection(cluster: FakeCluster) -> None:
    with Client(cluster.addresses) as client:
        client.set("key", "")
        stream = cluster.leader.last_stream
    assert stream is not None
    assert stream.ended.wait(10)


def test_administrative_call_that_lacks_a_thread_is_not_sent_later(cluster: FakeCluster) -> None:
    with Client(cluster.addresses) as client:
        members = client._cluster
        with mock.patch.object(members.worker, "wake", side_effect=RuntimeError), pytest.raises(NotApplied):
            members.call(members.search.members[0], "TransferLeadership", mock.Mock(), math.inf)
        with mock.patch.object(members.access, "call", wraps=members.access.call) as call:
            client.status()
        assert {each.args[1] for each in call.call_args_list} == {"Status"}
