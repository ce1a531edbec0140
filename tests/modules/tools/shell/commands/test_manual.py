"""The help of the commands, the reference that is generated from it, and the examples of the manual."""

import re
import shlex
import sys

import pytest

from raftkv.tools.shell.command_table import COMMANDS, help_on, parse
from raftkv.tools.shell.help_texts import DETAILS, EXAMPLE, is_example
from tests.support import processes
from tests.support.processes import ROOT

ALL_COMMANDS = {each.name: each for command in COMMANDS.values() for each in (command, *command.actions.values())}


def test_command_reference_is_current(tmp_path):
    done = processes.run([sys.executable, str(ROOT / "scripts/generate_commands.py"), "--check"], tmp_path, 60)
    assert done.status == 0, done.stderr


def test_each_help_text_belongs_to_a_command():
    assert DETAILS.keys() - ALL_COMMANDS.keys() == set()


@pytest.mark.parametrize("name", ALL_COMMANDS)
def test_help_explains_each_option(name):
    command = ALL_COMMANDS[name]
    explanation = help_on(*name.split()).removeprefix(command.usage)
    assert [option for option in command.options if f"--{option}" not in explanation] == []


def test_examples_in_the_help_are_valid_commands():
    examples = {name: part for name in DETAILS for part in DETAILS[name] if isinstance(part, str) and is_example(part)}
    assert examples
    for name, example in examples.items():
        assert parse(example.removeprefix(EXAMPLE).removeprefix("raftkv ")).command.name == name
        assert example in help_on(*name.split()).splitlines()


def test_examples_in_the_manual_print_the_output_shown_there(run, capfd):
    text = (ROOT / "docs/programming/interactive-client.md").read_text(encoding="utf-8")
    examples = re.findall(r"^\$ raftkv (?:127.0.0.1:50051 )?(.*)\n((?:(?!\$|```).*\n)*)", text, re.MULTILINE)
    assert len(examples) == text.count("\n$ raftkv ") > 0
    for command, shown in examples:
        printed = run(*shlex.split(command)).out.decode()
        assert printed + capfd.readouterr().out == shown
