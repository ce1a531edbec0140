"""Nodes, commands and programs under Python's lazy imports, and with threads that inherit the context."""

import os
import subprocess
import sys

import pytest

from tests.support.copies import ROOT
from tests.support.processes import free_port

MODES = ["normal", "all"]

NODE = """
import sys
from raftkv.tools.daemon.main import main
run = main  # as the installed command does, this uses the module first
from raftkv.server.node.apis import Apis

class OnlyStandardLibrary:
    def find_spec(self, name, *_):
        if name.partition(".")[0] not in stdlib:
            print("imports", name, flush=True)

def import_then_watch(self, original=Apis.import_deferred):
    original(self)
    sys.meta_path.insert(0, OnlyStandardLibrary())
    print("watching", flush=True)

stdlib = sys.stdlib_module_names
Apis.import_deferred = import_then_watch
sys.exit(run())
"""

EVERY_FEATURE = """
import asyncio, sys, threading, raftkv

async def use_async():
    async with raftkv.AsyncClient(sys.argv[1]) as client, client.lock("lock"):
        await client.transaction(then=raftkv.Put("async", "v"))

asyncio.run(use_async())
with raftkv.Client(sys.argv[1]) as client:
    client.transaction(then=raftkv.Put("k", "v", ttl=60))
    with client.semaphore("permits", 2), client.mirror("") as mirror:
        client.view("view/")["a"] = [1]
    stop = threading.Event()
    client.queue("jobs").put("job")
    client.queue("jobs").work(lambda job: stop.set(), stop=stop)
    client.cron("cron", "* * * * *", print, stop=stop)
    client.users.add("ann", "secret")
    client.backup("backup")
    print(client.get_many(["k", "async"]))
"""


def python(directory, *words, mode="normal"):
    environment = os.environ | {"PYTHON_LAZY_IMPORTS": mode, "PYTHONPATH": str(ROOT)}
    streams = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    return subprocess.Popen([sys.executable, *words], cwd=directory, env=environment, **streams)


def output_of(directory, *words, mode="normal"):
    with python(directory, *words, mode=mode) as process:
        output, errors = process.communicate()
    assert process.returncode == 0, output + errors
    return output


@pytest.fixture
def address(make_cluster):
    cluster = make_cluster(size=1)
    cluster.start()
    return cluster[1].address


@pytest.mark.parametrize("mode", MODES)
def test_all_features_work_and_the_running_node_imports_nothing(mode, tmp_path):
    address = f"127.0.0.1:{free_port()}"
    (tmp_path / "raftkv-node").write_text(NODE)
    with python(tmp_path, "raftkv-node", "1", address, mode=mode) as node:
        try:
            assert node.stdout.readline() == f"node 1 ready on {address}\n"
            assert node.stdout.readline() == "watching\n"
            assert output_of(tmp_path, "-c", EVERY_FEATURE, address, mode=mode) == "[b'v', b'v']\n"
            commands = ["GET k", "STATUS", "LOCKS", "QUEUES", "SCHEDULES", "USAGE", "CLIENTS", "EXPORT", "TOP --once"]
            assert output_of(tmp_path, "-m", "raftkv", address, "-c", *commands, mode=mode).startswith("v\n")
        finally:
            node.terminate()
        output, errors = node.communicate()
    assert (node.returncode, output) == (0, ""), errors


UNUSED = {
    *("asyncio", "cronsim", "cryptography", "difflib", "grpc", "rich"),
    *("raftkv.client.store", "raftkv.client.coordination.holds.leases", "raftkv.client.watches.hub"),
    *("raftkv.core.raft.types", "raftkv.tools.doctor.report"),
}
GET = {
    "program.py": "import raftkv\nwith raftkv.Client(sys.argv[1]) as client: client.get('k')",
    "raftkv": "from raftkv.__main__ import main; main([sys.argv[1], 'GET', 'k'])",
}


