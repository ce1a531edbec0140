"""The commands USAGE, QUOTA and DELPREFIX."""

import pytest


def test_usage_shows_parts_and_quotas_and_delprefix_frees_them(say, values):
    assert say("SET a/1 x", "SET a/2 x", "SET 'b c' x", "QUOTA a/ 1.5 MiB --evict") == "OK\n" * 4
    quota = "a/ uses 328 B of its quota of 1.5 MiB, and evicts\n"
    rows = "     328 B  2 keys  a/\n     164 B  1 key   'b c'\n     492 B  3 keys  (in all)\n"
    assert (say("USAGE").replace('"', "'"), say("QUOTA"), say("QUOTA b")) == (rows + quota, quota, "")
    assert values("USAGE b") == [
        {"keys": 1, "size": 164, "parts": [{"name": "b c", "keys": 1, "size": 164}], "quotas": []}
    ]
    assert values("DELPREFIX a/", "QUOTA a/ none", "QUOTA", "DELPREFIX --all") == [2, "OK", [], 1]


def test_usage_sums_up_all_but_the_largest_parts(say):
    lines = say(*(f"SET {number:03} x" for number in range(103)), "USAGE").splitlines()
    assert lines[-2] == "     492 B    3 keys  (all others)"


@pytest.mark.parametrize(
    ("line", "advice"),
    [("QUOTA a/ 64", "64 MiB"), ("QUOTA a/ --evict", "size"), ("DELPREFIX ''", "--all"), ("DELPREFIX a --all", "or")],
)
def test_wrong_line_says_what_to_write(refusal, line, advice):
    assert advice in refusal(line)


@pytest.mark.parametrize(("size", "warning"), [("2MiB", b"no longer evicts"), ("900GiB --evict", b"MAX_STATE_BYTES")])
def test_quota_warns_of_a_change_that_is_probably_a_mistake(run, size, warning):
    done = run(stdin=f"QUOTA w/ 1MiB --evict\nQUOTA w/ {size}\nQUOTA w/ none".encode())
    assert (done.status, done.out, done.errors.count(b"\n")) == (0, b"OK\n" * 3, 1)
    assert warning in done.errors


@pytest.mark.parametrize(("line", "hint"), [("DELPREFIX a/*", b"DELPREFIX takes"), ("CANCEL q --all", b"Queue.clear")])
def test_guessed_bulk_deletion_gets_a_hint(run, line, hint):
    done = run("-c", line)
    assert done.out == b"0\n"
    assert hint in done.errors
