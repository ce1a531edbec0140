"""Closing a client, and the end of a program, wait for pipelined writes, and log those that fail."""

import _thread
import re
import signal
import subprocess
import sys
import textwrap
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from unittest.mock import Mock

import pytest

from raftkv import Client, NotApplied
from raftkv.testing import RaftCluster
from tests.modules.client.pipeline.together import LONG, script
from tests.modules.client.timeouts import timeout_of
from tests.support.fake_cluster import respond, wait_for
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


def test_writes_that_time_out_during_close_are_logged_once(cluster, caplog):
    cluster.elect(0)
    client = Client(cluster.addresses, 0.2)
    writes = [client.set_async("key", "") for _ in range(8)]
    assert writes[0].cancel()
    client.close()
    client.close()
    assert logged_failures(caplog.text) == [7]


@pytest.mark.parametrize("reads_an_error", [False, True])
def test_earlier_failures_are_logged_unless_the_program_reads_errors(cluster, caplog, reads_an_error):
    with Client(cluster.addresses, LONG) as client:
        writes = [client.set_async("k" * 10_000, "") for _ in range(3)]
        wait(writes, LONG)
        if reads_an_error:
            with pytest.raises(NotApplied):
                writes[0].result()
    assert logged_failures(caplog.text) == ([] if reads_an_error else [3])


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


def test_write_that_a_callback_begins_during_close_is_logged(cluster, caplog):
    cluster.elect(0)
    client = Client(cluster.addresses, 3600)
    client.get_async("key").add_done_callback(lambda _: client.set_async("copy", ""))
    client.close()
    assert logged_failures(caplog.text) == [1]


def test_write_that_finds_no_thread_is_logged(cluster, caplog, monkeypatch):
    with Client(cluster.addresses, LONG) as client, monkeypatch.context() as patch:
        patch.setattr(_thread, "start_new_thread", Mock(side_effect=RuntimeError("can't start new thread")))
        client.set_async("key", "")
    assert logged_failures(caplog.text) == [1]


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
import multiprocessing, sys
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
