"""Which .venv the scripts use, replace or keep, and which versions they install. pip is a stand-in."""

import os
import re
import shutil
import subprocess
import sys
import tomllib

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.support.copies import ROOT
from tests.support.long_tests import slow_test
from tests.support.processes import run

PIP = """
import os, sys
line = " ".join(sys.argv[1:])
with open(os.environ["CALLS"], "a") as calls:
    print(line, file=calls)
if "--constraint" in line and "LACKS_PIN" in os.environ:
    sys.exit("ERROR: No matching distribution found for grpcio==1.0")
"""


class Project:
    def __init__(self, directory):
        self.root = directory / "a clone"
        self.venv = self.root / ".venv"
        self._stand_ins = directory
        shutil.copytree(ROOT / "scripts/internal", self.root / "scripts/internal")
        for name in ("pyproject.toml", "constraints.txt"):
            shutil.copy(ROOT / name, self.root)
        (directory / "pip.py").write_text(PIP)

    def shell(self, script, **variables):
        calls = self._stand_ins / "calls"
        calls.write_text("")
        usual = {"PYTHON": sys.executable, "PYTHONPATH": str(self._stand_ins), "CALLS": str(calls), "UNPINNED": ""}
        done = run(["bash", "-c", script], self.root, 120, env=os.environ | usual | variables)
        self.installs = [line for line in calls.read_text().splitlines() if re.search(r"--editable|\.whl", line)]
        return done

    def ensure(self, purpose, **variables):
        return self.shell(f". scripts/internal/lib.sh && ensure_environment {purpose}", **variables)

    def make_users_environment(self):
        """Like uv's, it has no pip."""
        subprocess.run([sys.executable, "-m", "venv", "--without-pip", self.venv], check=True)
        (self.venv / "own.txt").touch()

    def kept(self):
        return sorted(path.parent.name for path in self.root.glob(".venv*/own.txt"))


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path)


@slow_test
def test_users_environment_without_pip_gets_one_and_keeps_its_files(project):
    project.make_users_environment()
    project.ensure("run", PYTHONPATH="", PIP_CONFIG_FILE=os.devnull, PIP_NO_INDEX="1", PIP_FIND_LINKS="")
    assert project.kept() == [".venv"]
    assert run([str(project.venv / "bin/python"), "-m", "pip", "--version"], project.root).status == 0


def test_users_environment_is_used_while_it_works_and_then_renamed(project):
    project.make_users_environment()
    assert project.ensure("run").status == 0
    assert project.kept() == [".venv"]
    (project.venv / "bin/python").unlink()
    done = project.ensure("run")
    assert done.status == 0
    assert "renamed to .venv-old-1" in done.stderr
    assert project.kept() == [".venv-old-1"]


def test_environment_that_an_earlier_release_has_left_unfinished_is_replaced(project):
    project.make_users_environment()
    (project.root / ".venv.lock").write_text("unfinished\n")
    assert "making .venv" in project.ensure("run", PYTHON=str(project.venv / "bin/python")).stderr
    assert project.ensure("run").stderr == ""


def test_link_to_an_unusable_directory_is_renamed_and_its_target_stays_as_it_is(project, tmp_path):
    (tmp_path / "target").mkdir()
    project.venv.symlink_to(tmp_path / "target")
    assert project.ensure("run").status == 0
    assert [*(project.root / ".venv-old-1").iterdir()] == []


def test_own_broken_environment_is_replaced_without_a_copy(project):
    project.ensure("run")
    (project.venv / "own.txt").touch()
    (project.venv / "bin/python").unlink()
    assert project.ensure("run").status == 0
    assert (project.venv / "bin/python").exists()
    assert project.kept() == []


def test_own_environment_with_an_older_python_is_replaced(project):
    project.ensure("run")
    [packages] = project.venv.glob("lib/python*/site-packages")
    (packages / "old.pth").write_text("import sys; sys.version_info = (3, 14, 0)\n")
    (project.venv / "installed-run").write_text("the stamp of the last release\n")
    assert "making .venv" in project.ensure("run").stderr


def test_ci_keeps_each_environment_of_the_user_that_it_cannot_use(project):
    for _ in range(2):
        project.make_users_environment()
        assert project.shell('"$PYTHON" scripts/internal/environment.py discard').status == 0
    assert project.kept() == [".venv-old-1", ".venv-old-2"]


def test_tests_get_the_pinned_versions_and_nodes_the_ranges(project):
    def pinned(purpose, **variables):
        assert project.ensure(purpose, **variables).status == 0
        return ["--constraint" in line for line in project.installs]

    assert pinned("run") == [False]
    assert pinned("ci") == [True]
    assert pinned("test") == []
    assert pinned("test", UNPINNED="1") == [False]
    assert "--upgrade" in project.installs[0]
    assert pinned("ci") == [True]
    (project.root / "constraints.txt").write_text("pytest==9\n")
    assert pinned("test") == [True]


def test_tests_fall_back_to_the_ranges_with_a_notice(project):
    done = project.ensure("test", LACKS_PIN="1")
    assert done.status == 0
    assert "constraints.txt cannot be installed: No matching distribution found for grpcio" in done.stderr
    assert ["--constraint" in line for line in project.installs] == [True, False]
    assert "lacks the versions of constraints.txt" in project.ensure("test").stderr


@pytest.mark.parametrize("lacks_pin", [False, True])
def test_image_falls_back_to_the_ranges_with_a_notice(project, lacks_pin):
    text = (ROOT / "deploy/Dockerfile").read_text().replace("\\\n", "")
    [step] = re.findall(r"^RUN python3 -m venv \S+ +&&(.*)", text, re.M)
    [notice] = re.findall(r"^ARG (NOTICE=.*)", text, re.M)
    script = notice + ";" + step.replace("/opt/raftkv/bin/pip", '"$PYTHON" -m pip')
    done = project.shell(script, **({"LACKS_PIN": "1"} if lacks_pin else {}))
    assert done.status == 0
    assert ("trying the ranges" in done.stdout) == lacks_pin
    assert ["--constraint" in line for line in project.installs] == ([True, False] if lacks_pin else [True])


@pytest.mark.parametrize("system", ["linux x86_64", "linux aarch64", "darwin x86_64", "darwin arm64", "win32 AMD64"])
def test_each_requirement_has_one_pin_within_its_range(system):
    lines = [line for line in (ROOT / "constraints.txt").read_text().splitlines() if not line.startswith("#")]
    assert [line for line in lines if not re.fullmatch(r"[\w-]+==[\w.]+( ; [^:\\]+)?", line)] == []
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())
    extras = settings["project"]["optional-dependencies"]
    required = [*settings["project"]["dependencies"], *settings["build-system"]["requires"]]
    required += [each for extra in ("test", "docs", "ci", "bench") for each in extras[extra] if "raftkv" not in each]
    required += re.findall(r'"([\w-]+==[\d.]+)"', (ROOT / "scripts/package/build_backend.py").read_text())
    markers = dict(zip(("sys_platform", "platform_machine"), system.split(), strict=True))

    def applicable(requirements):
        return [each for each in map(Requirement, requirements) if not each.marker or each.marker.evaluate(markers)]

    pins = applicable(lines)
    for each in applicable(required):
        versions = [str(pin.specifier)[2:] for pin in pins if pin.name == canonicalize_name(each.name)]
        assert [version in each.specifier for version in versions] == [True], (
            f"{each}: run scripts/generate_constraints.sh"
        )
