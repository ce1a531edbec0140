"""Closing a client, and the end of a program, wait for pipelined writes, and report those that fail."""

import _thread
import pickle
import re
import signal
import subprocess
import sys
import textwrap
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing, suppress
from unittest.mock import Mock

import pytest

from raftkv import Client, NotApplied, OutcomeUnknown
from raftkv.client.internal import close_quietly
from raftkv.testing import RaftCluster
from tests.modules.client.pipeline.together import LONG, script
from tests.modules.client.timeouts import timeout_of
from tests.support.fake_cluster import hang, respond, wait_for
from tests.support.long_tests import slow_test
from tests.support.processes import ROOT, free_addresses, wait_until


def logged_failures(text):
    return [int(number) for number in re.findall(r"raftkv: (\d+) of the writes", text)]


def test_close_waits_for_pipelined_writes(cluster, caplog):
    client = Client(cluster.addresses, LONG)
    writes = [client.set_async(f"row/{number}", "x") for number in range(3000)]
    client.close()
    assert len(cluster.machine) == 3000
    assert {write.exception(0) for write in writes} == {None}
    assert logged_failures(caplog.text) == []


def test_close_does_not_wait_for_reads(cluster, caplog):
    cluster.elect(0)
    client = Client(cluster.addresses, 3600)
    read = client.get_async("key")
    client.close()
    assert "the client is closed" in str(read.exception(0))
    assert logged_failures(caplog.text) == []


def test_writes_that_time_out_during_close_are_raised_once(cluster, caplog):
    cluster.elect(0)
    client = Client(cluster.addresses, 0.2)
    writes = [client.set_async("key", "") for _ in range(8)]
    assert writes[0].cancel()
    with pytest.raises(NotApplied, match=r"^7 of the writes"):
        client.close()
    assert client._driver.worker.is_over
    client.close()
    assert logged_failures(caplog.text) == []


def refused_write(client):
    write = client.set_async("k" * 10_000, "")
    wait([write], LONG)
    return write


def read_result(write):
    with suppress(NotApplied):
        write.result()


OBSERVERS = [read_result, lambda write: write.exception(), lambda write: write.add_done_callback(id)]


@pytest.mark.parametrize("observe", OBSERVERS)
def test_end_of_the_block_raises_only_the_failures_that_the_program_has_not_seen(cluster, observe):
    def load():
        with Client(cluster.addresses, LONG) as client:
            refused_write(client)
            observe(client.set_async("k" * 10_000, ""))
            for write in [refused_write(client)] * 2:
                observe(write)
            refused_write(client)

    with pytest.raises(NotApplied, match=r"^2 of the writes .* the key has 10000 bytes"):
        load()


def test_write_counts_as_unseen_if_the_wait_for_it_has_timed_out(cluster):
    cluster.elect(0)
    client = Client(cluster.addresses, 0.3)
    with client._driver.worker.lock, pytest.raises(TimeoutError):
        client.set_async("key", "").result(0)
    with pytest.raises(NotApplied, match=r"^1 of the writes"):
        client.close()


def test_close_does_not_raise_for_a_write_that_was_cancelled_too_late(cluster):
    with Client(cluster.addresses, LONG) as client:
        client.set("key", "")  # opens the session, so that the next request is the write
        has_arrived = script(cluster, hang)
        cluster.next_calls(*[hang] * 100)
        with timeout_of(client, 1.0):
            write = client.set_async("key", "")
        wait_until(has_arrived, "the write has arrived")
        assert not write.cancel()
    assert isinstance(write.exception(LONG), OutcomeUnknown)


def test_close_leaves_a_failure_to_the_thread_that_waits_for_it(cluster):
    cluster.elect(0)
    client = Client(cluster.addresses, 0.2)
    with ThreadPoolExecutor() as pool:
        with client._driver.worker.lock:
            write = client.set_async("key", "")
            error = pool.submit(write.exception)
            wait_until(lambda: write._is_awaited, "the thread waits")
        client.close()
    assert isinstance(error.result(), NotApplied)


