"""The client in forked processes, under gevent and eventlet, and with only those names that Windows has."""

import subprocess
import sys
import textwrap
from uuid import uuid4

import pytest

from tests.support import mock_windows
from tests.support.long_tests import slow_test
from tests.support.platforms import MACOS, WINDOWS
from tests.support.processes import ROOT

PATCHES = {
    "threads": "",
    "gevent": "from gevent import monkey; monkey.patch_all()\n",
    "eventlet": "import eventlet; eventlet.monkey_patch()\n",
}
IMPORT = """
import asyncio, os, sys, threading, time
from raftkv import AsyncClient, Client, Error, NotApplied, NotHeld
name, *addresses = sys.argv[1:]

def refusal(call):
    try:
        call()
    except Error as error:
        return str(error)
    raise AssertionError("it was not refused")

def until(condition):
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.01)

def in_child(function):
    if not (child := os.fork()):
        function()
        sys.exit()
    assert os.waitpid(child, 0)[1] == 0
"""


def run(addresses, *parts, warnings=""):
    """Run a program, which must end without an error. Returns its output."""
    program = "\n".join(map(textwrap.dedent, parts))
    command = [sys.executable, "-W", "ignore", "-c", program, uuid4().hex, *addresses]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=100)
    assert done.returncode == 0, done.stderr
    assert [line for line in done.stderr.splitlines() if not warnings or warnings not in line] == []
    return done.stdout


# ---- forks -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", PATCHES)
@slow_test
def test_child_has_the_client_and_its_mirror_but_not_what_the_parent_holds(addresses, kind):
    program = """
        client = Client(addresses, timeout=30)
        client.set(name + "/color", "red")
        settings, watch = client.mirror(name + "/"), client.watch(name + "/color")
        held, free, lease = client.lock(name + "-held", ttl=60), client.lock(name + "-free"), client.lease(60).grant()
        held.acquire()

        def child():
            with Client(addresses, timeout=30) as other:
                other.set(name + "/color", "blue")
            assert settings[name + "/color"] == b"blue"
            client.set(name + "/color", "green")
            until(lambda: settings[name + "/color"] == b"green")
            assert (held.locked(), held.lost.is_set(), lease.is_alive) == (False, True, False)
            uses = held.release, lambda: held.token, lambda: held.set(name, ""), lease.revoke, watch.next
            for use in (*uses, lambda: client.put(name, "", lease=lease)):
                assert "stays with the parent process" in refusal(use)
            assert not held.acquire(blocking=False)
            with free, lease:
                client.put(name, "", lease=lease)
            client.close()

        in_child(child)
        assert [watch.next(30).value, watch.next(30).value] == [b"blue", b"green"]
        client.put(name, "", lease=lease)
        held.release()
        client.close()
    """
    run(addresses, PATCHES[kind], IMPORT, program)


def test_inherited_future_is_done_in_the_child():
    program = """
        import socket
        silent = socket.create_server(("127.0.0.1", 0))
        client = Client(f"127.0.0.1:{silent.getsockname()[1]}", timeout=600)
        polled, wrapped = client.get_async(name), client.get_async(name)

        async def wait():
            await asyncio.wait_for(asyncio.wrap_future(wrapped), 30)

        def child():
            assert polled.done()
            assert "stays with the parent process" in refusal(lambda: asyncio.run(wait()))

        in_child(child)
        client.close()
    """
    run([], IMPORT, program)


def test_inherited_mirror_calls_back_although_the_child_never_uses_the_client(addresses):
    program = """
        client, seen = Client(addresses, timeout=30), []
        client.mirror(name, on_change=lambda key, value: seen.append(value))

        def child():
            with Client(addresses, timeout=30) as other:
                other.set(name, "new")
            until(lambda: seen == [b"new"])

        in_child(child)
    """
    run(addresses, IMPORT, program)


def test_inherited_mirror_of_asyncio_refuses_reads_until_it_is_awaited(addresses):
    program = """
        client = AsyncClient(addresses, timeout=30)
        lock = client.lock(name + "-lock")

        async def begin():
            return await client.mirror(name)

        async def go_on():
            async with client, lock:
                await client.set(name, "new")
                assert "write `await mirror`" in refusal(lambda: mirror.get(name))
                assert (await mirror)[name] == b"new"

        mirror = asyncio.new_event_loop().run_until_complete(begin())
        if not os.fork():
            asyncio.run(go_on())
            os._exit(0)
        os._exit(os.wait()[1] > 0)
    """
    run(addresses, IMPORT, program)


@slow_test
def test_threads_of_a_child_may_all_be_the_first_to_use_the_client(addresses):
    program = """
        from concurrent.futures import ThreadPoolExecutor
        client = Client(addresses, timeout=30)
        mirror = client.mirror(name)

        def count(_):
            len(mirror)
            with client.lock(name + "-lock"):
                client.set(name, client.get(name) + b"+")

        def child():
            sys.setswitchinterval(1e-5)
            list(ThreadPoolExecutor(8).map(count, range(8)))

        client.set(name, "")
        in_child(lambda: in_child(child))
        print(client.get(name).decode())
    """
    assert run(addresses, IMPORT, program) == "++++++++\n"


