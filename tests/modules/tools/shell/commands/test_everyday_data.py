"""The commands INCR, TTL and LOCKS."""

import os
import re


def test_incr_adds_one_or_the_amount(say, values, refusal):
    assert say("INCR n", "INCR n 10", "INCR n -12", "SET word one") == "1\n11\n-1\nOK\n"
    assert values("INCR n") == [0]
    assert "with a whole number, not 'x'" in refusal("INCR n x")
    assert refusal("INCR word").startswith("ERROR FAILED_PRECONDITION: the key's value is not a whole number")


def test_ttl_shows_the_seconds_that_are_left(values):
    *_, brief, lasting, missing = values("PUT a 1 --ttl 600", "SET b 1", "TTL a", "TTL b", "TTL c")
    assert (500 < brief <= 600, lasting, missing) == (True, None, None)


def test_locks_counts_no_holder_of_a_semaphore_as_waiting(say, values, client):
    def counts():
        return [(row["name"], row["holders"], row["waiting"]) for row in values("LOCKS")[0]]

    with client.semaphore("s", 2), client.semaphore("s", 2):
        assert counts() == [("s/holders", 2, 0)]
        assert re.search(" waiting 0 .*, the first of 2 holders\n", say("LOCKS"))
        with client.lease() as waiter:
            client.put(f"s/queue/{waiter.id:x}", " 2", lease=waiter)
            assert counts() == [("s/holders", 2, 1), ("s/queue", 0, 1)]


def test_locks_lists_holders_and_counts_those_who_wait(say, values, client):
    with client.lock("jobs/a") as lock, client.lock("b"), client.lease() as waiter:
        client.put(f"jobs/a/{waiter.id:x}", "", lease=waiter)
        client.put("jobs/a/data", "", lease=waiter)
        lease = lock.compare().key.decode().rpartition("/")[2]
        held = rf"held for \d+ s by \S+, process {os.getpid()} \(\S+\)"
        assert re.fullmatch(f"jobs/a lease {lease} token {lock.token} waiting 1 {held}\n", say("LOCKS jobs/"))
        [rows] = values("LOCKS")
        assert [(row["name"], row["waiting"]) for row in rows] == [("b", 0), ("jobs/a", 1)]
    assert say("LOCKS") == ""
