"""Which Python .ci/run takes, what it runs, and how it reports. Stand-ins record its commands."""

import os
import re
import shlex
import shutil
import sys
from collections import Counter
from functools import cache
from pathlib import Path

import pytest
import yaml

from tests.repository.scripts.conftest import assert_one_line
from tests.support.copies import ROOT
from tests.support.long_tests import merge_test, slow_test
from tests.support.platforms import needs_linux
from tests.support.processes import run
from tests.support.tiers import TIERS

pytestmark = [needs_linux, slow_test]

WORKFLOWS = ROOT / ".github/workflows"
TOOLS = "bash basename cat cksum cp dirname git id ln mkdir mktemp rm sed tar touch"
STAND_INS = "strace ip nft mkfs.ext4 mkfs.xfs mmdebstrap systemd-nspawn ssh shellcheck zsh"
RECORD = """
line="$("$PYTHON" -c print) ${RAFTKV_LONG_TESTS:+long }${RAFTKV_TRANSPORT:+grpcio }${0##*/}${1+$(printf ' %q' "$@")}"
echo "$line" >>"$HOME/commands"
[[ ! $line =~ $FAILING ]]
"""
PYTHON = """
case "$*" in
-c*print*) echo {version} ;;
-c*) ;;
*environment.py\\ discard) rm -r .venv ;;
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
    """Has micromamba, no Python, and a project that asks for Python 3.15."""

    def __init__(self, home):
        self.home, self.clone, self.programs = home, home / "a clone", home / "bin"
        shutil.copytree(ROOT / ".ci", self.clone / ".ci")
        for name in ("test", "test_compiled", "test_windows", "start_cluster", "stop_cluster", "install_clients"):
            script(self.clone / f"scripts/{name}.sh", RECORD)
        (self.clone / "scripts/internal").mkdir()
        for name in ("scripts/internal/lib.sh", "pyproject.toml", "constraints.txt", ".gitignore"):
            shutil.copy(ROOT / name, self.clone / name)
        (self.clone / ".python-version").write_text("3.15\n")
        run(["git", "init"], self.clone)
        python(home / "conda/3.15", "3.15")
        script(self.programs / "micromamba", MICROMAMBA)
        for name in STAND_INS.split():
            script(self.programs / name, "")
        for name in TOOLS.split():
            (self.programs / name).symlink_to(shutil.which(name))

    def run(self, *words, failing="^$", **variables):
        env = {"PATH": str(self.programs), "HOME": str(self.home), "FAILING": failing, **variables}
        return run([str(self.clone / ".ci/run"), *words], self.home, 120, env=env)

    def commands(self):
        return [line.strip() for line in (self.home / "commands").read_text().splitlines()]


@pytest.fixture
def machine(tmp_path):
    return Machine(tmp_path)


def test_it_replaces_an_environment_of_another_python(machine):
    python(machine.clone / ".venv/bin/python", "3.11")
    done = machine.run()
    assert (done.status, done.stdout.splitlines()[-1]) == (0, "== all is well"), done
    assert run([str(machine.clone / ".venv/bin/python"), "-c", "print"], machine.home).stdout == "3.15\n"
    assert [line for line in machine.commands() if not line.startswith("3.15 ")] == []
    listed = re.findall(r"tests/[\w/.]+", " ".join(machine.commands()))
    assert [path for path in listed if not (ROOT / path).exists()] == []


def test_readme_commands_run_in_a_fresh_clone_and_replay_the_quick_tests(machine):
    (machine.clone / "uncommitted").touch()
    for name in "start_cluster", "stop_cluster", "test":
        record = f'[ $# != 0 ] || echo "{name} $REPLAY" uncommitted* .venv* >>"$HOME/readme"'
        script(machine.clone / f"scripts/{name}.sh", record)
    assert machine.run().status == 0
    assert (machine.home / "readme").read_text().splitlines() == [
        f"{command} uncommitted .venv*" for command in ("start_cluster ", "stop_cluster ", "test 1")
    ]


def test_python_on_path_is_used(machine):
    python(machine.programs / "python3", "3.15")
    (machine.programs / "micromamba").unlink()
    assert machine.run().status == 0


def test_python_is_installed_once_if_that_on_path_does_not_start(machine):
    script(machine.programs / "python3.15", "exit 127")
    assert re.findall(r"installing Python (\S+)", machine.run().stderr) == ["3.15"]
    (machine.programs / "micromamba").unlink()
    assert machine.run().status == 0


def test_a_machine_that_cannot_get_a_python_is_told_what_is_missing(machine):
    (machine.programs / "micromamba").unlink()
    assert_one_line(machine.run(), 1, "put python3.15 or micromamba on PATH")


@pytest.mark.parametrize("command", ["start_cluster", "test"])
def test_all_stages_run_and_the_last_line_names_those_that_failed(machine, command):
    done = machine.run(failing=f"mypy|{command}.sh$")
    assert (done.status, done.stdout.splitlines()[-1]) == (
        1,
        "== FAILED: mypy and the manual; mypy for macOS; the README's commands, with the quick tests",
    )


def test_a_broken_manual_fails_beside_mypy(machine):
    assert machine.run(failing="mkdocs").stdout.splitlines()[-1] == "== FAILED: mypy and the manual"


@merge_test
@pytest.mark.parametrize(
    ("failing", "stage"),
    [("mypy --platform darwin", "mypy for macOS"), ("tests.support.releases", "earlier releases in the history")],
)
def test_a_merge_needs_the_types_for_macos_and_the_earlier_releases(machine, failing, stage):
    done = machine.run(failing=failing)
    assert (done.status, done.stdout.splitlines()[-1]) == (1, f"== FAILED: {stage}")


KINDS = {
    "unmarked": "",
    **{tier: f"@{tier}_test" for tier in TIERS},
    **{f"{tier}_alone": f"@{tier}_test\n@pytest.mark.alone" for tier in TIERS[1:]},
}
FOLDERS = "modules/core/raft", "modules/core/storage", "modules/client", "new", "hosts", "vm"
FILES = [f"tests/{folder}/test_{Path(folder).name}_{n}.py" for folder in FOLDERS for n in range(4)]
TESTS = [f"{file}::test_{kind}" for file in FILES for kind in KINDS]
WITHOUT_HOSTS = [test for test in TESTS if not test.startswith(("tests/hosts/", "tests/vm/"))]


@pytest.fixture(scope="module")
def selected(tmp_path_factory):
    """How often pytest selects each of TESTS in those of the recorded commands that begin with a pattern."""
    project = tmp_path_factory.mktemp("project")
    for test in TESTS:
        file, kind = test.split("::test_")
        (project / file).parent.mkdir(parents=True, exist_ok=True)
        with (project / file).open("a") as source:
            source.write(f"from tests.support.long_tests import *\n{KINDS[kind]}\ndef test_{kind}(): ...\n")
    shutil.copy(ROOT / "pyproject.toml", project)

    @cache
    def collect(is_long, arguments):
        words = [word for word in shlex.split(arguments) if not word.startswith("--cov")] or ["--tier=quick"]
        # The conftest.py of these folders does the same.
        words += [f"--ignore={folder}" for folder in ("tests/hosts", "tests/vm") if folder not in words]
        env = {**os.environ, "PYTHONPATH": str(ROOT), "RAFTKV_LONG_TESTS": "1" if is_long else "0"}
        command = [sys.executable, "-m", "pytest", "-p", "tests.support.tiers", "--collect-only", "-q", *words]
        done = run(command, project, 120, env=env)
        assert done.status in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED), done
        return re.findall(r"^\S+::\S+$", done.stdout, re.M)

    def selected(machine, pattern):
        commands = [line.split("test.sh") for line in machine.commands() if re.match(f"{pattern} test.sh", line)]
        return Counter(test for before, arguments in commands for test in collect("long" in before, arguments))

    return selected


def weekly_parts():
    return yaml.safe_load((WORKFLOWS / "weekly.yml").read_text())["jobs"]["tests"]["strategy"]["matrix"]["part"]


@merge_test
def test_every_test_that_is_neither_slow_nor_long_runs_once_before_a_merge(machine, selected):
    assert machine.run().status == 0
    expected = [test for test in WITHOUT_HOSTS if not re.search("::test_(slow|long)", test)]
    assert selected(machine, "3.15( long)?") == Counter(expected)


@merge_test
def test_the_weekly_parts_together_run_the_long_form_of_every_test_once(machine, selected):
    assert {machine.run(part).status for part in weekly_parts()} == {0}
    assert selected(machine, "3.15 long") == Counter(TESTS)
    repeated = {test for test, count in selected(machine, "3.15").items() if count > 1}
    assert repeated == {test for test in TESTS if re.search("/core/.*::test_(quick|unmarked)$", test)}  # for coverage
    named = {*re.findall(r"tests/[\w/.]+", " ".join(machine.commands()))}
    expected = "modules/core/raft", "modules/core/storage", "hosts", "vm"
    assert named == {f"tests/{name}" for name in expected}, "use a marker"


def test_all_parts_begin_with_the_compiled_form(machine):
    assert machine.run("--all").status == 0
    assert next(line for line in machine.commands() if re.search(r"test\w*\.sh", line)) == "3.15 test_compiled.sh"


def test_a_merge_repeats_its_seeds_and_the_weekly_run_draws_new_ones_that_can_be_replayed(machine):
    def seeded(*words, **options):
        (machine.home / "commands").write_text("")
        return machine.run(*words, **options).stdout, [line for line in machine.commands() if "seed" in line]

    assert seeded()[1] == seeded()[1] != []
    output, drawn = seeded("random", failing="hypothesis")
    [seed] = re.findall(r"RAFTKV_SEED=(\d+) .ci/run random", output)
    assert re.search(rf"replay with: .*scripts/test.sh .*--hypothesis-seed={seed}$", output, re.M)
    assert [seed in line for line in drawn] == [True] * 3
    assert seeded("random", RAFTKV_SEED=seed)[1] == drawn != seeded("random")[1]


def test_the_weekly_workflow_and_the_help_have_all_parts(machine):
    def stages(*words):
        return re.findall(r"== (.*): passed", machine.run(*words).stdout)

    names = [*dict.fromkeys(part.partition("-")[0] for part in weekly_parts())]
    assert "mutants, 2/2" in stages("--all") == stages(*weekly_parts()) == stages(*names)
    listed = re.findall(r"^    (\w+)(?:-1..(\d))?  ", machine.run("--help").stdout, re.M)
    assert [
        f"{name}-{n + 1}" if last else name for name, last in listed for n in range(int(last or 1))
    ] == weekly_parts()
    defined = re.findall(r"^part_(\w+)", (ROOT / ".ci/run").read_text(), re.M)
    assert sorted(defined) == sorted(["merge", *names])


@pytest.mark.parametrize("word", ["mutant", "long faults", "long-4", "--all"])
def test_an_unknown_part_is_refused_before_any_runs(machine, word):
    assert_one_line(machine.run("long", word), 2, f"unknown argument: {word}")


def test_a_failure_under_wine_fails_its_part(machine):
    done = machine.run("windows", failing="test_windows.sh")
    assert (done.status, done.stdout.splitlines()[-1]) == (1, "== FAILED: Python for Windows, under Wine")


def test_one_weekly_job_runs_the_checks_of_a_merge_with_the_newest_versions(machine):
    jobs = yaml.safe_load((WORKFLOWS / "weekly.yml").read_text())["jobs"].values()
    [inputs] = [job["with"] for job in jobs if job["with"].get("unpinned")]
    assert "== tests of a merge: passed" in machine.run(inputs["part"], UNPINNED="1").stdout


def test_package_image_and_workflows_have_the_python_of_the_project():
    version = (ROOT / ".python-version").read_text().strip()
    workflows = "".join(path.read_text() for path in WORKFLOWS.iterdir())
    assert f'requires-python = ">={version}"' in (ROOT / "pyproject.toml").read_text()
    assert f"ARG PYTHON={version}\n" in (ROOT / "deploy/Dockerfile").read_text()
    assert {*re.findall(r'python-version: "(.*)"', workflows)} == {version}
    assert f"CIBW_BUILD: cp{version.replace('.', '')}-*\n" in workflows


def test_a_missing_program_fails_only_the_run_before_a_release(machine):
    script(machine.clone / "scripts/install_clients.sh", "echo these clients could not be installed: etcd")
    runs = machine.run(), machine.run("--all"), machine.run("hosts")
    assert [(done.status, "installed: etcd" in done.stdout) for done in runs] == [(0, True), (1, True), (1, True)]
