"""What the README's commands say on a machine whose Python is too old, and that their advice works."""

import ast
import os
import shutil
import subprocess
import sys

import pytest

from tests.repository.scripts.conftest import Clone, assert_one_line, make_environment
from tests.support.copies import ROOT, copy_project
from tests.support.long_tests import long_test, merge_test
from tests.support.processes import run
from tests.support.setup_folders import write_script

DOORS = ["raft_node.py", "client.py", "storage.py"]
SUDO = "sudo " if os.geteuid() else ""
WAYS_TO_UV = {
    "uv pipx apt-get": "uv",
    "pipx apt-get": "pipx run uv",
    "apt-get": f"{SUDO}apt-get update && {SUDO}apt-get install -y pipx && pipx run uv",
    "": "curl -LsSf https://astral.sh/uv/install.sh | sh && ~/.local/bin/uv",
}
"""The programs of a machine -> how it runs uv."""


class Machine:
    """Has the programs of every Unix. Its only Python is a shim of pyenv that lacks the wanted version."""

    def __init__(self, directory):
        self.home = directory
        self.programs = directory / "bin"
        self.add("python3", "python3.15", code="echo 'pyenv: version 3.15 is not installed' >&2; exit 127")
        for name in "bash", "env", "dirname", "basename", "cat", "cksum", "sed", "ln", "mkdir", "uname":
            (self.programs / name).symlink_to(shutil.which(name))
        self.environment = {"PATH": str(self.programs), "HOME": str(directory)}

    def add(self, *names, code="exit 1"):
        for name in names:
            write_script(self.programs / name, code)

    def run(self, *command):
        return run([*map(str, command)], self.home, env=self.environment)

    def run_as_old_python(self, *arguments, directory):
        (self.home / "sitecustomize.py").write_text("import sys\nsys.version_info = (3, 12, 3)\n")
        return run([sys.executable, *arguments], directory, env=self.environment | {"PYTHONPATH": str(self.home)})


@pytest.fixture
def machine(tmp_path):
    return Machine(tmp_path)


@pytest.fixture(scope="module")
def old_python():
    found = run(["bash", "-c", ". scripts/internal/lib.sh && find_python 310 313"], ROOT).stdout.strip()
    return found or pytest.skip("needs Python 3.10 to 3.13")


def required_python(machine, clone):
    return machine.run("bash", "-c", '. "$0"; require_python', clone / "scripts/internal/lib.sh")


@pytest.mark.parametrize("name", ["start_cluster.sh", "stop_cluster.sh", "test.sh", "build_wheel.sh"])
def test_script_says_which_python_it_needs(untouched, machine, name):
    assert_one_line(machine.run(untouched / "scripts" / name), 1, f"{name}: needs Python 3.15 or newer")


@pytest.mark.parametrize("command", [*DOORS, "-m raftkv", "scripts/simulate.py"])
def test_program_says_which_python_it_needs(untouched, machine, command):
    done = machine.run_as_old_python(*command.split(), directory=untouched)
    assert_one_line(done, 1, f"needs Python 3.15 or newer, but {sys.executable} is Python 3.12")


@pytest.mark.parametrize(("programs", "uv"), WAYS_TO_UV.items())
def test_advice_needs_only_programs_that_the_machine_has(untouched, machine, programs, uv):
    machine.add(*programs.split())
    assert required_python(machine, untouched).stderr.endswith(f"run: {uv} python install 3.15\n")
    assert f"run: {uv} venv " in machine.run_as_old_python("client.py", directory=untouched).stderr


@pytest.mark.parametrize(("programs", "uv"), WAYS_TO_UV.items())
def test_advice_for_a_server_gets_uv_in_the_same_way(machine, programs, uv):
    machine.add(*programs.split())
    functions = ROOT / "raftkv/tools/deploy/scripts/machine_systemd.sh"
    advice = machine.run("bash", "-euc", '. "$0"; python_installer', functions).stdout
    assert f"{uv.replace('sudo ', '')} python install " in advice.replace("UV_PYTHON_BIN_DIR=/usr/local/bin ", "")


