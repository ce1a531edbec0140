"""How the client parses a line of commands, and its hints for people who are used to other programs."""

import pytest

from raftkv.tools.shell.command_table import COMMANDS, UsageError, help_on, note, parse, pasted
from tests.support.long_tests import quick_test

pytestmark = quick_test


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("SET k it's fine", [b"k", b"it's fine"]),
        ("SET k  a  b ", [b"k", b"a  b "]),
        ("SET k a # b \\ \" '", [b"k", b"a # b \\ \" '"]),
        ("SET k 'a  b'", [b"k", b"a  b"]),
        ('set "a key" "a \\"value\\""', [b"a key", b'a "value"']),
        ("SET k ''", [b"k", b""]),
        ("SET '' v", [b"", b"v"]),
        ("SETNX k it's fine", [b"k", b"it's fine"]),
        ("GET #k", [b"#k"]),
        ("GET schlüssel", ["schlüssel".encode()]),
        ("SET k 名前 ✓", [b"k", "名前 ✓".encode()]),
        ("SET k \udcff", [b"k", b"\xff"]),
        ("SET k two\nlines", [b"k", b"two\nlines"]),
        ("\tGET\tk\r", [b"k"]),
        ("SET k v\r", [b"k", b"v"]),
        ('SET k "v\r"\r', [b"k", b"v\r"]),
    ],
)
def test_line_is_split_into_the_words_of_its_command(line, words):
    assert list(parse(line).words) == words


@pytest.mark.parametrize("word", ['{"port":81}', r"D:\other", "it's", '"a":1', "a'b'c", "C:\\"])
def test_same_text_means_the_same_value_in_every_command(word):
    value = word.encode()
    assert parse(f"GET {word}").words == parse(f"DEL {word}").words == parse(f"KEYS {word}").words == (value,)
    assert parse(f"CAS {word} {word} {word}").words == (value, value, value)
    assert parse(f"SETNX {word} x{word}").words == parse(f"SET {word} x{word}").words == (value, b"x" + value)
    assert parse(f"SET {word} {word}").words == (value, value)


@pytest.mark.parametrize("line", ["", "   ", "\t", "\r"])
def test_blank_line_is_not_a_command(line):
    assert parse(line) is None


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("FOO", "unknown command 'FOO': HELP lists the commands"),
        ("''", "unknown command ''"),
        ("SET", "expected SET key value"),
        ("SET k", "expected SET key value"),
        ("SET k ", 'expected SET key value, and "" for an empty value'),
        ("SET k 'a' b", "expected SET key value, and quotes around a word with blanks in it"),
        ("SET k 'a", "no closing quote at the end of a word"),
        ("SET 'k", "no closing quote at the end of a word"),
        ("'SET", "no closing quote at the end of a word"),
        ("GET", "expected GET key"),
        ("GET a b", "expected GET key"),
        ("GET a\\ b", "expected GET key"),
        ("CAS k a", "expected CAS key expected new"),
        ("STATUS now", "expected STATUS;"),
        ("backup kv1:50051 monday", r"expected BACKUP path .*; the address goes before .* kv1:50051 BACKUP path;"),
        ("GET 127.0.0.1:50051 k", r"expected GET key; the address goes before .* 127.0.0.1:50051 GET key;"),
        ("MEMBER ADD 4 10.0.0.4:50051", "expected MEMBER ADD id=address, as in MEMBER ADD 4=10.0.0.4:2380;"),
        ("EXPORT app/ --revision 7 > lost", "expected EXPORT .*; to write a file, run this in your shell: .* > FILE"),
        ("GET user:1 user:2", "expected GET key, and quotes around a word with blanks in it"),
        ("BACKUP /my disk/monday", "expected BACKUP path .*, and quotes around a word with blanks in it"),
        # Habits from redis-cli, etcdctl and others, and slips:
        ("store k v", "unknown command 'store': do you mean SET key value"),
        ("ping", r"do you mean STATUS\?"),
        ("leader", r"do you mean STATUS\?"),
        ("nodes", r"do you mean MEMBER LIST\?"),
        ("member", "expected MEMBER LIST, or MEMBER ADD id=address, or"),
        ("member promote 2", "expected MEMBER LIST, or"),
        ("member remove 2 3", "expected MEMBER REMOVE id, as in MEMBER REMOVE 4"),
        ("set-adresses", "do you mean raftkv set-addresses"),
        ("get k --prefix", "expected GET key; KEYS prefix lists the keys that begin with the prefix"),
        ("DEL a t", "expected DEL key, and quotes around a key with blanks in it; TXN DEL a AND DEL b deletes several"),
        ("DEL k --prefix", r"expected DEL key; TXN .*, and DELPREFIX prefix all"),
        ("DECR hits", "INCR key -1 subtracts 1"),
        ("setex k 10 v", "PUT key value --ttl SECONDS sets a key that expires"),
        ("FLUSHALL", "DELPREFIX --all deletes all keys"),
        ("SELECT 1", "there is one database"),
        ("force-new-cluster", "run `raftkv force-new-cluster` in your shell"),
        ("restore /tmp/b1", "run `raftkv restore` in your shell"),
        ("SNAPSHOT RESTORE x", r"do you mean BACKUP path\? raftkv restore"),
        ("SUBSCRIBE k", r"do you mean WATCH key"),
        (r'SET "my key" "C:\Users\new\"', r'in double quotes \\" is a quote and \\\\ a backslash'),
        ("KYES", r"do you mean KEYS \[prefix\]\?"),
        ("ALARM DISARM NOSPACE", "leave out the alarm's name"),
        ("GTE a", r"do you mean GET key\? \(nothing was done\)$"),
        ("SET 'k' 'v' 'EX' '5'", "expected SET key value; SET has no options, but PUT has --ttl SECONDS"),
    ],
)
def test_invalid_line_gives_an_error_that_says_what_is_wrong(line, reason):
    with pytest.raises(UsageError, match=reason):
        parse(line)


