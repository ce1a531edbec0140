"""`raftkv` is one tool: it reaches all commands, and options stand before or after them."""

import re
import sys
from datetime import timedelta

import pytest
from cryptography import x509

from raftkv.__main__ import main
from raftkv.tools.console.arguments import WrongUsage
from raftkv.tools.shell.command_line import split_freely, with_tool_first
from raftkv.tools.shell.command_table import UsageError, help_by_task, note, parse
from raftkv.tools.shell.main import _parse_arguments
from raftkv.tools.subcommands import TOOLS
from tests.support.long_tests import quick_test, slow_test
from tests.support.processes import ROOT, run

pytestmark = quick_test


def meaning(line):
    assert with_tool_first(line.split()) == line.split()
    arguments = _parse_arguments("raftkv", line.split())
    return vars(arguments) | {"commands": [*map(parse, arguments.commands)]}


@pytest.mark.parametrize(
    ("line", "options", "command"),
    [
        ("GET --json k", "--json", "GET k"),
        ("SET --timeout 3 k --json", "--timeout 3", "SET k --json"),
        ("KEYS --profile p app", "--profile p", "KEYS app"),
        ("EXPORT --profile p app:", "--profile p", "EXPORT app:"),
        ("--ttl 5 PUT --json user:1 v", "--json", "PUT user:1 v --ttl 5"),
        ("PUT --json k -- --v", "--json", "PUT k -- --v"),
        ("--prefix RANGE app", "", "RANGE app --prefix"),
        ("--limit 2 h:1 --prefix RANGE a --json", "h:1 --json", "RANGE a --prefix --limit 2"),
        ("--keep 2 BACKUP folder", "", "BACKUP folder --keep 2"),
        ("GET --keep-going k", "--keep-going", "GET k"),
        ("--key dump GET k", "--key=dump", "GET k"),
        ("--id get ENQUEUE q v", "", "ENQUEUE q v --id get"),
        ("--production doctor h:1", "h:1", "DOCTOR --production"),
        ("USER --json LIST", "--json", "USER LIST"),
        ("LOCK a --profile p -- ls --json", "--profile p", "LOCK a -- ls --json"),
        ("--ttl 5 --timeout 3 LOCK a --timeout 0 ls --user x", "--timeout 3", "LOCK a --ttl 5 --timeout 0 ls --user x"),
        ("member --json list h:1", "h:1 --json", "MEMBERS"),
        ("member add 4=h:4 --json", "--json", "MEMBER ADD 4=h:4"),
        ("member add --json 4=h:4", "--json", "MEMBER ADD 4=h:4"),
        ("h:1 MEMBER MOVE 4=h:4", "h:1", "MEMBER MOVE 4=h:4"),
        ("member remove --timeout=3 2", "--timeout 3", "MEMBER REMOVE 2"),
        # Text that looks like an option or a command:
        ("SET k --json", "", "SET k --json"),
        ("SET --user ann", "", "SET --user ann"),
        ("GET --json", "", "GET --json"),
        ("MGET --json k", "", "MGET --json k"),
        ("KEYS --json h:1", "h:1 --json", "KEYS"),
        ("--js SET init dump", "--json", "SET init dump"),
        ("--user app --profile setup GET serve", "--user=app --profile=setup", "GET serve"),
        ("--us dump MGET --json k", "--user=dump", "MGET --json k"),
    ],
)
def test_options_may_be_anywhere_and_values_are_not_taken_for_options(line, options, command):
    assert meaning(line) == meaning(f"{options} -c EXIT") | {"commands": [parse(command)]}


@pytest.mark.parametrize(
    "line",
    [
        "MGET k --profil3 p",
        "EXPORT --all",
        "BACKUP --stdot",
        "KEYS --endpoints=h:1",
        "USER ADD --no-pasword",
        "DEL --json --prefix",
        "PUT --profile p --ttl 5",
        "--limit 2 RANGE a --json h:1",
        "LOCK a --profile p h:1 -- ls",
    ],
)
def test_neither_an_option_nor_an_address_becomes_a_word_of_the_command(line):
    with pytest.raises((UsageError, WrongUsage)):
        meaning(line)


def test_option_that_mget_has_read_as_a_key_is_pointed_out():
    line = "MGET --profile=p k"
    assert "'--profile' was read as a key" in note(line, parse(line), [None, None])
    assert not note(line, parse(line), [b"v", None])


def test_wrong_value_of_an_option_before_the_command_is_named():
    with pytest.raises(UsageError, match="--limit x: 'x' is not a whole number"):
        meaning("--limit x RANGE")


def test_value_of_several_words_does_not_lose_one_that_looks_like_an_option():
    with pytest.raises(UsageError, match="expected SET key value"):
        meaning("SET flags --json on")


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("--profile app app add shop", "app --profile app add shop"),
        ("h:1 --timeout=3 INIT", "init h:1 --timeout=3"),
        ("--full dump init", "dump --full init"),
        ("--for compose --name status setup d a", "setup --for compose --name status d a"),
        ("--move old app setup d", "setup --move old app d"),
        *[(line, line) for line in ("GTE init", "h:1 setup d", "-c help dump", "--profile init")],
    ],
)
def test_options_may_precede_a_tool(line, expected):
    assert with_tool_first(line.split()) == expected.split()


@slow_test
@pytest.mark.parametrize("name", TOOLS)
def test_help_lists_each_tool_and_the_table_has_its_switches(name):
    done = run([sys.executable, "-m", "raftkv", "help", name], ROOT)
    assert done.stdout.startswith(f"usage: raftkv {name} ")
    assert f"\n  {name} " in help_by_task()
    assert {*re.findall(r"^  (--[\w-]+)(?:  |$)", done.stdout, re.MULTILINE)} == {*TOOLS[name].switches}


def test_options_may_precede_the_action_of_cert(tmp_path):
    assert main(["--dir", str(tmp_path), "cert", "--days", "10", "authority"]) == 0
    made = x509.load_pem_x509_certificate((tmp_path / "ca.pem").read_bytes())
    assert timedelta(10) <= made.not_valid_after_utc - made.not_valid_before_utc < timedelta(12)


def test_dump_reports_errors_as_raftkv(tmp_path, capsys):
    assert main(["--full", "dump", str(tmp_path)]) == 1
    assert capsys.readouterr().err.startswith(f"raftkv: {tmp_path}")


def test_command_without_options_does_not_take_two_dashes_for_a_key():
    assert split_freely(["MGET", "k", "--", "--profile", "p"])[1] == []


REPORT_COLLECTOR = """
import atexit, gc, runpy, sys
usual = gc.get_threshold()
atexit.register(lambda: print(gc.isenabled(), gc.get_threshold() == usual, gc.get_freeze_count() > 0))
del sys.argv[0]
runpy.run_path(sys.argv[0], run_name="__main__")
"""


@slow_test
@pytest.mark.parametrize(
    "words", ["raftkv/__main__.py", "raftkv/__main__.py HELP GET", "raftkv/__main__.py cert --help", "client.py"]
)
def test_commands_and_tools_collect_their_garbage_but_not_the_imported_modules(words):
    """Without a command, the client reads its standard input, as at the prompt."""
    finished = run([sys.executable, "-c", REPORT_COLLECTOR, *words.split()], ROOT, 120, "HELP\n")
    assert finished.stdout.splitlines()[-1] == "True True True"
