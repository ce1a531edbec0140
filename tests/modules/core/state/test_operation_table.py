"""Each operation has all its parts. A test that fails here names the part that is missing.

docs/maintaining/extending.md describes the parts.
"""

import inspect
import re
from typing import get_args, get_type_hints

import pytest

from raftkv import AsyncClient, Client
from raftkv.common.protocol.operations import (
    OPERATIONS,
    Code,
    Operation,
    Returns,
    Status,
    arguments_of,
    encode_arguments,
    encode_operations,
)
from raftkv.common.protocol.versions import OLDEST_VERSION, STATE_VERSION, cluster_supports
from raftkv.core.raft.types import EntryKind
from raftkv.core.state.entries import UNCHECKED, proposal_of
from raftkv.core.state.operations import EFFECTS
from raftkv.core.state.snapshot_format import check, decode
from raftkv.core.state.term_settings import encode_version
from raftkv.core.storage.interface import OtherVersion
from raftkv.server.services.auth.permissions import ReadKeys, WriteKeys
from raftkv.tools.datadir.dump import describe
from raftkv.tools.shell.command_table import COMMANDS, parse
from tests.modules.core.state.coordination.test_rows import IN_SESSIONS, each
from tests.modules.core.state.guards.checks import needs
from tests.modules.core.state.guards.samples import apply, prepared
from tests.modules.core.state.test_increments import Content
from tests.support.processes import ROOT
from tests.support.state_driver import Driver, set_

WORDS = {"key": b"k", "other": b"m", "expected": b"7", "value": b"1"}

ON_KEYS = [Code(code) for code, row in OPERATIONS.items() if "key" in row.layout.kinds]
ON_KEYS = [code for code in ON_KEYS if not OPERATIONS[code].layout.numbers and code is not Code.PUT]
"""A dump shows these as the shell takes them."""
each_in_sessions = each(IN_SESSIONS)
each_code = pytest.mark.parametrize("code", Code, ids=lambda code: code.name)
each_on_keys = pytest.mark.parametrize("code", ON_KEYS, ids=lambda code: code.name)


def sample(code):
    kinds = filter(OPERATIONS[code].layout.names, WORDS)
    return Operation(code, **{"value" if kind == "other" else kind: WORDS[kind] for kind in kinds})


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


def overwrite(machine, keys, value):
    for key in keys:
        machine.write(key, value, ignore_lease=True)


def result_with(code, key, value):
    """The result of the code's sample if one key has another value."""
    machine, operation = prepared(code)
    machine.write(key, value, ignore_lease=machine.find(key) is not None)
    [result] = apply(machine, operation)
    return result.status, result.value, str(result.response)


@each_code
def test_code_has_a_row(code):
    assert code in OPERATIONS, "add a row to OPERATIONS in protocol/operations.py"


@each_code
def test_operation_has_an_effect_that_takes_its_arguments(code):
    assert code in EFFECTS, "add a function to EFFECTS in state/operations.py"
    if inspect.isfunction(EFFECTS[code]):  # a compiled one has no annotations
        taken = get_type_hints(EFFECTS[code])["op"]
        assert OPERATIONS[code].signature in (taken, *get_args(taken))


@each_in_sessions
def test_effect_changes_keys_and_only_those_that_the_caller_may_write(code):
    machine, operation = prepared(code)
    before = dict(machine.copy_records().items())
    apply(machine, operation)
    changed = {key for key, _ in before.items() ^ machine.copy_records().items()}
    assert changed, "put a sample that changes a key first"
    assert all(needs(operation, WriteKeys, key) for key in changed), "list all its keys in `ranges`"


@each_in_sessions
def test_row_names_the_result_that_the_effect_gives(code):
    machine, operation = prepared(code)
    [first], [second], returns = apply(machine, operation), apply(machine, operation), OPERATIONS[code].returns
    assert bool(first.value) == (returns not in (Returns.NOTHING, Returns.CONDITION))
    assert returns is not Returns.NOTHING or second.status is Status.DONE


