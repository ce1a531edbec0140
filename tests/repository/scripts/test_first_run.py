"""The first run of a script, which makes .venv, and what it says where the machine lacks something."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.repository.scripts.conftest import SECONDS, Clone, assert_one_line
from tests.support.copies import ROOT, copy_project
from tests.support.long_tests import long_test, slow_test
from tests.support.processes import Finished, run, wait_until

pytestmark = pytest.mark.timeout(SECONDS)


@long_test
def test_the_first_run_makes_the_environment_and_starts_a_cluster(tmp_path: Path) -> None:
    clone = Clone(copy_project(tmp_path / "a fresh clone"))
    try:
        done = clone.script("start_cluster.sh", "3")
        assert done.status == 0, done.stderr
        assert "making .venv" in done.stderr
        assert "leader" in done.stdout
        assert "Traceback" not in done.stdout + done.stderr
        assert "making .venv" not in clone.script("start_cluster.sh", "3").stderr
    finally:
        clone.script("stop_cluster.sh")


def test_a_python_without_its_venv_module_is_told_what_to_install(untouched: Path, tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text("import sys\nsys.modules['ensurepip'] = None\n")
    env = {**os.environ, "PYTHON": sys.executable, "PYTHONPATH": str(tmp_path)}
    done = run([str(untouched / "scripts/test.sh")], untouched, env=env)
    assert_one_line(done, 1, f"apt install python3.{sys.version_info.minor}-venv")


def run_without_network(clone: Path) -> Finished:
    """start_cluster.sh where pip works, but finds no packages."""
    settings = {"PIP_CONFIG_FILE": os.devnull, "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": ""}
    env = {**os.environ, "PYTHON": sys.executable, **settings}
    return run([str(clone / "scripts/start_cluster.sh")], clone.parent, 120, env=env)


@long_test
def test_next_run_repairs_an_interrupted_first_run(tmp_path: Path) -> None:
    """It was killed while it made the environment: half of pip is there. The next run finds no packages."""
    clone = copy_project(tmp_path / "a clone")
    start = subprocess.Popen(
        [str(clone / "scripts/start_cluster.sh")],
        env={**os.environ, "PYTHON": sys.executable},
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )
    pip = "lib/python*/site-packages/pip/_internal/__init__.py"
    wait_until(lambda: list((clone / ".venv").glob(pip)), "a part of pip")
    os.killpg(start.pid, signal.SIGKILL)
    start.wait()
    assert (clone / ".venv/bin/python").exists()

    done = run_without_network(clone)
    assert "making .venv" in done.stderr
    assert done.status == 1
    assert done.stderr.splitlines()[-1].startswith("environment: pip cannot install the dependencies: ")
    assert "Traceback" not in done.stderr
    assert "ModuleNotFoundError" not in done.stderr
    assert "making .venv" not in run_without_network(clone).stderr


@slow_test
def test_test_sh_exits_with_the_status_of_pytest(tmp_path: Path) -> None:
    done = run(
        [str(ROOT / "scripts/test.sh"), "tests/modules/core/raft/tracker/test_quorum.py", "-k", "no_such_test"],
        tmp_path,
        SECONDS,
    )
    assert done.status == 5  # no tests ran
