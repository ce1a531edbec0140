"""Settings for all tests, and their selection and order."""

from __future__ import annotations

import gc
import os
import signal
from collections.abc import Iterator

import hypothesis
import pytest

from raftkv.cli.commands.programs import disable_fork_handlers
from tests.support.compiled import IS_COMPILED, Patches
from tests.support.long_tests import IS_QUICK, LONG
from tests.support.platforms import needs_linux
from tests.support.ports import free_addresses

# A client without an address must not reach a cluster that the developer runs at the default address.
[os.environ["RAFTKV_ADDRESSES"]] = free_addresses(1)
os.environ.pop("RAFTKV_PROFILE", None)

# Some tests use grpcio in this process, and later ones call the program's `main` in it.
disable_fork_handlers()

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    # A shell ignores it for background processes, and the programs that get a Ctrl-C from tests would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
    # The same under nohup. A handler is not inherited.
    signal.signal(signal.SIGHUP, lambda *_: None)

# No deadline for an example, since the machine may be busy. A failure prints the line that replays it.
hypothesis.settings.register_profile("raftkv", deadline=None, print_blob=True, max_examples=100 if LONG else 30)
hypothesis.settings.load_profile("raftkv")

# Nothing that the collection of tests creates is garbage.
gc.disable()

if IS_COMPILED:

    @pytest.fixture
    def monkeypatch() -> Iterator[pytest.MonkeyPatch]:
        with Patches.context() as patches:
            yield patches


_LONGEST = (
    *("tests/test_packaging.py", "tests/browser/", "tests/scripts/", "tests/testing/", "tests/network/"),
    *("tests/playground/", "tests/simulation/test_simulation.py", "tests/mutants/", "tests/processes/"),
    *("tests/releases/", "tests/etcd/", "tests/cli/", "tests/client/", "tests/storage/"),
)
"""These run first, so that all workers end at about the same time."""


def _later_variants(items: list[pytest.Item]) -> list[pytest.Item]:
    first: dict[str, pytest.Item] = {}
    marked = [item for item in items if item.get_closest_marker("slow_variants")]
    return [item for item in marked if first.setdefault(item.nodeid.partition("[")[0], item) is not item]


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if not LONG:
        named = tuple(argument for argument in config.args if "::" in argument)
        left_out = [
            item
            for item in items
            if (item.get_closest_marker("long") and not item.nodeid.startswith(named))
            or (IS_QUICK and item.get_closest_marker("slow"))
        ]
        if IS_QUICK:
            left_out += _later_variants([item for item in items if item not in left_out])
        if left_out:
            config.hook.pytest_deselected(items=left_out)
            items[:] = [item for item in items if item not in left_out]

    for item in items:
        if item.nodeid.startswith(("tests/benchmarks/", "tests/nemesis/test_nemesis.py")):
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
    # Hypothesis looks for the owner of its own generator with `gc.get_referrers`, which does not see frozen objects.
    config.addinivalue_line("filterwarnings", "ignore:It looks like `register_random` was passed an object")
