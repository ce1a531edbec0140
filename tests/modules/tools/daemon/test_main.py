"""The program that runs a node: its arguments, its error messages, and signals during its start.

To simulate faults such as disk errors, a test runs the program with `python -c` and some lines of its own before
main().
"""

import argparse
import os
import signal
import subprocess
import sys
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from raftkv import Client
from raftkv.core.storage import Storage
from raftkv.core.storage.data_directory import read_identity
from raftkv.core.storage.interface import StorageError
from raftkv.tools.console.arguments import path
from raftkv.tools.daemon import main as node_program
from raftkv.tools.daemon.arguments import parse_arguments
from tests.support.long_tests import slow_test, slow_variants
from tests.support.processes import ROOT, Cluster, free_port, wait_until


@pytest.fixture(autouse=True)
def _signals_are_not_ignored():
    """`nohup` has the tests ignore SIGHUP, and a node inherits that, as it should."""
    before = signal.signal(signal.SIGHUP, signal.SIG_DFL)
    yield
    signal.signal(signal.SIGHUP, before)


def parse(words: list[str], environment: dict[str, str] | None = None) -> argparse.Namespace:
    return parse_arguments("raftkv-node", words, environment or {})


def start(directory: Path, fault: str) -> subprocess.Popen[str]:
    """Node 1 of one, with `fault` done to it before it starts."""
    imports = "import sys, threading, raftkv.tools.daemon.main as node, raftkv.server.node.startup as startup"
    program = f"{imports}\n{fault}\nsys.exit(node.main())"
    return subprocess.Popen(
        [sys.executable, "-c", program, "1", f"127.0.0.1:{free_port()}", "--data-dir", str(directory / "data")],
        cwd=directory,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


FAILING_DISK = """
def persist(self, *args):
    raise node.StorageError("log-1: input/output error; look after the disk")
startup.Storage.persist = persist
"""

FULL_DISK_WITH_THE_LOG = """
import os
os.dup2(os.open("/dev/full", os.O_WRONLY), 2)
def persist(self, *args):
    print("the disk is full", flush=True)
    raise node.StorageError("log-1: no space left on device")
startup.Storage.persist = persist
"""

BUG_IN_A_TURN = """
def persist(self, *args):
    raise KeyError("oh")
startup.Storage.persist = persist
"""

BROKEN_INVARIANT = """
def persist(self, *args):
    raise node.InvariantBroken("two leaders")
startup.Storage.persist = persist
"""

NO_MEMORY = """
def persist(self, *args):
    raise MemoryError
startup.Storage.persist = persist
"""

NO_THREAD = """
def persist(self, *args):
    threading.stack_size(1 << 50)
    threading.Thread().start()
startup.Storage.persist = persist
"""
REFUSED = "the system refuses it memory or a thread; raise its limits, such as `ulimit -v`, `-d` or `-u`"

BUG_IN_THE_TIMER = """
from raftkv.common.system import timed_waits
Event = type(timed_waits.event())
wait = Event.wait
def fail_in_the_timer(self, *args):
    if threading.current_thread().name == "timer":
        raise KeyError("oh")
    return wait(self, *args)
Event.wait = fail_in_the_timer
"""

BUG_IN_THE_START = """
def recover(*args, **options):
    raise KeyError("oh")
startup.Storage = recover
"""


@pytest.mark.parametrize(
    ("fault", "last_line"),
    [
        pytest.param(FAILING_DISK, "log-1: input/output error; look after the disk", id="disk"),
        pytest.param(NO_MEMORY, REFUSED, id="no memory"),
        pytest.param(NO_THREAD, REFUSED, id="no thread"),
        pytest.param(BUG_IN_A_TURN, "a bug, KeyError: 'oh'; report this with the log", id="bug in a turn"),
        pytest.param(BUG_IN_THE_TIMER, "a bug, KeyError: 'oh'; report this with the log", id="bug in the timer"),
        pytest.param(BUG_IN_THE_START, "a bug, KeyError: 'oh'; report this with the log", id="bug in the start"),
        pytest.param(
            BROKEN_INVARIANT,
            "an invariant of the algorithm is broken (two leaders); keep the data directory and report this",
            id="invariant",
        ),
    ],
)
@slow_test
def test_error_in_any_thread_ends_the_process_with_one_line(tmp_path: Path, fault: str, last_line: str):
    with start(tmp_path, fault) as process:
        _, log = process.communicate(timeout=20)
    assert process.returncode == 1
    assert log.splitlines()[-1] == f"node 1 stopped: {last_line}"
    assert log.count("stopped:") == 1
    assert ("Traceback" in log) == (fault not in (FAILING_DISK, NO_MEMORY, NO_THREAD)), "a traceback is for bugs only"


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux enforces `ulimit -v`")
@slow_test
def test_a_large_ulimit_for_stacks_does_not_use_up_the_address_space(tmp_path: Path):
    limits = f"ulimit -s {256 << 10} && ulimit -v {2 << 20}"
    program = [sys.executable, str(ROOT / "raft_node.py"), "1", f"127.0.0.1:{free_port()}"]
    command = ["sh", "-c", f'{limits} && exec "$@"', "sh", *program]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        first_line = process.stdout.readline()
        process.terminate()
        _, log = process.communicate(timeout=20)
    assert "ready" in first_line, log
    assert "ulimit" not in log


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGHUP])
@slow_variants
def test_signal_during_the_start_stops_the_node_at_once(tmp_path: Path, number: signal.Signals):
    with start(
        tmp_path, "startup.Storage = lambda *args, **options: (open('recovers', 'w').close(), node.time.sleep(60))"
    ) as process:
        wait_until((tmp_path / "recovers").exists, "the long recovery")
        process.send_signal(number)
        output, log = process.communicate(timeout=20)
    assert (process.returncode, output, log) == (0, "", "")


