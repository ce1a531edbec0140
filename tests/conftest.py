"""Settings for all tests, and their order."""

import gc
import os
import signal
import tempfile
import uuid
from collections.abc import Iterator
from pathlib import Path

import tests.support.required_packages  # noqa: F401

# isort: split
import hypothesis
import pytest

from raftkv.tools.shell.commands.programs import disable_fork_handlers
from tests.support.compiled import IS_COMPILED, Patches
from tests.support.long_tests import LONG
from tests.support.platforms import IS_WINDOWS, needs_linux
from tests.support.ports import free_addresses

pytest_plugins = ["tests.support.tiers", "tests.harness.replay.plugin"]

# A client without an address must not reach a cluster that the developer runs at the default address.
[os.environ["RAFTKV_ADDRESSES"]] = free_addresses(1)
os.environ.pop("RAFTKV_PROFILE", None)
os.environ.pop("RAFTKV_URL", None)

# Some tests use grpcio in this process, and later ones call the program's `main` in it.
disable_fork_handlers()

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    # A shell ignores it for background processes, and the programs that get a Ctrl-C from tests would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
if not IS_WINDOWS and signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
    # The same under nohup. A handler is not inherited.
    signal.signal(signal.SIGHUP, lambda *_: None)

# Nothing that the collection of tests creates is garbage.
gc.disable()

if IS_COMPILED:

    @pytest.fixture
    def monkeypatch() -> Iterator[pytest.MonkeyPatch]:
        with Patches.context() as patches:
            yield patches


@pytest.fixture(scope="session", autouse=True)
def temporary_root_of_nested_runs(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Give each pytest that a test starts another root for its temporary directories. Otherwise it deletes those of
    earlier runs before it exits, which can take longer than the test waits."""
    tmp_path_factory.getbasetemp()  # this run keeps the usual root
    holder = tempfile.TemporaryDirectory(dir=os.environ.get("PYTEST_DEBUG_TEMPROOT"), ignore_cleanup_errors=True)
    with holder as root, pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTEST_DEBUG_TEMPROOT", root)
        yield


@pytest.fixture(scope="session", autouse=True)
def state_folders(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Keep the programs that tests start out of the developer's state folder."""
    folders = tmp_path_factory.mktemp("state")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_STATE_HOME", str(folders / "shared"))
        yield folders


@pytest.fixture(autouse=True)
def own_state_folder(state_folders: Path) -> Iterator[None]:
    """Give each test its own state folder, so that no node remembers the default data directory of an earlier test."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_STATE_HOME", str(state_folders / uuid.uuid4().hex))
        yield


_LONGEST = (
    *(
        "tests/repository/test_packaging.py",
        "tests/browser/",
        "tests/repository/scripts/",
        "tests/modules/testing/",
        "tests/network/",
    ),
    *("tests/modules/tools/playground/", "tests/simulation/test_simulation.py", "tests/mutants/", "tests/processes/"),
    *("tests/releases/", "tests/etcd/", "tests/modules/tools/", "tests/modules/client/", "tests/modules/core/storage/"),
)
"""These run first, so that all workers end at about the same time."""


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if item.nodeid.startswith(("tests/repository/benchmarks/", "tests/nemesis/test_nemesis.py")):
            item.add_marker(needs_linux)

    def rank(item: pytest.Item) -> int:
        return next((n for n, prefix in enumerate(_LONGEST) if item.nodeid.startswith(prefix)), len(_LONGEST))

    items.sort(key=rank)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Iterator[None]:
    """With RAFTKV_TRANSPORT=grpcio, nodes and clients use grpcio, except in tests of what only the built-in one has."""
    with pytest.MonkeyPatch.context() as patch:
        if item.get_closest_marker("builtin_transport"):
            patch.delenv("RAFTKV_TRANSPORT", raising=False)
        return (yield)


@pytest.hookimpl(tryfirst=True)  # before that of the process that distributes the tests, which collects none
def pytest_runtestloop() -> None:
    gc.freeze()
    gc.enable()


def pytest_configure(config: pytest.Config) -> None:
    hypothesis.settings.register_profile(
        "raftkv",
        deadline=None,  # the machine may be busy
        print_blob=True,
        max_examples=100 if LONG else 30,
        derandomize="CI" in os.environ and config.getoption("hypothesis_seed", None) is None,  # it would ignore a seed
    )
    hypothesis.settings.load_profile("raftkv")
    # Hypothesis looks for the owner of its own generator with `gc.get_referrers`, which does not see frozen objects.
    config.addinivalue_line("filterwarnings", "ignore:It looks like `register_random` was passed an object")