def test_thread_of_a_child_waits_while_another_replaces_the_parts_of_the_client(addresses):
    program = """
        from raftkv.client import base, store
        client = Client(addresses, timeout=30)
        mirror = client.mirror(name)

        def child():
            def create_late(worker, create=store.Background, lock=base.renewal_lock):
                base.renewal_lock = lambda: waits.set() or lock()
                other.start()
                assert waits.wait(30)
                return create(worker)

            waits, other = threading.Event(), threading.Thread(target=lambda: print(len(mirror)), daemon=True)
            store.Background = create_late
            client.get(name)
            other.join()

        in_child(child)
    """
    assert run(addresses, IMPORT, program) == "0\n"


# ---- gevent and eventlet ---------------------------------------------------------------------------------------------

CREATE = """
    from raftkv.client.coordination.holds import waiting
    waiting._RESPONSE_S = 30.0  # else a timed `acquire` raises unless the cluster responds within a second
    one, two = (Client([each.replace("127.0.0.1", "localhost") for each in addresses], timeout=30) for _ in "12")
"""
USE = """
    mirror = one.mirror(name)
    with one.lock(name + "-lock"):
        pass
"""
EVERYTHING = """
    from concurrent.futures import wait
    mirror = globals().get("mirror", None) or one.mirror(name)

    def count(client):
        for _ in range(3):
            with client.lock(name + "-lock"):
                value = client.get(name) or b""
                time.sleep(0.001)
                client.set(name, value + b"+")
            assert asyncio._get_running_loop() is None  # else Django would refuse to use its database

    threads = [threading.Thread(target=count, args=(client,)) for client in (one, two, one, two)]
    with two.watch(name) as watch:
        [thread.start() for thread in threads]
        assert [len(watch.next(30).value) for _ in range(12)] == [*range(1, 13)]
        [thread.join() for thread in threads]
        assert watch.next(0.1) is None
    until(lambda: mirror.get(name) == b"+" * 12)
    large = b"x" * 1000000
    assert not wait([one.set_async("large", large) for _ in range(8)], 60).not_done
    assert two.get_async("large").result(30) == large
    assert len(one.status()) == 3
    with one.lock(name + "-lock"):
        assert not two.lock(name + "-lock").acquire(timeout=0.1)
    one.close(), two.close()

    import socket
    silent = socket.socket()
    silent.bind(("127.0.0.1", 0))
    silent.listen()
    with Client([f"127.0.0.1:{silent.getsockname()[1]}"], timeout=0.3) as client:
        for call in (lambda: client.set("k", ""), lambda: client.lock("k").acquire(False), client.mirror):
            assert "gave up after 0.3 s" in refusal(call)
"""
ORDERS = {
    "patch first": lambda patch: (patch, IMPORT, CREATE),
    "after the import": lambda patch: (IMPORT, patch, CREATE),
    "after the client is created": lambda patch: (IMPORT, CREATE, patch),
    "after the client is used": lambda patch: (IMPORT, CREATE, USE, patch),
}


@pytest.mark.parametrize("library", ["gevent", "eventlet"])
@pytest.mark.parametrize("order", [pytest.param(o, marks=[slow_test] * ("client" in o)) for o in ORDERS])
@slow_test
def test_two_clients_work_among_greenlets(addresses, library, order):
    run(addresses, *ORDERS[order](PATCHES[library]), EVERYTHING, warnings="not greened")


@slow_test
def test_client_works_while_another_greenlet_runs_an_event_loop(addresses):
    program = """
        async def main():
            loop = asyncio.get_running_loop()
            with Client(addresses, timeout=30) as client, client.lock(name):
                assert asyncio.get_running_loop() is loop
            assert asyncio.get_running_loop() is loop

        asyncio.run(main())
    """
    run(addresses, PATCHES["gevent"], IMPORT, program)


@pytest.mark.parametrize("library", ["gevent", "eventlet"])
@slow_test
def test_grpcio_is_refused_among_greenlets(addresses, library):
    create = 'create = lambda: Client(addresses, transport="grpcio"); early = create()'
    check = """
        for call in (create, lambda: early.get(name)):
            assert 'use transport="builtin"' in refusal(call)
    """
    run(addresses, IMPORT, create, PATCHES[library], check, warnings="not greened")


@slow_test
def test_clients_work_if_gevent_leaves_threads_alone(addresses):
    run(addresses, "from gevent import monkey; monkey.patch_all(thread=False, queue=False)", IMPORT, CREATE, EVERYTHING)


