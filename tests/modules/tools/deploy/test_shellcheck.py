"""ShellCheck accepts the scripts as they reach the machines, with their included files."""

import shutil
import subprocess

import pytest

from raftkv.tools.deploy.rendering.templates import script
from tests.support.setup_folders import set_up

pytestmark = pytest.mark.skipif(not shutil.which("shellcheck"), reason="needs shellcheck")


def findings(*paths):
    # SC2317 and SC2329 report unused functions, which each script has since it includes shared files.
    command = ["shellcheck", "--norc", "--format=gcc", "--exclude=SC2317,SC2329", *paths]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    return done.stdout + done.stderr


@pytest.mark.parametrize(("form", "count"), [("systemd", 2), ("kubernetes", 3)])
def test_scripts_of_the_folder_have_no_findings(form, count, tmp_path):
    """Those for Compose differ from those for systemd only in the value of one variable."""
    set_up(tmp_path, "kv-0", "--for", form)
    scripts = [each for each in tmp_path.rglob("*") if each.is_file() and each.read_bytes().startswith(b"#!/bin/sh")]
    assert len(scripts) == count
    assert findings(*scripts) == ""


def test_agent_has_no_findings(tmp_path):
    (tmp_path / "agent.sh").write_text(script("agent.sh"))
    assert findings(tmp_path / "agent.sh") == ""
