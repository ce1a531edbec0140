"""A process is copied without its knowledge, as by CRIU or AWS Lambda's SnapStart.

gevent keeps the whole program in one thread, so the C library's `fork` copies all of it. The copy keeps the process id,
only its wall clock shows the pause, and its connections look alive until something is sent on them."""

import pytest

from tests.modules.client.programs.test_processes import IMPORT, PATCHES, run
from tests.support.long_tests import slow_test

SETUP = """
import os
os.environ["GEVENT_BACKEND"] = "poll"  # copies would share an epoll object
os.getpid = lambda pid=os.getpid(): pid
"""
COPYING = """
import ctypes, gevent, socket, traceback
from contextlib import suppress
from raftkv.client.coordination.holds import leases
from raftkv.client.pipeline import driver

libc, paused = ctypes.PyDLL(None), 0
driver.wall_clock = leases.wall_clock = lambda: time.time() + paused
client = Client(addresses, timeout=30, transport="builtin")

def reset_at_first_byte(far):
    far.recv(1)
    far.close()

def lose_connections():
    for number in range(3, 100):
        with suppress(OSError), socket.socket(fileno=os.dup(number)) as each:
            if each.family == socket.AF_INET:
                near, far = socket.socketpair()
                os.dup2(near.fileno(), number)
                gevent.spawn(reset_at_first_byte, far)

def copy(function):
    '''Copy the process now. Returns a function that lets the copy run, and waits for its end.'''
    global paused
    resumed, resume = os.pipe()
    if not (child := libc.fork()):
        try:
            os.close(resume)
            os.read(resumed, 1)
            lose_connections()
            paused = 60
            function()
            os._exit(0)
        except BaseException:
            traceback.print_exc()
            os._exit(1)

    def finish():
        os.write(resume, b"x")
        libc.waitpid(child, ctypes.byref(status := ctypes.c_int(1)), 0)
        assert status.value == 0

    return finish
"""


@slow_test
def test_each_copy_has_its_own_writes_and_ids(addresses):
    program = """
        def work():
            number = client.incr(name)
            client.set(f"{name}/{number}", "paid")
            client.queue(name + "-jobs").put("job")

        client.set(name, "0")
        client.queue(name + "-jobs").put("job")
        for finish in [copy(work) for _ in range(3)]:
            finish()
        work()
        assert client.keys(name + "/") == [f"{name}/{number}".encode() for number in (1, 2, 3, 4)]
        assert client.queue(name + "-jobs").stats().waiting == 5
        client.close()
    """
    run(addresses, SETUP, PATCHES["gevent"], IMPORT, COPYING, program)


@pytest.mark.parametrize("action", ["acquire", "wait", "close"])
@slow_test
def test_copy_leaves_a_cached_lease_to_the_original(addresses, action):
    program = f"""
        lock = client.lock(name, ttl=60)

        def acquire():
            assert not lock.acquire(blocking=False)
            client.close()

        def wait():
            leases._CACHED_S = 0
            client._renewer.has_changed = True
            until(lambda: not any(client._renewer._cached.values()) and not client._renewer.revocations())

        close = client.close
        leases._CACHED_S, leases._CLOSE_S = 15, 30
        with lock:
            cached = client.entry(client.keys(name)[0]).lease
        finish = copy({action})
        with lock:
            finish()
            assert [client.entry(key).lease for key in client.keys(name)] == [cached]
        client.close()
    """
    run(addresses, SETUP, PATCHES["gevent"], IMPORT, COPYING, program)