@pytest.mark.parametrize("line", ["quit", "QUIT", "exit()", "quit()", "\\q", ":q", "exit"])
def test_every_common_word_for_exit_ends_the_client(line):
    assert parse(line).command is COMMANDS["EXIT"]


@pytest.mark.parametrize(
    ("line", "value", "said"),
    [
        (
            "CANCEL q --force",
            False,
            "--force was read as a name: CANCEL needs both the queue's name and the job's id",
        ),
        (
            "RELEASE q --lease 1 --token 2",
            False,
            "'q' was read as a lock: to release a job, give its id after the queue's name",
        ),
        ("KEYS *", [], "KEYS takes the beginning of the keys, not a pattern: KEYS alone lists all"),
        ("KEYS user:*", [], "KEYS user: lists them"),
        ("SET k v EX 10", "OK", "the value is 'v EX 10': SET has no options, but PUT has --ttl SECONDS"),
        ("set k v px 10", "OK", "the value is 'v px 10'"),
        ("SET k v NX", "OK", "the value is 'v NX'"),
        ("SET k v --ttl 5", "OK", "the value is 'v --ttl 5': SET has no options, but PUT has --ttl SECONDS"),
        ("SETNX k v --lease=1f", "1", "the value is 'v --lease=1f'"),
        ("DEL k*", False, "DEL takes one key, not a pattern: TXN DEL a AND DEL b deletes several keys"),
        ("GET k;", None, "the key that was looked for is 'k;'"),
        # Nothing to say:
        ("KEYS *", [b"*a"], ""),
        ("KEYS a", [], ""),
        ("DEL k*", True, ""),
        ("DEL k", False, ""),
        ('SET k "v EX 10"', "OK", ""),
        ("SET k 'v --ttl 5'", "OK", ""),
        ("SET k the next 10", "OK", ""),
        ("GET k", None, ""),
        ("GET k;", b"v", ""),
        ("STATUS", [], ""),
    ],
)
def test_response_that_may_surprise_the_user_is_explained(line, value, said):
    told = note(line, parse(line), value)
    assert said in told
    assert bool(told) == bool(said)


@pytest.mark.parametrize(
    ("text", "commands"),
    [
        ('SET k {\n  "a": "}",\n  "b": [1]\n}\nGET k', ['SET k {\n  "a": "}",\n  "b": [1]\n}', "GET k"]),
        ("setnx 'a key' [\n1\n]", ["setnx 'a key' [\n1\n]"]),
        ("SET k {\nGET k", ["SET k {", "GET k"]),
        ("SET k {}\nGET k\n", ["SET k {}", "GET k", ""]),
        ("SET k it's {\n}", ["SET k it's {", "}"]),
    ],
)
def test_pasted_value_extends_to_its_closing_bracket(text, commands):
    assert list(pasted(text)) == commands


def test_last_screen_of_help_has_the_commands_of_a_beginner():
    screen = "\n".join(help_on().splitlines()[-15:])
    first = screen.partition("To begin:\n")[2].partition("\n\n")[0].splitlines()
    assert [line.split()[0] for line in first] == ["SET", "GET", "DEL", "KEYS", "STATUS", "HELP", "EXIT"]


def test_get_leader_points_to_status():
    assert "STATUS shows" in note("GET LEADER", parse("GET LEADER"), None)