@pytest.mark.skipif(not Path("/dev/full").exists(), reason="needs /dev/full, a file on a disk that is full")
@slow_test
def test_node_ends_even_if_its_log_can_not_be_written(tmp_path: Path):
    with start(tmp_path, FULL_DISK_WITH_THE_LOG) as process:
        output, log = process.communicate(timeout=30)
    assert (process.returncode, log) == (1, "")
    assert "the disk is full" in output  # any uncaught exception gives status 1 too


@slow_test
def test_node_whose_address_is_gone_names_the_ways_to_move(tmp_path):
    """192.0.2.0/24 is reserved for documentation, so no machine has such an address."""
    Storage(tmp_path, member_id=1, members={1: "192.0.2.1:1"}).close()
    program = [sys.executable, str(ROOT / "raft_node.py"), "1", "192.0.2.1:1", "--data-dir", str(tmp_path)]
    done = subprocess.run(program, capture_output=True, text=True, timeout=30, check=False)
    assert done.returncode == 1
    assert "it is not an address of this machine" in done.stderr
    assert "through NAT or a container's port mapping, add --listen :1;" in done.stderr
    assert done.stderr.endswith("raftkv set-addresses if all members have moved\n")


def test_closed_terminal_does_not_stop_a_node_under_nohup():
    program = "import signal, raftkv.tools.daemon.main as node; node._StopSignals(); print(signal.getsignal(1).name)"
    words = ["sh", "-c", "trap '' HUP; exec \"$@\"", "sh", sys.executable, "-c", program]
    done = subprocess.run(words, capture_output=True, text=True, timeout=20, check=True)
    assert done.stdout == "SIG_IGN\n"


@slow_test
def test_node_starts_again_with_another_spelling_of_its_addresses(tmp_path):
    """They may stand in two files, of which one is edited. SIGHUP ends it as SIGTERM does."""
    port = free_port()
    for host in ("LOCALHOST", "127.0.0.1"):
        words = [str(ROOT / "raft_node.py"), "1", f"{host}:{port}", "--data-dir=~/raft"]
        environment = {**os.environ, "HOME": str(tmp_path)}
        with subprocess.Popen(
            [sys.executable, *words], cwd=tmp_path, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE
        ) as process:
            assert process.stdout.readline() == f"node 1 ready on LOCALHOST:{port}\n".encode()
            process.send_signal(signal.SIGHUP)
            _, log = process.communicate(timeout=20)
        assert process.returncode == 0
        assert log.endswith(b"stopped\n")
    assert [path.name for path in tmp_path.iterdir()] == ["raft"], "no directory is called ~"