def test_close_raises_outcome_unknown_if_any_write_may_have_been_applied(cluster):
    client = Client(cluster.addresses, LONG)
    refused_write(client)
    cluster.next_calls(*[hang] * 100)
    with timeout_of(client, 1.0):
        client.set_async("key", "")
    with pytest.raises(OutcomeUnknown, match=r"^2 of the writes"):
        client.close()


@pytest.mark.parametrize("error", [ValueError(), KeyboardInterrupt(), SystemExit(3)])
@pytest.mark.parametrize("manager", [lambda client: client, closing], ids=["block", "close"])
def test_failed_write_hides_no_other_exception(cluster, caplog, manager, error):
    client = Client(cluster.addresses, LONG)
    refused_write(client)
    with pytest.raises(type(error)), manager(client):
        raise error
    assert logged_failures(caplog.text) == [1]


@pytest.mark.parametrize("manager", [lambda client: client, closing], ids=["block", "close"])
def test_failed_write_replaces_a_successful_exit(cluster, manager):
    client = Client(cluster.addresses, LONG)
    refused_write(client)
    with pytest.raises(NotApplied), manager(client):
        sys.exit(0)


def test_block_in_an_exception_handler_raises_too(cluster):
    client = Client(cluster.addresses, LONG)
    try:
        raise FileNotFoundError
    except FileNotFoundError:
        with pytest.raises(NotApplied), client:
            refused_write(client)


def test_write_of_a_closed_client_counts_only_until_its_error_is_read(cluster):
    (client := Client(cluster.addresses, LONG)).close()
    assert client.set_async("key", "").exception().code == "CANCELLED"
    client.close()


def test_next_copy_does_not_raise_for_the_writes_of_a_dropped_one(client):
    copy = pickle.loads(pickle.dumps(client))
    refused_write(copy)
    del copy
    pickle.loads(pickle.dumps(client)).close()


def test_adapters_client_logs_instead_of_raising(cluster, caplog):
    refused_write(client := Client(cluster.addresses, LONG))
    close_quietly(client)
    assert logged_failures(caplog.text) == [1]


@pytest.mark.parametrize("ending", ["interrupt", "exception in the block"])
def test_abnormal_end_does_not_wait_but_logs(cluster, caplog, ending):
    cluster.elect(0)
    client = Client(cluster.addresses, 3600)
    for _ in range(5):
        client.set_async("key", "")
    with suppress(KeyboardInterrupt, ValueError):
        if ending == "interrupt":
            try:
                raise KeyboardInterrupt
            finally:
                client.close()
        with client:
            raise ValueError
    assert logged_failures(caplog.text) == [5]


def test_close_in_a_callback_lets_the_other_writes_finish(cluster):
    client, is_closed, first, second = Client(cluster.addresses, LONG), *(threading.Event() for _ in range(3))
    client.set("key", "")
    has_arrived = script(cluster, wait_for(first))
    client.get_async("key").add_done_callback(lambda _: (client.close(), is_closed.set()))
    wait_until(has_arrived, "the read has arrived")
    cluster.next_calls(wait_for(second), respond)
    write = client.set_async("key", "last")
    first.set()
    assert is_closed.wait(LONG)
    second.set()
    assert write.exception(LONG) is None
    wait_until(lambda: client._driver.worker.is_over, "the client has ended")


def test_write_that_a_callback_begins_during_close_is_raised(cluster):
    cluster.elect(0)
    client = Client(cluster.addresses, 3600)
    client.get_async("key").add_done_callback(lambda _: client.set_async("copy", ""))
    with pytest.raises(NotApplied, match=r"^1 of the writes"):
        client.close()


def test_write_that_finds_no_thread_is_raised(cluster, monkeypatch):
    client = Client(cluster.addresses, LONG)
    with monkeypatch.context() as patch:
        patch.setattr(_thread, "start_new_thread", Mock(side_effect=RuntimeError("can't start new thread")))
        client.set_async("key", "")
    with pytest.raises(NotApplied, match=r"^1 of the writes"):
        client.close()