@each_in_sessions
def test_operation_needs_the_right_to_read_each_key_whose_value_shows_in_its_result(code):
    """As in etcd, the right to write suffices to learn whether a key exists."""
    machine, operation = prepared(code)
    for key in {operation.key, *machine.all_keys()}:
        if not needs(operation, ReadKeys, key):
            results = {result_with(code, key, value) for value in (b"7", b"80", b"7.0", b"text")}
            assert len(results) == 1, f"its result depends on the value of {key}: use Needs.READ_WRITE"


@each_in_sessions
def test_retry_gets_the_first_result_after_all_keys_have_changed(code):
    machine, operation = prepared(code)
    session = machine.run(Operation(Code.OPEN_SESSION))[0].value
    [first] = apply(machine, operation, session)
    overwrite(machine, machine.all_keys(), b"99")
    [second] = apply(machine.restored(), operation, session)
    assert second == first
    assert second.response == first.response or OPERATIONS[code].returns is Returns.RESPONSE, "see RECALLS"


@each_in_sessions
def test_empty_value_is_a_value(code):
    machine, operation = prepared(code)
    arguments = arguments_of(operation)
    overwrite(machine, machine.all_keys(), b"")
    empty = {name: b"" for name in ("value", "new", "expected") if name in arguments._fields}
    [result] = apply(machine, Operation(*encode_arguments(arguments._replace(**empty))))
    expected = Status.FAILED if "amount" in arguments._fields else Status.DONE
    assert result.status is expected, "an empty value is not a missing one: compare with None"
    assert result.response or OPERATIONS[code].returns is not Returns.VALUE, "clients take an empty result for lost"
    if empty and "key" in arguments._fields:
        assert machine.get(arguments.key) == b""


@each_code
def test_client_sends_the_operation(code):
    files = [*(ROOT / "raftkv/client").rglob("*.py"), ROOT / "raftkv/common/protocol/requests.py"]
    sources = (file.read_text() for file in files if file.name != "client.py")
    assert any(sends(code, source) for source in sources), "add a method to client/async_client.py"


def sends(code, source):
    name = OPERATIONS[code].signature.__name__
    return re.search(rf"\(Code\.{code.name}[,)]|(ops\.|signatures import .*\b){name}\b", source)


@each_on_keys
def test_dump_shows_the_command(code):
    assert describe(applied(code, None)[0].log[-1]) == [" ".join(command_line(code))]


@each_on_keys
def test_command_of_the_shell_sends_the_operation_through_a_method_of_the_client(code, monkeypatch):
    name, *words = command_line(code)
    assert name in COMMANDS, "add a command to shell/command_table.py"
    assert COMMANDS[name].changes
    sent = []
    monkeypatch.setattr(Client, "_call", lambda _, *fields: sent.append(Operation(*fields)) or 1)
    with Client(["127.0.0.1:1"]) as client:
        COMMANDS[name].run(client, *parse(" ".join([name, *words])).words)
    assert sent == [sample(code)._replace(expected=b"%d") if code is Code.INCREMENT_EXISTING else sample(code)]


@each_on_keys
def test_value_at_the_end_of_a_command_may_have_blanks_as_in_a_dump(code):
    name, *words = OPERATIONS[code].name, *OPERATIONS[code].layout.kinds
    if words == ["key", "value"]:
        assert COMMANDS[name].last_is_raw, "give the command last_is_raw=True"


@each_on_keys
def test_method_and_command_are_documented(code):
    functions = inspect.getmembers(AsyncClient, inspect.iscoroutinefunction)
    methods = [name for name, function in functions if sends(code, inspect.getsource(function))]
    library = "".join(page.read_text() for page in (ROOT / "docs/programming").glob("*.md"))
    commands = (ROOT / "docs/programming/commands.md").read_text()
    assert any(re.search(rf"(`|client\.){name}\b", library) for name in methods), (
        "add it to docs/programming/client-library.md"
    )
    assert f"\n### {command_line(code)[0]}\n" in commands, "run scripts/generate_commands.py"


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


def test_version_of_the_oldest_peer_release_needs_no_record():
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
