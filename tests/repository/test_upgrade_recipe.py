"""The manual's commands for a move to another Python, with stand-ins for systemctl, Python and pip."""

import os
import subprocess

import pytest

from tests.harness.hosts.manual import blocks

PROGRAMS = {
    "systemctl": '[ "$1" = stop ] || cp opt/raftkv/version started',
    "python3.15": """
        [ "$FAILING" != venv ] || exit 1
        for folder; do :; done
        rm -rf "$folder" && mkdir -p "$folder/bin" && cp bin/pip "$folder/bin"
    """,
    "pip": '[ "$FAILING" != pip ] && printf new >"${0%/bin/pip}/version"',
}


@pytest.fixture
def follow_recipe(tmp_path):
    """Runs the commands, in which the program `failing` fails. Returns the version that they have started."""
    (tmp_path / "opt/raftkv").mkdir(parents=True)
    (tmp_path / "opt/raftkv/version").write_text("old")
    (tmp_path / "bin").mkdir()
    for name, script in PROGRAMS.items():
        (tmp_path / "bin" / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / "bin" / name).chmod(0o755)
    [recipe] = blocks("upgrading.md", "Move to Python 3.15")

    def follow_recipe(failing=""):
        environment = {"PATH": f"{tmp_path}/bin:{os.defpath}", "FAILING": failing}
        subprocess.run(["sh", "-c", recipe.replace("/opt/", "opt/")], cwd=tmp_path, env=environment, check=True)
        return (tmp_path / "started").read_text()

    return follow_recipe


@pytest.mark.parametrize("failing", ["venv", "pip"])
def test_node_starts_as_before_if_the_installation_fails(follow_recipe, failing):
    assert follow_recipe(failing) == "old"
    assert follow_recipe() == "new"


def test_second_run_keeps_both_environments(follow_recipe, tmp_path):
    assert [follow_recipe(), follow_recipe("pip")] == ["new", "new"]
    assert (tmp_path / "opt/raftkv-old/version").read_text() == "old"
