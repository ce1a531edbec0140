"""Runs tests on a copy of the project that has a mutant's bug in it.

To start Python, import pytest and copy the project would take longer than most of these tests. So one process makes one
copy, imports the third-party packages once, and forks for each run; between the runs only the patched modules change.
The process must have a single thread, since a fork copies no other.
"""

import importlib
import multiprocessing
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from tests.harness.mutants.mutant import ROOT, Mutant

_COPIED = ("raftkv", "generated", "deploy", "tests", "docs", "scripts", "raft.proto", "config.ini", "pyproject.toml")
"""What the tests need, besides the front doors."""
_PRELOADED = (
    *("pytest", "pytest_timeout", "_hypothesis_pytestplugin", "hypothesis.stateful", "asyncio", "concurrent.futures"),
    *("grpc", "google.protobuf.internal.builder", "fastcrc", "hpack", "prompt_toolkit", "rich.console"),
)
_PYTEST = (
    *("-x", "-q", "--tb=no", "--timeout=60", "-pno:cacheprovider", "-pno:xdist", "-pno:cov"),
    "-Wignore::pytest.PytestAssertRewriteWarning",  # plugins are imported already
)
_NO_TESTS = 5
"""pytest's exit status when it has found none."""

type Report = Callable[[str], None]
"""Takes the name of a test that has failed."""


@dataclass(frozen=True)
class Outcome:
    """What became of a run of tests."""

    failed: str = ""
    """The first test that failed: pytest's name for it, or `seed 17`. Empty: none did."""
    trouble: str = ""
    """Why the run proves nothing: it could not begin, or did not end in time."""


class Sandbox:
    """A copy of the project in a directory of its own."""

    def __init__(self) -> None:
        self._holder = tempfile.TemporaryDirectory(prefix="raftkv-mutant-", ignore_cleanup_errors=True)
        self.directory = Path(self._holder.name, "copy")
        for source in [*(ROOT / name for name in _COPIED), *ROOT.glob("*.py")]:
            # With what Python has compiled, so that it need not be compiled again.
            (shutil.copytree if source.is_dir() else shutil.copy2)(source, self.directory / source.name)
        for name in _PRELOADED:
            importlib.import_module(name)

    @contextmanager
    def mutated(self, mutant: Mutant) -> Iterator[None]:
        """Inside this block the copy has the mutant's bug. Raises what `Mutant.sources` raises."""
        sources = mutant.sources()
        try:
            for module, source in sources.items():
                self._path(module).write_text(source)
            yield
        finally:
            for module in sources:
                shutil.copy2(ROOT / "raftkv" / module, self._path(module))

    def _path(self, module: str) -> Path:
        """The module in the copy, without its compiled form: a patch may change neither its length nor its second."""
        path = self.directory / "raftkv" / module
        for compiled in path.parent.glob(f"__pycache__/{path.stem}.*"):
            compiled.unlink()
        return path

    def run_tests(
        self, tests: Sequence[str], seconds: float, left_out: Sequence[str] = (), are_long: bool = False
    ) -> Outcome:
        """Run pytest up to the first test that fails; `are_long`: with the tests that take long."""
        words = [*_PYTEST, *(f"--deselect={test}" for test in left_out), *tests]

        def run(report: Report) -> str:
            os.environ["RAFTKV_LONG_TESTS"] = str(int(are_long))
            import pytest

            class Reporter:
                def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
                    if report.failed:
                        failed(report.nodeid)

            failed = report
            status = pytest.main(words, plugins=[Reporter()])
            return "" if status == 0 or (left_out and status == _NO_TESTS) else f"pytest ended with status {status:d}"

        return self._run(run, seconds)

    def run_seeds(self, seeds: Iterable[int], seconds: float) -> Outcome:
        """Run the simulator up to the first seed that finds a violation."""

        def run(report: Report) -> str:
            from tests.harness.mutants.seeds import first_violation

            if found := first_violation(seeds):
                report(f"seed {found[0]}")
            return ""

        return self._run(run, seconds)

    def _run(self, run: Callable[[Report], str], seconds: float) -> Outcome:
        """Call `run` in a forked process until it reports a failure, or returns what kept it from being a proof."""
        forks = multiprocessing.get_context("fork")
        receiver, sender = forks.Pipe(duplex=False)

        def work() -> None:
            os.setsid()  # what the tests start is killed with them
            self._enter()
            trouble = run(lambda failed: sender.send((failed, "")))
            sender.send(("", trouble and f"{trouble}: {self._last_words()}"))
            os._exit(0)  # without waiting for threads that the bug may have left behind

        process = forks.Process(target=work)
        process.start()
        sender.close()
        try:
            return Outcome(*receiver.recv()) if receiver.poll(seconds) else Outcome(trouble="did not end in time")
        except EOFError:
            return Outcome(trouble=f"ended without a result: {self._last_words()}")
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.kill()
            process.join()
            receiver.close()

    def _enter(self) -> None:
        """Make this process one that runs in the copy and has imported nothing of the project."""
        output = os.open(self.directory / "output", os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND)
        os.dup2(output, 1)
        os.dup2(output, 2)
        os.chdir(self.directory)
        os.environ["PYTEST_DEBUG_TEMPROOT"] = self._holder.name  # a killed run cannot delete its temporary files
        os.environ["PYTHONPATH"] = str(self.directory)
        sys.path[:] = [str(self.directory), *(path for path in sys.path if path not in ("", str(ROOT)))]
        for name in [name for name in sys.modules if name.partition(".")[0] in ("tests", "raftkv")]:
            del sys.modules[name]

    def _last_words(self) -> str:
        sys.stdout.flush()
        return ((self.directory / "output").read_text(errors="replace").strip().splitlines() or ["(nothing)"])[-1]