@pytest.mark.builtin_transport
@pytest.mark.parametrize("name", GET)
def test_first_get_imports_no_other_feature(name, address, tmp_path):
    program = f"import sys; had = {{*sys.modules}}\n{GET[name]}\nprint({UNUSED} & sys.modules.keys() - had)"
    (script := tmp_path / "bin" / name).parent.mkdir()  # the command's start depends on its file's name
    script.write_text(program)
    assert output_of(tmp_path, script, address).splitlines()[-1] == "set()"


def test_programs_own_imports_stay_lazy_and_keep_their_filter(tmp_path):
    program = """
import sys
sys.set_lazy_imports_filter(lambda importer, imported, names: imported != "wave")
import raftkv
raftkv.Client
import colorsys, wave
print("colorsys" in sys.modules, "wave" in sys.modules)
"""
    assert output_of(tmp_path, "-c", program, mode="all") == "False True\n"


DURING_IMPORT = """
import os, signal, sys, threading, warnings
from raftkv import Client

sys.addaudithook(lambda event, details: event == "import" and details[0].endswith(".holds.loss") and meanwhile())
"""
SIGNAL = """
def meanwhile():
    if "client" in globals():
        signal.raise_signal(signal.SIGUSR1)

signal.signal(signal.SIGUSR1, lambda *_: client.queue("jobs"))
client = Client("127.0.0.1:1")
client.lock("lock")
signal.raise_signal(signal.SIGUSR1)
print("done")
"""


def test_signal_handler_never_meets_a_half_imported_feature(tmp_path):
    assert output_of(tmp_path, "-c", DURING_IMPORT + SIGNAL) == "done\n"


FORK = """
importing, forking = threading.Event(), threading.Event()
def meanwhile():
    importing.set()
    forking.wait()

client = Client("127.0.0.1:1")
threading.Thread(target=lambda: client.queue("jobs")).start()
importing.wait()
os.register_at_fork(before=forking.set)
warnings.simplefilter("ignore")  # Python warns of forks beside threads
if not (child := os.fork()):
    signal.alarm(60)
    client.queue("jobs")
    os._exit(0)
print(os.waitpid(child, 0)[1])
"""


def test_process_that_is_forked_during_a_features_import_can_use_it(tmp_path):
    assert output_of(tmp_path, "-c", DURING_IMPORT + FORK) == "0\n"


TWO_THREADS = """
import sys
from concurrent.futures import ThreadPoolExecutor
from importlib._bootstrap import _module_locks
from raftkv import Client

def use_lock_meanwhile(event, details):
    global other
    if event == "import" and details[0] == "raftkv.client.keys.views":
        other = pool.submit(lambda: client.lock("lock"))
        while not (other.done() or any(getattr(lock(), "waiters", None) for lock in [*_module_locks.values()])):
            pass  # until the other thread has finished, or waits for this import

client = Client("127.0.0.1:1")
sys.addaudithook(use_lock_meanwhile)
with ThreadPoolExecutor() as pool:
    print(type(client.view("view/")).__name__, type(other.result()).__name__)
"""


def test_two_threads_can_use_different_features_for_the_first_time_at_once(tmp_path):
    assert output_of(tmp_path, "-c", TWO_THREADS) == "View Lock\n"


ON_LOST = """
import asyncio, sys, threading
from raftkv import AsyncClient, Client

async def count():
    async with AsyncClient(sys.argv[1]) as client:
        print(await client.incr("losses"))

def on_lost():
    try:
        asyncio.run(count())
    finally:
        ended.set()

ended = threading.Event()
with Client(sys.argv[1]) as client:
    client.lock("nightly", ttl=3, on_lost=on_lost).acquire()
    [key] = client.keys("nightly/")
    client.delete(key)
    ended.wait()
"""


def test_callback_can_use_an_async_client_where_threads_inherit_the_context(address, tmp_path):
    assert output_of(tmp_path, "-X", "thread_inherit_context=1", "-c", ON_LOST, address) == "1\n"
