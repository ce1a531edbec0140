"""The command TXN."""

import json
from dataclasses import replace

import pytest

from raftkv.tools.shell.main import main
from tests.support.fake_cluster import FakeCluster, hang_undone, respond
from tests.support.processes import wait_until
from tests.support.programs import run_until_ctrl_c
from tests.support.state_driver import SETTINGS, Driver


def test_transaction_without_a_condition_is_always_applied(say):
    assert say("TXN SET a 1 AND SET b 'two words' AND GET a", "GET b") == "1\n1\ntwo words\n"


def test_each_get_shows_what_it_has_read(say):
    assert say("TXN GET a AND SET a 1 AND GET a") == "1\n(nil)\n1\n"
    assert say("TXN GET a AND SET a 2 AND GET a") == "1\n1\n2\n"


def test_conditions_decide_what_is_done(say):
    say("SET anna 100", "SET ben 0")
    pay = "TXN IF anna = 100 AND ben EXISTS THEN SET anna 90 AND SET ben 10 ELSE GET anna AND GET carl"
    assert say(pay, "RANGE") == "1\nanna 90\nben 10\n"
    assert say(pay) == "0\n90\n(nil)\n"
    assert say("txn if carl absent then del ben", "KEYS") == "1\nanna\n"


def test_revision_is_a_condition(say, client):
    revision = client.put("k", "1")
    line = f"TXN IF k REVISION {revision} THEN SET k 2"
    assert say(line, line, "GET k") == "1\n0\n2\n"


def test_keys_and_values_may_be_called_like_keywords(say):
    assert say("TXN SET AND ELSE AND SET IF THEN", "TXN IF AND = ELSE THEN GET IF ELSE GET AND") == "1\n1\nTHEN\n"


def test_json_has_what_was_read(values, client):
    [result] = values("TXN SET a 1 AND GET a AND GET b")
    assert result == {"succeeded": 1, "values": ["1", None], "revision": client.entry("a").revision}


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("TXN", "expected TXN [IF condition THEN] operation [ELSE operation]"),
        ("TXN IF a = 1", "TXN: expected AND or THEN at the end"),
        (
            "TXN IF a=1 THEN SET a 2",
            "TXN: expected key = value, key EXISTS, key ABSENT or key",
        ),
        ("TXN IF a = one two THEN SET a 2", "expected AND or THEN, not 'two THEN SET a 2'; a word with blanks"),
        ("TXN SET a one two", "TXN: expected AND, not 'two'; a word with blanks in it needs quotes"),
        ("TXN SET a", "TXN: expected SET key value, DEL key or GET key, not 'SET a'"),
        ("TXN INCR a", "TXN: expected SET key value, DEL key or GET key, not 'INCR a'"),
        ("TXN GET a AND", "TXN: expected SET key value, DEL key or GET key at the end"),
        ("TXN IF a REVISION x THEN GET a", "TXN: 'x' is not a whole number from 1 on"),
        ("TXN SET a 1 AND SET a 2", "nothing was done"),
    ],
)
def test_wrong_arguments_give_one_line_with_the_correct_form(refusal, line, reason):
    assert reason in refusal(line)


def test_ctrl_c_during_a_transaction_gives_an_unknown_outcome():
    settings = replace(SETTINGS, max_history_changes=1000, max_history_bytes=1 << 20)
    with FakeCluster(driver=Driver(settings)) as cluster:
        cluster.next_calls(respond, hang_undone)
        done = run_until_ctrl_c(
            lambda: wait_until(lambda: cluster.leader.calls >= 2, "the transaction has arrived"),
            *(main, *cluster.addresses, "--json", "TXN", "SET", "k", "1"),
        )
    reply = json.loads(done.out)
    assert (reply["error"], reply["outcome"]) == ("given up by Ctrl-C; it may have been done", "unknown")
    assert done.status == 130
