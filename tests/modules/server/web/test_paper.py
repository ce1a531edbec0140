"""docs/learning/paper.md names functions and tests that exist, and the web page quotes its rules."""

import ast
import re
from functools import cache
from itertools import chain

import pytest

from raftkv.server.web.observed import EVENT_KINDS
from raftkv.server.web.paper import EVENTS, code_of, explanations
from raftkv.server.web.rules import RULES
from tests.support.long_tests import quick_test
from tests.support.processes import ROOT

pytestmark = quick_test

ROWS = re.findall(
    r"(?m)^\| \*\*(.*)\*\* \((.*?)\) \| (.*) \| (.*) \| (.*) \|$", (ROOT / "docs/learning/paper.md").read_text("utf-8")
)
"""Name, section, text, links to code and links to tests of each rule."""


@cache
def names_in(file: str) -> set[str]:
    tree = ast.parse((ROOT / "tests" / file).read_text(encoding="utf-8"))
    return {node.name for node in tree.body if isinstance(node, ast.FunctionDef)}


@pytest.mark.parametrize("row", ROWS, ids=lambda row: row[0])
def test_functions_and_tests_of_a_rule_exist(row: tuple[str, ...]) -> None:
    functions = re.findall(r"\[`(.*?)`\]\(\.\./\.\./(.*?)\)", row[3])
    assert 0 < len(functions) == row[3].count("](")
    assert [(function, code_of(function)["file"]) for function, _ in functions] == functions
    files = re.findall(r'\(\.\./\.\./tests/(\S+) "(.+?)"\)', row[4])
    assert 0 < len(files) == row[4].count("](")
    assert [test for file, tests in files for test in tests.split() if test not in names_in(file)] == []


def test_quoted_rules_are_those_of_the_manual() -> None:
    assert {name: (section, text) for name, section, text, *_ in ROWS if name in RULES} == RULES


def test_each_section_of_the_paper_has_a_rule() -> None:
    sections = set(chain.from_iterable(section.split(", ") for _, section, *_ in ROWS))
    assert {"5.1", "5.2", "5.3", "5.4", "5.5", "5.6", "6", "7", "8"} <= sections


def test_each_kind_of_event_is_explained() -> None:
    assert EVENTS.keys() == EVENT_KINDS.keys()
    explained = explanations()
    for event in EVENTS.values():
        assert event.rules
        assert explained["rules"].keys() >= set(event.rules)
        assert explained["code"].keys() >= set(event.functions)


def test_names_of_rules_are_unique() -> None:
    names = [name for name, *_ in ROWS]
    assert len(names) == len(set(names))


def test_code_is_the_functions_own_source() -> None:
    code = code_of("raft.log.Log.last_time_ms")

    assert code["file"] == "raftkv/core/raft/log.py"
    assert code["text"].startswith("@property\ndef last_time_ms(self) -> int:\n    ")
    line = (ROOT / code["file"]).read_text(encoding="utf-8").splitlines()[code["line"] - 1]
    assert line.strip() == "@property"


@pytest.mark.parametrize("name", ["raft.log.Log.nothing", "raft.nothing.f", "raft.log.Compacted.__init__"])
def test_missing_function_is_an_error(name: str) -> None:
    with pytest.raises(LookupError):
        code_of(name)