def test_path_is_expanded_unless_it_exists_as_it_stands(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", "/home")
    assert path("~/raft") == Path("/home/raft")
    for odd in ("$HOME/raft", "~nobody-of-that-name/raft", ""):
        with pytest.raises(argparse.ArgumentTypeError):
            path(odd)
    (tmp_path / "~" / "raft").mkdir(parents=True)
    assert path("~/raft") == Path("~/raft"), "an earlier version has made it"


def test_addresses_that_differ_from_the_directory_are_refused_with_the_way_to_move(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    Storage("data/node-1", member_id=1, members={1: "a:1", 2: "b:1"}).close()
    with pytest.raises(StorageError) as refusal:
        node_program._as_known({1: "c:1", 2: "d:1"}, read_identity("data/node-1"), Path("data/node-1"))
    assert "belongs to a cluster with other addresses (1=a:1 2=b:1): start this node with those" in str(refusal.value)
    assert str(refusal.value).endswith("raftkv set-addresses data/node-1 1=c:1 2=d:1")


@pytest.mark.parametrize(
    ("address", "hosts", "members", "said"),
    [
        ("127.0.0.1:1", ["127.0.0.1"], ["127.0.0.1:1", "127.0.0.1:2", "127.0.0.2:1"], []),
        ("localhost:1", ["127.0.0.1", "[::1]"], ["localhost:1", "127.0.0.1:2"], []),
        ("vm:1", ["127.0.1.1"], ["vm:1", "10.0.0.2:1"], ["listens only on 127.0.1.1, where no other machine can"]),
        ("vm:1", ["0.0.0.0", "[::]"], ["vm:1", "10.0.0.2:1"], []),
        ("0.0.0.0:1", ["0.0.0.0"], ["0.0.0.0:1"], ["no address that another machine can connect to"]),
    ],
)
def test_address_that_other_machines_can_not_reach_gives_a_warning(address, hosts, members, said):
    found = list(node_program._address_warnings(address, hosts, members))
    assert len(found) == len(said)
    assert all(words in line for words, line in zip(said, found, strict=True))


def test_node_starts_without_the_imports_that_only_clients_pages_or_mistakes_need():
    unneeded = {"asyncio", "cryptography", "difflib", "grpc", "html", "http.client", "rich", "statistics", "yaml"}
    unneeded |= {
        "h11",
        "raftkv.server.api.http.gateway",
        "raftkv.client.client",
        "raftkv.tools.doctor",
        "raftkv.server.web.document",
    }
    program = f"import sys; had = {{*sys.modules}}; import raft_node; print({unneeded} & {{*sys.modules}} - had)"
    assert subprocess.check_output([sys.executable, "-c", program], cwd=ROOT, text=True) == "set()\n"


NEW_RELEASE_ON_DISK = """
from raftkv.server.node.apis import Apis
class OnlyStandardLibrary:
    def find_spec(self, name, *_):
        assert name.partition(".")[0] in sys.stdlib_module_names
def import_then_upgrade(self, original=Apis.import_deferred):
    original(self)
    sys.meta_path.insert(0, OnlyStandardLibrary())
    print("upgraded", flush=True)
Apis.import_deferred = import_then_upgrade
"""


@slow_test
def test_probes_and_metrics_need_no_import_while_an_upgrade_replaces_the_files(tmp_path: Path):
    with start(tmp_path, NEW_RELEASE_ON_DISK) as process:
        try:
            address = process.stdout.readline().split()[-1]
            assert process.stdout.readline() == "upgraded\n"
            for method, page in [("GET", "/readyz"), ("GET", "/metrics"), ("POST", "/v3/maintenance/status")]:
                with closing(HTTPConnection(address, timeout=20)) as connection:
                    connection.request(method, page)
                    assert connection.getresponse().status == 200
        finally:
            process.kill()


def test_options_may_stand_among_the_addresses():
    arguments = parse(["1", "--log-level", "error", "h:1", "h:2", "--data-dir", "d", "h:3"])
    assert (arguments.id, arguments.addresses) == (1, ["h:1", "h:2", "h:3"])


def test_long_replay_prints_its_progress(capsys: pytest.CaptureFixture[str]):
    progress = node_program._ReplayProgress(node_program.TextLog(1))
    progress(1024, 2_000_000)
    assert not capsys.readouterr().err, "a short one says nothing"
    progress._next_line_at = 0
    progress(1_000_448, 2_000_000)
    assert capsys.readouterr().err == "node 1 replays 2,000,000 entries: 50% [status=replaying]\n"


@pytest.mark.parametrize(
    ("words", "says"),
    [
        ([], "the following arguments are required: id, address (or set RAFTKV_ID and RAFTKV_MEMBERS; --help tells"),
        (["1"], "the following arguments are required: address"),
        (["one", "h:1"], "argument id: 'one' is not a whole number from 1 on"),
        (["2", "h:1"], "node 2 is not one of the members that are given (1)"),
        (["0", "--join", "h:1"], "argument id: '0' is not a whole number from 1 on"),
        (["1", "h:1", "h:1"], "address h:1 is given twice"),
        (["1", "h"], "'h' is not of the form <host>:<port>"),
        (["1", "0.0.0.0:1", "h:1"], "0.0.0.0:1 means every address of a machine"),
        (["1", "h:1", "--config", "nowhere.ini"], "nowhere.ini"),
        (["1", "h:1", "--log-level", "loud"], "argument --log-level: invalid choice: 'loud'"),
        (["1", "h:1", "--listen", "50051"], "'50051' is not of the form <host>:<port>"),
        (["1", "h:1", "--listen", ":0"], "a port lies between 1 and 65535"),
        (["auto", "no-such-{0..2}.kv:1"], "is none of these members (no-such-0.kv:1, no-such-1.kv:1, no-such-2.kv:1)"),
        (["auto"], "the following arguments are required: address"),
        (["auto"], "to start a single node, set RAFTKV_ID=1 and RAFTKV_MEMBERS=localhost:50051\n"),
        (["auto", "no-such:1"], "to start a single node, set RAFTKV_ID=1 and RAFTKV_MEMBERS=no-such:1\n"),
        (["auto", "no-such:1", "no-such:2"], "as the first argument or in RAFTKV_ID\n"),
        (["auto", "--join", "no-such:1"], "as the first argument or in RAFTKV_ID\n"),
        (["auto", "--health"], "--help tells more)\n"),
        (["auto", "no-such:1", "--live"], "in place of auto\n"),
        (["2"], "--help tells more)\n"),
        (["1", "h:1", "--colour"], "unrecognized arguments: --colour"),
    ],
)
def test_wrong_arguments_give_an_error_of_one_line_and_status_2(
    words: list[str], says: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
):
    monkeypatch.chdir(tmp_path)
    assert node_program.main(words) == 2
    out, err = capsys.readouterr()
    assert not out
    assert says in err
    assert err.count("\n") == 1
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    "words",
    [
        ["1", "--data-dir", "d", "h:1", "h:2"],
        ["1", "h:1", "--data-dir", "d", "h:2"],
        ["--data-dir", "d", "1", "h:1", "h:2"],
        ["1", "h:1", "h:2", "--data-dir", "d"],
    ],
)
def test_options_may_stand_anywhere(words: list[str]):
    given = parse(words)
    assert (given.id, given.addresses, given.data_dir) == (1, ["h:1", "h:2"], Path("d"))


def test_option_may_follow_join():
    given = parse(["4", "--join", "h:1", "h:2", "--data-dir", "d"])
    assert (given.addresses, given.join, given.data_dir) == ([], ["h:1", "h:2"], Path("d"))


# ---- Arguments from the environment ----------------------------------------------------------------------------------


def test_environment_supplies_the_arguments_that_are_not_given():
    environment = {
        "RAFTKV_ID": "2",
        "RAFTKV_MEMBERS": "h:1, h:2",
        "RAFTKV_DATA_DIR": "/data",
        "RAFTKV_LOG_LEVEL": "error",
    }
    given = parse([], environment)
    assert (given.id, given.addresses, given.data_dir, given.log_level) == (2, ["h:1", "h:2"], Path("/data"), "error")
    given = parse(["1", "i:1", "--data-dir", "d", "--log-level", "info"], environment)
    assert (given.id, given.addresses, given.data_dir, given.log_level) == (1, ["i:1"], Path("d"), "info")
    given = parse(["--join", "h:1"], environment)
    assert (given.id, given.addresses, given.join) == (2, [], ["h:1"])


@pytest.mark.parametrize(
    ("variable", "value", "says"),
    [
        ("RAFTKV_ID", "one", "RAFTKV_ID: 'one' is not a whole number from 1 on"),
        ("RAFTKV_ID", "", "RAFTKV_ID: '' is not a whole number from 1 on"),
        ("RAFTKV_ID", 5000 * "9", "9' is not a whole number from 1 on"),
        ("RAFTKV_MEMBERS", "h:1 h", "RAFTKV_MEMBERS: 'h' is not of the form <host>:<port>"),
        ("RAFTKV_MEMBERS", "", "the following arguments are required: address"),
        ("RAFTKV_JOIN", "h:1", "give either the addresses of all founding members, or --join"),
        ("RAFTKV_DATA_DIR", "", "RAFTKV_DATA_DIR: the name is empty"),
        ("RAFTKV_CONFIG", "nowhere.ini", "nowhere.ini: cannot be read"),
        ("RAFTKV_LOG_LEVEL", "loud", "RAFTKV_LOG_LEVEL: 'loud' is not one of debug, info, warning, error"),
        ("RAFTKV_LEASES", "maybe", "RAFTKV_LEASES must be auto, on or off, not 'maybe'"),
    ],
)
def test_wrong_argument_in_the_environment_is_refused_by_its_name(variable, value, says, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    for name, sound in {"RAFTKV_ID": "1", "RAFTKV_MEMBERS": "h:1", variable: value}.items():
        monkeypatch.setenv(name, sound)
    assert node_program.main([]) == 2
    assert says in capsys.readouterr().err


@pytest.mark.parametrize(("before", "after"), [("bc", "abc"), ("abc", "abcde"), ("abcde", "abc")])
def test_changed_number_of_members_is_refused_with_the_ways_to_start_afresh_and_to_grow(tmp_path, before, after):
    stored, given = ({id: f"{host}:1" for id, host in enumerate(hosts, 1)} for hosts in (before, after))
    Storage(tmp_path, member_id=1, members=stored).close()
    with pytest.raises(StorageError, match=r"another --data-dir.*MEMBER ADD") as refusal:
        node_program._as_known(given, read_identity(tmp_path), tmp_path)
    assert "set-addresses" not in str(refusal.value)
    assert "delete" not in str(refusal.value)


@slow_test
@pytest.mark.parametrize("variable", ["RAFTKV_PASSWORD", "RAFTKV_PASSWORD_FILE"])
def test_password_in_the_environment_gets_a_warning_only_while_authentication_is_off(variable, tmp_path):
    warning = f"{variable} does not protect this node"
    with Cluster(tmp_path, size=1) as cluster:
        cluster.environment[variable] = "s3cret"
        node = cluster[1]
        node.start()
        wait_until(lambda: warning in node.log, "the node warns")
        assert "s3cret" not in node.log
        with cluster.client() as client:
            client.users.add("root", "s3cret")
            client.users.enable()
        with Client(node.address, 60, user="root", password="s3cret") as client:
            added = cluster.join(client)
            added.stop()  # which checks once more
            assert warning not in added.log
            added.start()
            client.users.disable()
        wait_until(lambda: warning in added.log, "the added node warns")