@slow_test
def test_all_greenlets_that_wait_for_a_future_are_woken():
    """Python's own `Event` switches to other greenlets while the future's lock is held."""
    program = """
        import concurrent.futures, gevent, socket
        silent = socket.create_server(("127.0.0.1", 0))
        future = Client("127.0.0.1:%d" % silent.getsockname()[1], timeout=60).get_async(name)
        waiting = [gevent.spawn(concurrent.futures.wait, [future]) for _ in range(30)]
        gevent.idle()
        assert future.cancel()
        assert len(gevent.joinall(waiting, 30)) == 30
    """
    run([], "from gevent import monkey; monkey.patch_all(Event=False)", IMPORT, program)


ONLY_SOCKETS = {
    "gevent": "import gevent as green; from gevent import monkey; monkey.patch_all(thread=False); join = 'get'",
    "eventlet": "import eventlet as green; green.monkey_patch(thread=False); join = 'wait'",
}


@pytest.mark.parametrize("library", ONLY_SOCKETS)
@slow_test
def test_greenlets_of_one_real_thread_wait_for_each_others_locks(addresses, library):
    program = """
        def count(lock):
            for _ in range(3):
                with lock:
                    value = one.get(name) or b""
                    green.sleep(0.001)
                    one.set(name, value + b"+")

        locks = [one.lock(name, reentrant=True)] * 3 + [one.lock(name), two.lock(name)]
        for greenlet in [green.spawn(count, lock) for lock in locks]:
            getattr(greenlet, join)()
        assert two.get(name) == b"+" * 15

        green.spawn(one.queue(name + "-jobs").put, "late")
        job = one.queue(name + "-jobs").take()
        green.spawn(two.delete_prefix, name + "-jobs")
        assert job.lost.wait()

        descriptors = len(os.listdir("/dev/fd"))
        for _ in range(20):
            assert len(one.status()) == 3
        until(lambda: len(os.listdir("/dev/fd")) < descriptors + 20)
    """
    run(addresses, ONLY_SOCKETS[library], IMPORT, CREATE, program)


# ---- frozen clocks ---------------------------------------------------------------------------------------------------

FREEZERS = {
    "freezegun": "import freezegun; frozen = freezegun.freeze_time('2024-01-01', real_asyncio=True)",
    "time-machine": "import time_machine; frozen = time_machine.travel(1704067200, tick=False)",
}


@pytest.mark.parametrize("is_imported_first", [True, False])
@pytest.mark.parametrize("library", FREEZERS)
@slow_test
def test_clients_work_while_the_clock_is_frozen_and_afterwards(addresses, library, is_imported_first):
    program = """
        async def use_asyncio():
            async with AsyncClient(addresses, timeout=30) as client:
                assert await client.get(name) == b"value"
                assert not await client.lock(name).acquire(timeout=0.1)

        def use():
            one.set(name, "value")
            with one.lock(name):
                assert not two.lock(name).acquire(timeout=0.1)
                asyncio.run(use_asyncio())
            assert len(one.members()) == 3

        use()
        frozen.stop()
        use()
        frozen.start()
        one.delete(name)
    """
    start = [IMPORT, "frozen.start()"] if is_imported_first else ["frozen.start()", IMPORT]
    run(addresses, FREEZERS[library], *start, CREATE, program, EVERYTHING)


# ---- macOS -----------------------------------------------------------------------------------------------------------


@slow_test
def test_clients_work_with_the_sockets_of_macos(addresses):
    run(addresses, MACOS, IMPORT, CREATE, EVERYTHING)


# ---- Windows ---------------------------------------------------------------------------------------------------------


@slow_test
def test_library_needs_nothing_that_windows_lacks(addresses, tmp_path):
    backup = f"assert Client(addresses).backup({str(tmp_path / 'backup')!r}).keys"
    in_asyncio = "asyncio.run(AsyncClient(addresses).put(name, ''))"
    files = f"""
        import runpy
        sys.modules["raftkv.core.storage.disk"] = runpy.run_path({mock_windows.__file__!r})["MockFiles"]().module
    """
    run(addresses, WINDOWS, IMPORT, files, CREATE, EVERYTHING, "Client(addresses).delete('large')", backup, in_asyncio)
    assert [path.name for path in tmp_path.iterdir()] == ["backup"]


@slow_test
def test_interactive_client_needs_nothing_that_windows_lacks(addresses):
    program = """
        from raftkv.tools.shell.main import main
        commands = ["SET windows 11", "GET windows", "PUT windows 12 --ttl 60", "TOP --once", "DOCTOR"]
        main([*sys.argv[2:], "--keep-going", "-c", *commands, "LOCK windows -- true"])
    """
    lines = run(addresses, WINDOWS, program, warnings="cannot start true: on Windows").splitlines()
    assert lines[:2] == ["OK", "11"]
    assert not [line for line in lines if line.startswith("ERROR")]
