"""Which Pythons .ci/run takes, what it runs on them, and how it reports. Stand-ins record its commands."""

import re
import shutil
from pathlib import Path

import pytest

from tests.scripts.conftest import assert_one_line
from tests.support.copies import ROOT
from tests.support.long_tests import slow_test
from tests.support.platforms import needs_linux
from tests.support.processes import run

pytestmark = [needs_linux, slow_test]

TOOLS = "bash basename cat cksum cp dirname git id mkdir mktemp rm sed tar touch"
RECORD = """
line="$("$PYTHON" -c print) ${RAFTKV_LONG_TESTS:+long }${0##*/} $*"
echo "$line" >>"$HOME/commands"
[[ ! $line =~ $FAILING ]]
"""
PYTHON = """
case "$*" in
-c*print*) echo {version} ;;
-c*) ;;
*environment.py*) [ -e .venv ] || (mkdir -p .venv/bin && cp "$0" .venv/bin/python) ;;
*) {record} ;;
esac
"""
MICROMAMBA = """
[[ $* =~ -p\\ (.*)\\ --override-channels.*python=([0-9.]+) ]]
mkdir -p "${BASH_REMATCH[1]}/bin" && cp "$HOME/conda/${BASH_REMATCH[2]}" "${BASH_REMATCH[1]}/bin/python"
"""


def script(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/usr/bin/env bash\n{text}\n")
    path.chmod(0o755)


def python(path, version):
    script(path, PYTHON.format(version=version, record=RECORD))


class Machine:
    """Has micromamba, no Python, and a project whose image has Python 3.13."""

    def __init__(self, home):
        self.home, self.clone, self.programs = home, home / "a clone", home / "bin"
        shutil.copytree(ROOT / ".ci", self.clone / ".ci")
        for name in ("test", "test_compiled", "start_cluster", "stop_cluster", "install_clients"):
            script(self.clone / f"scripts/{name}.sh", RECORD)
        for name in ("scripts/lib.sh", "pyproject.toml", ".gitignore"):
            shutil.copy(ROOT / name, self.clone / name)
        script(self.clone / "deploy/Dockerfile", "ARG PYTHON=3.13")
        run(["git", "init"], self.clone)
        for version in ("3.10", "3.13", "3.15"):
            python(home / "conda" / version, version)
        script(self.programs / "micromamba", MICROMAMBA)
        for name in "strace", "ip", "nft", "mkfs.ext4", "mkfs.xfs", "mmdebstrap", "systemd-nspawn", "ssh":
            script(self.programs / name, "")
        for name in TOOLS.split():
            (self.programs / name).symlink_to(shutil.which(name))

    def run(self, *words, failing="^$"):
        env = {"PATH": str(self.programs), "HOME": str(self.home), "FAILING": failing}
        return run([str(self.clone / ".ci/run"), *words], self.home, 120, env=env)

    def commands(self):
        return [line.strip() for line in (self.home / "commands").read_text().splitlines()]


@pytest.fixture
def machine(tmp_path):
    return Machine(tmp_path)


def test_it_uses_the_python_of_the_image_and_runs_the_readme_on_the_oldest_and_the_newest(machine):
    python(machine.clone / ".venv/bin/python", "3.11")
    done = machine.run()
    assert (done.status, done.stdout.splitlines()[-1]) == (0, "== all is well"), done
    assert run([str(machine.clone / ".venv/bin/python"), "-c", "print"], machine.home).stdout == "3.13\n"
    assert [line for line in machine.commands() if not line.startswith("3.13 ")] == [
        f"{version} {name}.sh" for version in ("3.15", "3.10") for name in ("start_cluster", "stop_cluster", "test")
    ]
    listed = re.findall(r"tests/[\w/.]+", " ".join(machine.commands()))
    assert [path for path in listed if not (ROOT / path).exists()] == []


def test_only_pythons_that_do_not_start_from_path_are_installed_and_only_once(machine):
    python(machine.programs / "python3", "3.13")
    python(machine.programs / "python3.15", "3.15")
    script(machine.programs / "python3.10", "exit 127")
    assert re.findall(r"installing Python (\S+)", machine.run().stderr) == ["3.10"]
    (machine.programs / "micromamba").unlink()
    assert machine.run().status == 0


def test_a_machine_that_cannot_get_a_python_is_told_what_is_missing(machine):
    (machine.programs / "micromamba").unlink()
    assert_one_line(machine.run(), 1, "put python3.13 or micromamba on PATH")


def test_all_stages_run_and_the_last_line_names_those_that_failed(machine):
    done = machine.run(failing="mypy|3.15 start_cluster|3.10 test")
    readme = "the README's commands on Python"
    assert (done.status, done.stdout.splitlines()[-1]) == (1, f"== FAILED: mypy; {readme} 3.15; {readme} 3.10")


def selects(command, file):
    def is_below(pattern):
        return [file.is_relative_to(path) for path in re.findall(pattern, command)]

    return any(is_below(r" (tests/\S+)") or [True]) and not any(is_below(r"--ignore=(\S+)"))


@pytest.mark.parametrize(("words", "form"), [([], "3.13 (long )?test.sh"), (["--all"], "3.13 long test.sh")])
def test_every_file_of_tests_runs_before_a_merge_and_in_its_long_form_before_a_release(machine, words, form):
    assert machine.run(*words).status == 0
    commands = [line for line in machine.commands() if re.match(form, line)]
    files = [Path("tests/new/test_new.py"), *(path.relative_to(ROOT) for path in ROOT.glob("tests/**/test_*.py"))]
    assert [file for file in files if not any(selects(command, file) for command in commands)] == []


def test_a_missing_program_fails_only_the_run_before_a_release(machine):
    script(machine.clone / "scripts/install_clients.sh", "echo these clients could not be installed: etcd")
    runs = machine.run(), machine.run("--all")
    assert [(done.status, "installed: etcd" in done.stdout) for done in runs] == [(0, True), (1, True)]