def test_scripts_find_the_python_that_uv_has_installed_outside_the_path(untouched, machine):
    machine.add("uv", code=f"mkdir -p ~/.local/bin; ln -s '{sys.executable}' ~/.local/bin/python$3")
    advice = required_python(machine, untouched).stderr.partition("run: ")[2]
    assert machine.run("bash", "-c", advice).status == 0
    assert required_python(machine, untouched).stdout == f"{machine.home}/.local/bin/python3.15\n"


def test_scripts_find_a_python_that_a_shim_hides(untouched, machine):
    (machine.home / "python3.15").symlink_to(sys.executable)
    machine.environment["PATH"] += f":{machine.home}"
    assert required_python(machine, untouched).stdout == f"{machine.home}/python3.15\n"


def test_advice_does_not_name_the_directory_into_which_pip_unpacks_an_archive(machine):
    package = machine.home / "pip-req-build-1234" / "raftkv"
    package.mkdir(parents=True)
    done = machine.run_as_old_python(shutil.copy(ROOT / "raftkv/python_check.py", package), directory=machine.home)
    assert_one_line(done, 1, "repeat this after: ")
    assert "pip-req-build" not in done.stderr


def test_advice_uses_a_python_that_the_machine_has(untouched, machine):
    (python := machine.home / ".local/bin/python3.15").parent.mkdir(parents=True)
    python.symlink_to(sys.executable)
    assert f"run: {python} -m venv " in machine.run_as_old_python("client.py", directory=untouched).stderr


def test_front_door_recommends_the_environment_of_the_scripts(clone, machine):
    advice = machine.run_as_old_python("client.py", directory=clone.directory).stderr.partition("run: ")[2]
    done = machine.run("bash", "-ec", f'{advice} python "$0" --version', clone.directory / "client.py")
    assert (done.status, done.stderr) == (0, "")


@pytest.mark.parametrize("name", [*DOORS, "raftkv/__init__.py", "raftkv/version.py", "raftkv/front_door.py"])
def test_files_before_the_check_have_the_syntax_of_old_pythons(name):
    assert "__future__" not in ast.dump(ast.parse((ROOT / name).read_text("utf-8"), feature_version=(3, 7)))


@pytest.mark.parametrize("command", [*DOORS, "-m raftkv"])
def test_real_old_python_gets_as_far_as_the_check(untouched, old_python, command):
    assert_one_line(run([old_python, "-B", *command.split()], untouched), 1, "needs Python 3.15 or newer")


@pytest.mark.parametrize("module", ["raftkv.tools.daemon.main", "raftkv.tools.etcd.main"])
def test_command_of_an_editable_installation_gets_as_far_as_the_check(untouched, old_python, module):
    assert_one_line(run([old_python, "-Bc", f"import {module}"], untouched), 1, "needs Python 3.15 or newer")


@pytest.mark.parametrize("name", ["Client", "RaftNode"])
def test_library_says_which_python_it_needs(untouched, old_python, name):
    done = run([old_python, "-Bc", f"from raftkv import {name}"], untouched)
    assert done.stderr.splitlines()[-1].startswith("ImportError: raftkv needs Python 3.15 or newer")


@long_test
def test_pip_shows_the_advice(untouched, old_python, tmp_path):
    subprocess.run([old_python, "-m", "venv", "--without-pip", tmp_path], check=True)
    done = run([sys.executable, "-m", "pip", "--python", str(tmp_path), "install", "."], untouched, 120)
    assert done.status == 1
    assert ".venv-3.15/bin/activate && pip install -e " in done.stderr


@merge_test
def test_updated_clone_stops_its_nodes_with_the_old_python(tmp_path, machine, old_python):
    clone = Clone(copy_project(tmp_path / "a clone", compiled=True))
    make_environment(clone.directory)
    try:
        assert clone.script("start_cluster.sh", "3").status == 0
        shutil.rmtree(clone.directory / ".venv")
        subprocess.run([old_python, "-m", "venv", "--without-pip", clone.directory / ".venv"], check=True)
        if not os.path.exists("/proc"):
            (machine.programs / "ps").symlink_to(shutil.which("ps"))
        assert_one_line(machine.run(clone.directory / "scripts/stop_cluster.sh"), 0, "stopped nodes 1, 2 and 3")
    finally:
        clone.script("stop_cluster.sh")
