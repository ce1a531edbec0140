"""The examples of the manual's page on the interactive client."""

import re
import shlex

from tests.support.processes import ROOT


def test_examples_in_the_manual_print_the_output_shown_there(run, capfd):
    text = (ROOT / "docs/programming/interactive-client.md").read_text(encoding="utf-8")
    examples = re.findall(r"^\$ raftkv 127.0.0.1:50051 (.*)\n((?:(?!\$|```).*\n)*)", text, re.MULTILINE)
    assert len(examples) > 5
    for command, shown in examples:
        printed = run(*shlex.split(command)).out.decode()
        assert printed + capfd.readouterr().out == shown
