"""The README's commands work when they are pasted into an interactive zsh, the default shell of macOS.

There `#` begins no comment, and a pattern that matches no file is an error.
"""

import re
import shutil
import sys
from contextlib import ExitStack

import pytest

from tests.repository.scripts.conftest import Clone, make_environment
from tests.support.copies import ROOT, copy_project
from tests.support.ports import free_ports_in_a_row
from tests.support.processes import wait_until
from tests.support.terminal import CTRL_C, ENTER, Terminal

pytestmark = pytest.mark.skipif(not shutil.which("zsh"), reason="needs zsh")


class Zsh(Terminal):
    def __init__(self, clone):
        starter = clone.elsewhere / "zsh.py"
        starter.write_text("import os; os.execvp('zsh', ['zsh', '--no-rcs', '--interactive'])")
        variables = {
            "PS1": "[status %?]",
            "RAFTKV_BASE_PORT": str(clone.base_port),
            "RAFTKV_LONG_TESTS": "0",  # a reader has not set it
            "PYTEST_ADDOPTS": "tests/modules/core/raft/tracker/test_quorum.py",  # instead of all quick tests
        }
        super().__init__([sys.executable, str(starter)], variables, clone.directory)
        self.finish()

    def finish(self):
        """Wait for the next prompt. Returns the command's output, and its exit status."""
        return self.expect("[status ", 120), int(self.expect("]"))

    def run(self, command):
        self.type(command + ENTER)
        output, status = self.finish()
        assert status == 0, output
        return output


def leader_in(status):
    return re.search(r"(\d) +127.0.0.1:\d+ +leader", status)[1]


def test_rpcs_of_the_readme_are_those_of_the_protocol():
    rpcs = re.findall(r"^rpc .*?;", (ROOT / "README.md").read_text(encoding="utf-8"), re.M)
    assert [rpc in (ROOT / "raft.proto").read_text(encoding="utf-8") for rpc in rpcs] == [True] * 3


def test_commands_of_the_readme_work_in_zsh(tmp_path):
    pytest.importorskip("grpc_tools")
    clone = Clone(copy_project(tmp_path / "clone", compiled=True))
    clone.base_port = free_ports_in_a_row(13)
    make_environment(clone.directory)
    program = clone.directory / ".venv/bin/raftkv"  # as pip would install it
    program.write_text('#!/bin/sh\nexec python -m raftkv "$@"\n')
    program.chmod(0o755)
    text = (ROOT / "README.md").read_text(encoding="utf-8")
    text = re.sub(r"(?<=127.0.0.1:)500\d\d", lambda port: str(int(port[0]) - 50051 + clone.base_port), text)
    quick_start, by_hand, [stubs], [lab] = map(str.splitlines, re.findall(r"^```sh\n(.*?)^```", text, re.M | re.S))

    failover, log_entries = (
        re.findall(r"^\$ (.*)", block, re.M) for block in re.findall(r"^```console\n(.*?)^```", text, re.M | re.S)
    )

    with ExitStack() as stack:
        stack.callback(clone.script, "stop_cluster.sh")
        first, *others = (stack.enter_context(Zsh(clone)) for _ in range(4))
        started, tested = map(first.run, quick_start)
        assert "leader" in started
        assert "These were the quick tests" in tested
        activate, write, kill, read = failover
        first.run(activate)
        former = leader_in(first.run(write))
        assert f"node {former} is dead" in first.run(re.sub(r"\d$", former, kill))
        assert "blue" in (output := first.run(read)).split()[len(read.split()) :]
        assert leader_in(output) != former
        first.run("scripts/stop_cluster.sh")

        for shell in (first, *others):
            shell.run(". .venv/bin/activate")
        for shell, command in zip(others, by_hand[:-1], strict=True):
            shell.type(command + ENTER)
            stack.callback(shell.finish)
            stack.callback(shell.type, CTRL_C)
            shell.expect("ready", 120)
        assert "leader" in first.run(by_hand[-1])
        for command in log_entries:
            wait_until(lambda c=command: "SET colour blue" in first.run(f"{c} || true"), "the node has the entry")

        first.run(stubs)
        assert (clone.directory / "raft_pb2_grpc.py").exists()
        first.type(lab + ENTER)
        stack.callback(first.finish)
        stack.callback(first.type, CTRL_C)
        first.expect("CANDIDATE", 120)
