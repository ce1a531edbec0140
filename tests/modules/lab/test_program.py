"""A slip in Python names the learner's line, and nodes share nothing."""

import pytest

from raftkv.lab import Entry
from raftkv.lab.cluster import Step
from raftkv.lab.judge import Run
from raftkv.lab.program import Program
from raftkv.lab.verdict import check
from tests.support.long_tests import quick_test

pytestmark = quick_test
START = "from raftkv.lab import *\nclass Node(Server):\n    def on_election_timeout(self):\n        "
TIMEOUT = Run(1, 3, [Step("election_timeout", 1)])


@pytest.mark.parametrize(
    ("code", "end"),
    [
        ("while True:\n            for _ in range(7): pass", "Line 4: EndlessLoop"),
        ("while True:\n            try: pass\n            except: pass", "Line 4: EndlessLoop"),
        ("self.log.extend(each for each in self.log)", "Line 4: EndlessLoop"),
        ("import itertools; sum(itertools.count())", "Line 4: EndlessLoop"),
        ("self.on_election_timeout()", "Line 4: RecursionError"),
        ("raise SystemExit(0)", "Line 4: SystemExit"),
        ("self.typo", "Line 4: AttributeError"),
        ("if x", "Line 4: SyntaxError"),
        ("self.send(self.id, RequestVote(0, 0, 0))", "Line 4: ValueError: send takes one of self.peers"),
        ("self.send(2, RequestVote(0, 0, self.log[0]))", "Line 4: TypeError: terms and indexes"),
        ("self.send(2, AppendEntries(0, 0, 0, self.log[0]))", "Line 4: TypeError: entries is a sequence"),
        ("self.log.append((1, 'x'))", "Line 3: TypeError: the log has to be"),
        ("self.role = 'boss'", "Line 3: TypeError: the role has to be"),
        ("del self.log", "Line 3: AttributeError"),
        ("self.answer('x')", "self.answer takes what on_read has got"),
    ],
)
def test_python_error_is_named(code, end):
    verdict = check(START + code, replay=TIMEOUT)
    assert not verdict.has_passed
    assert verdict.text.splitlines()[-1].startswith(end)


def test_exception_quotes_its_line():
    assert "\n4 | self.log[7]\nLine 4: IndexError" in check(START + "self.log[7]", replay=TIMEOUT).text


def test_misspelt_handler_is_named():
    text = check(START.replace("timeout", "timout") + "pass", replay=TIMEOUT).text
    assert text.endswith("Line 3: AttributeError: your class has no on_election_timeout, but it has on_election_timout")


def test_file_without_a_node_is_named():
    assert check("").text == "NameError: the file has no `class Node(Server)`"


def test_print_appears_only_in_the_story(capsys):
    assert "S1 times out\n       prints: I am 1\n" in check(START + "print('I am', self.id)", replay=TIMEOUT).text
    assert capsys.readouterr().out == ""


@pytest.mark.parametrize(
    "code",
    [
        "global n; n += 1; return n\nn = 0",
        "self.seen[0].append(1); return len(self.seen[0])\n    seen = {0: []}",
        "Node.n += 1; return Node.n\n    n = 0",
        "return f()\ndef f(seen=[]): seen.append(1); return len(seen)",
        "return next(n)\nimport itertools\nn = itertools.count(1)",
    ],
)
def test_state_outside_the_node_is_not_shared_and_a_crash_loses_it(code):
    program = Program(START + code)
    for id in (1, 2, 1):
        node = program.new_node(id, (3,), (0, None, (Entry(0),)))
        assert [node.on_election_timeout(), node.on_election_timeout()] == [1, 2]


def test_module_without_state_is_not_run_at_each_start():
    classes = "import dataclasses, enum\n@dataclasses.dataclass\nclass A: x: 'int'\nclass B(enum.Enum): X = 1\n"
    program, kinds = Program(classes + START + "A(B.X)"), set()
    for _ in range(3):
        node = program.new_node(1, (2,), (0, None, (Entry(0),)))
        node.on_election_timeout()
        kinds.add(type(node))
    assert len(kinds) == 1


@pytest.mark.parametrize(
    "code", ["(self): pass", "(self, *a): pass", "(self, *a): super().__init__()", "(self, *a): self.n = self.peers"]
)
def test_wrong_constructor_is_explained(code):
    verdict = check(f"{START}pass\n    def __init__{code}")
    assert verdict.mistake.startswith("Line 5: TypeError: Node.__init__ has to take (self, id, peers, saved)")


@pytest.mark.parametrize("code", ["import my_helpers", "from . import my_helpers", "import tests.modules.lab"])
def test_import_of_a_helper_says_that_a_solution_is_one_file(code):
    assert check(f"{code}\n{START}pass", replay=TIMEOUT).text.count("A solution is one file") == 1