@slow_test
def test_close_ends_a_waiting_call_at_once_and_keeps_a_lock_until_the_writes_have_ended():
    with RaftCluster(1) as node, Client(node.addresses, LONG) as other, ThreadPoolExecutor() as pool:
        client = Client(node.addresses, LONG)
        (lock := client.lock("held")).acquire()
        waiting = pool.submit(client.queue("empty").take)
        wait_until(lambda: client._renewer.sleepers, "it waits for a job")
        with timeout_of(client, LONG), client._driver.worker.lock:  # nothing is sent meanwhile
            client.set_async("key", "last")
            closing = pool.submit(client.close)
            assert "the client is closed" in str(waiting.exception(LONG))
            assert lock.locked()
        closing.result(LONG)
        assert other.get("key") == b"last"


# ---- the end of a program --------------------------------------------------------------------------------------------

LOAD = """
import atexit, multiprocessing, sys
early = []
atexit.register(lambda: [handler() for handler in early])
from raftkv import Client

def load(timeout=60):
    client = Client(sys.argv[1:], timeout)
    for number in range(3000):
        client.set_async(f"row/{number}", "x")
    return client
"""


def run(addresses, program):
    command = [sys.executable, "-W", "ignore", "-c", LOAD + textwrap.dedent(program), *addresses]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=100)


@pytest.mark.parametrize(
    "program",
    [
        "client = load()",
        "load()",
        "client = load(); sys.exit()",
        "with load(): sys.exit(0)",
        "client = load()\ntry: sys.exit()\nfinally: client.close()",
        "multiprocessing.get_context('fork').Process(target=load).start()",
        "early.append(load)",
        "client = Client(sys.argv[1:]); client.get_async('key').result(); early.append(load)",
        "multiprocessing.get_context('fork').Process(target=atexit.register, args=[load]).start()",
        "import billiard; (child := billiard.Process(target=load)).start(); child.join()",
    ],
)
@slow_test
def test_end_of_the_program_waits_for_pipelined_writes(cluster, program):
    done = run(cluster.addresses, program)
    assert (done.returncode, done.stderr) == (0, "")
    assert len(cluster.machine) == 3000


@slow_test
def test_end_of_the_program_logs_the_writes_that_time_out():
    assert logged_failures(run(free_addresses(1), "client = load(0.5)").stderr) == [3000]


@slow_test
def test_program_that_is_interrupted_does_not_wait_but_logs():
    done = run(free_addresses(1), "client = load(3600); raise KeyboardInterrupt")
    assert done.returncode == -signal.SIGINT
    assert logged_failures(done.stderr) == [3000]


@slow_test
def test_end_of_the_program_logs_the_failures_of_an_early_exit_handler():
    assert logged_failures(run(free_addresses(1), "early.append(lambda: load(0.5))").stderr) == [3000]


CELERY_POOL = """
import billiard.pool, time
from celery.concurrency.prefork import process_destructor
from celery.signals import worker_process_shutdown

# billiard sleeps for a second before `os._exit`, in which the writes would usually end.
billiard.pool.time = type("Time", (), vars(time) | dict(sleep=lambda seconds: time.sleep(min(seconds, 0.001))))

def on_shutdown(**_):
    load()

{}
pool = billiard.pool.Pool(1, maxtasksperchild=1, on_process_exit=process_destructor)
pool.apply(exec, [{!r}, {{}}])
pool.close()
pool.join()
"""


@pytest.mark.parametrize(
    ("setup", "task"),
    [("", "import __main__; __main__.load()"), ("worker_process_shutdown.connect(on_shutdown)", "pass")],
    ids=["task", "receiver of the signal"],
)
@slow_test
def test_end_of_a_process_of_celerys_pool_waits_for_pipelined_writes(cluster, setup, task):
    done = run(cluster.addresses, CELERY_POOL.format(setup, task))
    assert (done.returncode, done.stderr) == (0, "")
    assert len(cluster.machine) == 3000
