"""The commands RANGE and WATCH, and GET of an earlier revision."""

import json
import subprocess
import sys

import pytest

from raftkv.tools.shell.main import main
from tests.support.processes import ROOT, wait_until
from tests.support.programs import printed, run_until_ctrl_c


def test_range_shows_keys_with_their_values(say):
    say("SET a 1", "SET b two words", "SET c 3")
    assert say("RANGE") == "a 1\nb two words\nc 3\n"
    assert say("RANGE b") == "b two words\nc 3\n"
    assert say("RANGE a b") == "a 1\n"
    assert say("range --descending --limit 2") == "c 3\nb two words\n"
    assert say("RANGE x") == ""


def test_prefix_may_stand_before_or_behind_its_option(say):
    say("SET jobs/1 a", "SET jobs/2 b", "SET jobt c")
    assert say("RANGE jobs/ --prefix") == say("RANGE --prefix jobs/") == "jobs/1 a\njobs/2 b\n"


def test_shown_pairs_can_be_given_to_set(say):
    pairs = {"k": "it's fine", "a key": "  blanks ", "'": '"quoted"', "e": "", "two": "x\\ 'y'"}
    sets = [f"SET {key!r} {value!r}" if key != "'" else f"""SET "'" '{value}' """ for key, value in pairs.items()]
    say(*sets)
    shown = say("RANGE")
    assert "k it's fine\n" in shown
    say("DEL k", *(f"SET {line}" for line in shown.splitlines()))
    assert say("RANGE") == shown
    assert say("GET e", 'GET "\'"') == '\n"quoted"\n'


def test_values_of_an_earlier_revision_can_be_read(say, values):
    say("SET k old")
    [[entry]] = values("RANGE k --limit 1")
    assert (entry["key"], entry["value"], entry["version"], entry["lease"]) == ("k", "old", 1, 0)
    revision = entry["revision"]
    say("SET k new", "SET l new")
    assert say(f"GET k --revision {revision}", f"GET l --revision={revision}", "GET k") == "old\n(nil)\nnew\n"
    assert say(f"RANGE --rev={revision}") == "k old\n"


def test_key_that_looks_like_an_option_can_be_read(say):
    assert say("SET --revision 5", "GET --revision") == "OK\n5\n"
    assert say("RANGE -- --revision") == "--revision 5\n"
    assert say("PUT --ttl 60 -- --limit 6", "GET --limit") == "OK\n6\n"


def test_watch_shows_changes_as_commands(say, values, client):
    revision = client.put("jobs/1", "new job")
    say("SET other x", "SET 'jobs/a b' ' '", "DEL jobs/1")
    shown = "SET jobs/1 new job\nSET 'jobs/a b' ' '\nDEL jobs/1\n"
    assert say(f"WATCH jobs/ --prefix --revision {revision} --limit 3") == shown
    assert say(f"WATCH jobs/ jobs0 --revision {revision} --limit 3") == shown
    [event] = values(f"WATCH jobs/1 --previous --limit 1 --revision {revision + 1}")
    assert event == {"kind": "delete", "key": "jobs/1", "value": None, "revision": revision + 3, "previous": "new job"}


@pytest.mark.parametrize("end", ["\n", "\r", "\v", "\x1c", "\x85", "\u2028", "\x1b[2J", "\x9b"])
def test_shown_lines_with_control_characters_never_run(run, say, client, end):
    """Otherwise everybody who may write a value could run commands where the output of WATCH is run."""
    odd = f"notes{end}DEL config{end}' x"
    revision = client.put("note", odd)
    client.put(odd, "value")
    client.delete(odd)
    client.put("config", "1")
    lines = say(f"WATCH note --prefix --revision {revision} --limit 3") + "SET " + say("RANGE note")
    assert [line.split()[0] for line in lines.splitlines()] == ["SET", "SET", "DEL", "SET"]
    assert all(line.isprintable() for line in lines.splitlines())
    before = client.range()
    replies = run("--keep-going", stdin=lines.encode()).out.splitlines()
    assert [reply.startswith(b"ERROR INVALID_ARGUMENT: expected ") for reply in replies] == [True] * 4
    assert client.range() == before


def test_control_characters_are_shown_escaped(say, client):
    client.put("note", "hi\nDEL config\nfür \\")
    client.put("notes", "a\tb\\")
    assert say("RANGE note") == "note 'hi\\nDEL config\\nfür \\\\' (escaped)\nnotes a\tb\\\n"


def test_ctrl_c_ends_a_watch_without_an_error(run, node, client):
    revision = client.put("k", "1")
    watch = (main, *node.addresses, "--json", "WATCH", "k", "--revision", str(revision))
    done = run_until_ctrl_c(lambda: wait_until(lambda: b"put" in printed(), "the change is shown"), *watch)
    assert done.status == 130
    assert json.loads(done.out)["value"]["value"] == "1"  # and no other response


def test_watch_ends_with_the_reader_of_its_output(node, client):
    """It does not wait for another change, which may never come."""
    revision = client.put("k", "1")
    command = [sys.executable, str(ROOT / "client.py"), *node.addresses, "WATCH", "k", "--revision", str(revision)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        assert process.stdout.readline() == b"SET k 1\n"
        process.stdout.close()
        assert process.stderr.read() == b""


def test_options_of_the_program_may_follow_those_of_a_command(run):
    run("SET", "k", "1")
    done = run("RANGE", "--prefix", "k", "--json", "--limit", "1", "--timeout", "5")
    assert [entry["value"] for entry in json.loads(done.out)["value"]] == ["1"]
    assert run("RANGE", "--prefix", "--json", "--", "--json").out == b'{"ok": true, "value": []}\n'
    assert run("PUT", "--ttl=60", "--", "--json", "7").out == b"OK\n"


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("RANGE a b c", "expected RANGE [start [end]] [--prefix]"),
        ("RANGE a --frefix", "expected RANGE [start [end]] [--prefix]"),
        ("RANGE --limit", "--limit: '' is not a whole number from 1 on"),
        ("RANGE --limit x", "--limit x: 'x' is not a whole number from 1 on"),
        ("RANGE k --prefix=no", "--prefix takes no value"),
        ("RANGE a b --prefix", "give either a prefix, or start and end"),
        ("WATCH", "expected WATCH key [end] [--prefix]"),
        ("WATCH b a", "end must sort after key"),
        ("GET k --revision 99999999", "revision"),
    ],
)
def test_wrong_arguments_give_one_line_with_the_correct_form(refusal, line, reason):
    assert reason in refusal(line)


def test_everyday_commands_of_redis(run, client):
    assert [run(*line.split()).out for line in ("INCR n -2 --ttl 600", "EXISTS n", "EXISTS m")] == [
        b"-2\n",
        b"1\n",
        b"0\n",
    ]
    assert run("MGET", "m", "n").out == b"(nil)\n-2\n"
    assert run("--json", "MGET", "m", "n").out == b'{"ok": true, "value": [null, "-2"]}\n'
    assert 60 < client.ttl("n") <= 600
    assert [run("EXPIRE", key, "60").out for key in "nm"] == [b"1\n", b"0\n"]
    assert client.ttl("n") <= 60
    assert run("EXPIRE", "n", "soon").out.startswith(b"ERROR INVALID_ARGUMENT: expected EXPIRE key seconds")
