"""Each operation has all its parts. A test that fails here names the part that is missing (CONTRIBUTING.md)."""

import inspect
import re

import pytest

from raftkv import AsyncClient, Client
from raftkv.cli.dump import describe
from raftkv.cli.shell.command_table import COMMANDS, parse
from raftkv.protocol.operations import OPERATIONS, Code, Needs, Operation, Returns, Status, encode_operations
from raftkv.protocol.versions import LEARNERS_VERSION, OLDEST_VERSION, STATE_VERSION, cluster_supports
from raftkv.raft.types import EntryKind
from raftkv.server.access.permissions import ReadKeys, WriteKeys, permissions_of_operation
from raftkv.state.entries import UNCHECKED, proposal_of
from raftkv.state.snapshot_format import check, decode
from raftkv.state.term_settings import encode_version
from raftkv.storage.interface import OtherVersion
from tests.state.test_increments import Content
from tests.support.processes import ROOT
from tests.support.state_driver import Driver, set_

RELEASED = {1: 1, 2: 1, 3: 1, 4: 1, 5: 1, 6: 1, 7: 3, 8: 3, 9: 5}
"""Code -> version, for the operations of RELEASED_VERSION. A release adds its own; none ever changes."""
RELEASED_VERSION = LEARNERS_VERSION
WORDS = {"key": b"k", "expected": b"7", "value": b"1"}
VALUES = [None, b"7", b"8", b"80", b"text"]
"""What the key may hold before the operation."""

ON_KEYS = [Code.SET, Code.DELETE, Code.SET_IF_ABSENT, Code.COMPARE_AND_SET, Code.INCREMENT]
each_code = pytest.mark.parametrize("code", Code, ids=lambda code: code.name)
each_on_keys = pytest.mark.parametrize("code", ON_KEYS, ids=lambda code: code.name)


def sample(code):
    return Operation(code, **{name: WORDS[name] for name in WORDS if OPERATIONS[code].layout.names(name)})


def command_line(code):
    return [OPERATIONS[code].name, *[WORDS[name].decode() for name in WORDS if OPERATIONS[code].layout.names(name)]]


def applied(code, old):
    """A state machine after the operation, and the operation's result."""
    driver = Driver()
    if old is not None:
        driver.batch(set_(WORDS["key"], old))
    proposal = proposal_of(encode_operations([sample(code)], 0, 0), UNCHECKED)
    [result] = driver.apply(proposal.kind, proposal.payload)
    return driver, result


def results_of(code):
    return [applied(code, old)[1] for old in VALUES]


@each_code
def test_code_has_a_row(code):
    assert code in OPERATIONS, "add a row to OPERATIONS in protocol/operations.py"


@each_on_keys
def test_operation_has_an_effect(code):
    changes = [applied(code, old)[0].machine.get(WORDS["key"]) != old for old in VALUES]
    assert any(changes), "add a function to EFFECTS in state/effects.py"


@each_on_keys
def test_row_names_the_result_that_the_effect_gives(code):
    results = results_of(code)
    has_number = any(result.status is Status.DONE and result.value for result in results)
    has_condition = any(result.status is Status.NOT_DONE for result in results)
    assert not (has_number and has_condition), "a client gets only one of them"
    expected = Returns.NUMBER if has_number else Returns.CONDITION if has_condition else Returns.NOTHING
    assert OPERATIONS[code].returns is expected


@each_on_keys
def test_operation_needs_the_right_to_write_and_to_read_what_its_result_reveals(code):
    """As in etcd, the right to write suffices to learn whether a key exists."""
    permissions = [(type(each), each.key) for each in permissions_of_operation(sample(code))]
    assert (WriteKeys, WORDS["key"]) in permissions
    if len(set(results_of(code)[1:])) > 1 or OPERATIONS[code].needs is Needs.READ_WRITE:
        assert (ReadKeys, WORDS["key"]) in permissions, "its result depends on the key's value: use Needs.READ_WRITE"


@pytest.mark.parametrize("code", OPERATIONS)
def test_new_operation_has_a_version_that_no_release_has(code):
    version = OPERATIONS[code].version
    if code in RELEASED:
        assert version == RELEASED[code]
    else:
        assert version > RELEASED_VERSION, "members of that version would get an operation that they do not know"


@each_on_keys
def test_dump_shows_the_command(code):
    assert describe(applied(code, None)[0].log[-1]) == [" ".join(command_line(code))]


@each_on_keys
def test_command_of_the_shell_sends_the_operation_through_a_method_of_the_client(code, monkeypatch):
    name, *words = command_line(code)
    assert name in COMMANDS, "add a command to cli/shell/command_table.py"
    assert COMMANDS[name].changes
    sent = []
    monkeypatch.setattr(Client, "_call", lambda _, *fields: sent.append(Operation(*fields)) or 1)
    with Client(["127.0.0.1:1"]) as client:
        COMMANDS[name].run(client, *parse(" ".join([name, *words])).words)
    assert sent == [sample(code)]


@each_on_keys
def test_value_at_the_end_of_a_command_may_have_blanks_as_in_a_dump(code):
    name, *words = OPERATIONS[code].name, *OPERATIONS[code].layout.kinds
    if words == ["key", "value"]:
        assert COMMANDS[name].last_is_raw, "give the command last_is_raw=True"


@each_on_keys
def test_method_and_command_are_documented(code):
    functions = inspect.getmembers(AsyncClient, inspect.iscoroutinefunction)
    methods = [name for name, function in functions if f"Code.{code.name}," in inspect.getsource(function)]
    library, client = (
        (ROOT / f"docs/programming/{page}.md").read_text() for page in ("client-library", "interactive-client")
    )
    assert any(re.search(rf"(`|client\.){name}\b", library) for name in methods), (
        "add it to docs/programming/client-library.md"
    )
    assert re.search(rf"`{command_line(code)[0]}\b", client), "add it to docs/programming/interactive-client.md"


@each_code
def test_code_is_documented(code):
    table = (ROOT / "docs/maintaining/formats.md").read_text().partition("| code | operation |")[2].partition("\n\n")[0]
    documented = re.findall(r"\d+", " ".join(re.findall(r"^\| ([\d, ]+) \|", table, re.MULTILINE)))
    assert str(int(code)) in documented, "add it to the table of codes in docs/maintaining/formats.md"


# ---- the version gate ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("recorded", "reported", "is_supported"),
    [
        (8, [], True),
        (8, [8, 9], True),
        (7, [8], None),
        (7, [8, 8], None),
        (0, [], None),
        (7, [8, 7], False),
        (8, [8, 7], True),
    ],
)
def test_new_version_is_used_once_it_is_recorded_whatever_members_have_reported(recorded, reported, is_supported):
    assert cluster_supports(8, recorded, reported) is is_supported


def test_version_of_the_previous_release_needs_no_record():
    assert all(cluster_supports(version, 0, []) for version in range(OLDEST_VERSION + 1))


def test_program_stops_at_the_record_of_a_later_version():
    driver = Driver()
    driver.apply(EntryKind.SETTINGS, encode_version(STATE_VERSION))
    with pytest.raises(OtherVersion, match="written by another version"):
        driver.apply(EntryKind.SETTINGS, encode_version(STATE_VERSION + 1))
    assert (driver.machine.applied_index, driver.machine.cluster_version) == (2, STATE_VERSION)


@pytest.mark.parametrize("read", [check, decode])
def test_program_refuses_the_snapshot_of_a_later_version(read):
    machine = Driver().machine
    machine.cluster_version = STATE_VERSION + 1
    with pytest.raises(OtherVersion, match="written by another version"):
        read(Content(machine))
