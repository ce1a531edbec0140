"""Which Pythons .ci/run takes, what it runs on them, and how it reports. Stand-ins record its commands."""

import re
import shutil
from fnmatch import fnmatch
from functools import cache

import pytest
import yaml

from tests.scripts.conftest import assert_one_line
from tests.support.copies import ROOT
from tests.support.long_tests import slow_test
from tests.support.platforms import needs_linux
from tests.support.processes import run

pytestmark = [needs_linux, slow_test]

WORKFLOWS = ROOT / ".github/workflows"
TOOLS = "bash basename cat cksum cp dirname git id ln mkdir mktemp rm sed tar touch"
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


find = cache(re.findall)


def selects(command, test):
    """Whether pytest would run the test, which is named as `file::function`."""

    def is_below(pattern):
        return [f"{test}/".startswith((f"{path}/", f"{path}::")) for path in find(pattern, command)]

    assert not find(r" -[km]|--ignore-glob", command)
    is_default = not test.startswith("tests/hosts/")
    is_left_out = any(is_below(r"--ignore=(\S+)")) or test.startswith(tuple(find(r"--deselect=(\S+)", command)))
    return any(is_below(r" (tests/\S+)") or [is_default]) and not is_left_out


def files_of_tests():
    return [path.relative_to(ROOT) for path in ROOT.glob("tests/**/test_*.py")]


def weekly_parts():
    return yaml.safe_load((WORKFLOWS / "weekly.yml").read_text())["jobs"]["tests"]["strategy"]["matrix"]["part"]


def test_every_file_of_tests_runs_before_a_merge(machine):
    assert machine.run().status == 0
    commands = [line for line in machine.commands() if re.match("3.13 (long )?test.sh", line)]
    files = ["tests/new/test_new.py", *map(str, files_of_tests())]
    assert [file for file in files if not any(selects(command, file) for command in commands)] == []


def test_the_weekly_parts_together_run_the_long_form_of_every_test_once(machine):
    assert {machine.run(part).status for part in weekly_parts()} == {0}
    commands = [line for line in machine.commands() if line.startswith("3.13 long test.sh")]
    tests = ["tests/new/test_new.py::test_new"]
    for file in files_of_tests():
        names = re.findall(r"def (test_\w+)", (ROOT / file).read_text())
        tests += [f"{file}::{name}" for name in ["test_new", *names]]
    assert [test for test in tests if sum(selects(command, test) for command in commands) != 1] == []


def test_the_weekly_workflow_and_the_help_have_all_parts(machine):
    def stages(*words):
        return re.findall(r"== (.*): passed", machine.run(*words).stdout)

    assert "mutants" in stages("--all") == stages(*weekly_parts())
    assert re.findall(r"^    (\w+)  ", machine.run("--help").stdout, re.M) == weekly_parts()
    assert re.findall(r"^part_(\w+)", (ROOT / ".ci/run").read_text(), re.M) == weekly_parts()


@pytest.mark.parametrize("failing", ["-m slow", "long test.sh"])
def test_either_half_fails_the_part_of_another_python(machine, failing):
    done = machine.run("oldest", failing=failing)
    assert (done.status, done.stdout.splitlines()[-1]) == (1, "== FAILED: slow tests and packages on Python 3.10")


@pytest.mark.parametrize("part", ["oldest", "newest"])
def test_the_part_of_another_python_has_the_installed_programs(machine, part):
    script(machine.clone / ".venv-clients/etcd", "")
    script(machine.clone / "scripts/test.sh", ".venv-clients/etcd")
    assert machine.run(part).status == 0
    assert (machine.clone / ".venv-clients/etcd").exists()


@pytest.mark.parametrize("word", ["mutant", "long faults", "--all"])
def test_an_unknown_part_is_refused_before_any_runs(machine, word):
    assert_one_line(machine.run("long", word), 2, f"unknown argument: {word}")


def test_wheels_are_built_up_to_the_newest_python():
    [newest] = re.findall(r"newest_version=3\.(\d+)", (ROOT / ".ci/pythons.sh").read_text())
    [built] = re.findall(r"CIBW_BUILD: (.*)", (WORKFLOWS / "wheels.yml").read_text())
    assert [minor for minor in range(10, int(newest) + 1) if not fnmatch(f"cp3{minor}-macosx_arm64", built)] == []


def test_a_missing_program_fails_only_the_run_before_a_release(machine):
    script(machine.clone / "scripts/install_clients.sh", "echo these clients could not be installed: etcd")
    runs = machine.run(), machine.run("--all"), machine.run("hosts")
    assert [(done.status, "installed: etcd" in done.stdout) for done in runs] == [(0, True), (1, True), (1, True)]
