"""Programs that get a Ctrl-C, or lack a package, while Python still imports them."""

import os
import shlex
import sys
from pathlib import Path

import pytest

from raftkv.common.system.packages import install_command
from tests.repository.scripts.conftest import Clone, assert_one_line
from tests.support.copies import ROOT
from tests.support.long_tests import slow_test, slow_variants
from tests.support.processes import run


@pytest.mark.parametrize("name", ["raft_node.py", "storage.py", "client.py"])
def test_a_program_whose_python_lacks_the_dependencies_says_so_in_one_line(untouched: Path, name: str) -> None:
    done = run([sys.executable, "-S", name], untouched)
    assert_one_line(done, 1, f"is not installed for {sys.executable}: to install all that it needs, run ")
    command = shlex.split(done.stderr.partition(", run ")[2])
    assert command == [sys.executable, "-m", "pip", "install", "-e", str(untouched)]
    assert done.stderr.startswith(f"{name}: the package protobuf ")


@pytest.mark.parametrize("module", ["raftkv", "raftkv.admin"])
def test_a_module_names_its_own_command_if_dependencies_are_missing(untouched: Path, module: str) -> None:
    done = run([sys.executable, "-S", "-m", module], untouched)
    assert_one_line(done, 1, " -m pip install -e ")
    assert done.stderr.startswith(f"python -m {module}: the package protobuf ")


@slow_test
def test_missing_dependencies_are_also_found_in_the_environment_of_the_scripts(stopped: Clone) -> None:
    done = run([sys.executable, "-S", "raft_node.py"], stopped.directory)
    assert shlex.split(done.stderr.partition("; or use ")[2]) == [str(stopped.directory / ".venv/bin/python")]


def test_a_module_that_imports_a_front_door_gets_the_import_error(untouched: Path) -> None:
    done = run([sys.executable, "-S", "-c", "import client"], untouched)
    assert done.status == 1
    assert "ModuleNotFoundError: No module named 'google'" in done.stderr


def ctrl_c_at_the_import_of(module: str, directory: Path) -> dict[str, str]:
    """The environment of a program that gets a Ctrl-C when it imports this module."""
    (directory / f"{module}.py").write_text(
        "import os, signal, time\nos.kill(os.getpid(), signal.SIGINT)\ntime.sleep(60)\n"
    )
    return {**os.environ, "PYTHONPATH": str(directory)}


@pytest.mark.parametrize(
    ("name", "package", "status"),
    [("client.py", "google", 130), ("storage.py", "fastcrc", 130), ("raft_node.py", "google", 0)],
)
def test_ctrl_c_during_the_imports_ends_a_program_silently(
    name: str, package: str, status: int, tmp_path: Path
) -> None:
    """To a node it is a request to stop, so the status is 0."""
    env = ctrl_c_at_the_import_of(package, tmp_path)
    done = run([sys.executable, str(ROOT / name)], tmp_path, 30, env=env)
    assert (done.status, done.stdout, done.stderr) == (status, "", "")


@pytest.mark.parametrize(
    ("name", "module", "status"), [("raftkv", "__main__", 130), ("raftkv-node", "tools.daemon.main", 0)]
)
def test_ctrl_c_during_the_imports_ends_an_installed_command_silently(
    name: str, module: str, status: int, tmp_path: Path
) -> None:
    """pip writes commands like this one."""
    (tmp_path / name).write_text(f"import sys\nfrom raftkv.{module} import main\nsys.exit(main())\n")
    env = ctrl_c_at_the_import_of("google", tmp_path)
    env["PYTHONPATH"] += f":{ROOT}"
    done = run([sys.executable, str(tmp_path / name)], tmp_path, 30, env=env)
    assert (done.status, done.stdout, done.stderr) == (status, "", "")


def test_little_is_imported_before_ctrl_c_is_handled() -> None:
    program = "import sys, raftkv.tools.daemon; print({'typing', 'pathlib'} & {*sys.modules})"
    assert run([sys.executable, "-S", "-c", program], ROOT).stdout == "set()\n"


@pytest.mark.parametrize("name", ["start_cluster.sh", "stop_cluster.sh"])
def test_ctrl_c_during_the_imports_ends_a_script_silently(stopped: Clone, name: str, tmp_path: Path) -> None:
    done = stopped.script(name, **ctrl_c_at_the_import_of("argparse", tmp_path))
    assert (done.status, done.stdout, done.stderr) == (130, "", "")


def test_a_program_whose_ctrl_c_is_ignored_goes_on_ignoring_it(tmp_path: Path) -> None:
    """A shell ignores it for what it starts in the background."""
    (tmp_path / "google.py").write_text("import os, signal\nos.kill(os.getpid(), signal.SIGINT)\nraise SystemExit(7)\n")
    program = 'trap "" INT; exec "$@"'
    words = ["sh", "-c", program, "sh", sys.executable, str(ROOT / "client.py")]
    assert run(words, tmp_path, 30, env={**os.environ, "PYTHONPATH": str(tmp_path)}).status == 7


@pytest.mark.parametrize(
    ("command", "package"),
    [
        ("raftkv playground --no-browser", "h11"),
        ("raftkv playground --no-browser", "bcrypt"),
        ("raftkv serve", "fastcrc"),
        ("raftkv GET k", "google"),
        ("raftkv cert user ann", "cryptography"),
        ("raftkv-node 1 127.0.0.1:1", "h11"),
    ],
)
@slow_variants
def test_installed_command_names_a_missing_package_in_one_line(command: str, package: str, tmp_path: Path) -> None:
    name, *words = command.split()
    module = "__main__" if name == "raftkv" else "tools.daemon.main"
    (tmp_path / name).write_text(f"import sys\nfrom raftkv.{module} import main\nsys.exit(main())\n")
    (tmp_path / "sitecustomize.py").write_text(f"import sys\nsys.modules[{package!r}] = None\n")
    done = run([sys.executable, name, *words], tmp_path, 60, env={**os.environ, "PYTHONPATH": f"{tmp_path}:{ROOT}"})
    at_pypi = "protobuf" if package == "google" else package
    assert_one_line(done, 1, f"{name}: the package {at_pypi}")


@pytest.mark.parametrize(
    ("file", "text", "command"),
    [
        ("pipx_metadata.json", "{}", "pipx runpip raftkv install h11"),
        ("pyvenv.cfg", "home = /usr/bin\nuv = 0.5.0\n", "uv pip install --python python h11"),
        ("pyvenv.cfg", "home = /usr/bin\n", "python -m pip install h11"),
    ],
)
def test_advice_fits_the_installer(file, text, command, tmp_path, monkeypatch) -> None:
    (tmp_path / "raftkv").mkdir()
    (tmp_path / "raftkv" / file).write_text(text)
    monkeypatch.setattr(sys, "prefix", str(tmp_path / "raftkv"))
    monkeypatch.setattr(sys, "executable", "python")
    assert install_command("h11") == command
