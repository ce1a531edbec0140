"""The table of clients, how they describe themselves, and the limits of the log."""

import gc
import os
import sys
import weakref
from types import SimpleNamespace

import pytest

from raftkv.common.protocol.client_identity import own_header, parse_identity
from raftkv.core.state.auth.rights import Rights
from raftkv.server.api.native.stream_requests import CALLS
from raftkv.server.services.observation.classify import READS, kind_of_method
from raftkv.server.services.observation.clients import MAX_KEYS, MAX_UNCONNECTED, WINDOW_S, ClientRecord, ClientTable
from raftkv.server.services.observation.request_log import PERIOD_S, REFUSED, RequestLog
from tests.support.long_tests import merge_test

ROOT = SimpleNamespace(name="root", rights=Rights(is_root=True))


@pytest.fixture
def clock():
    return SimpleNamespace(now=0.0)


@pytest.fixture
def table(clock):
    return ClientTable(lambda: clock.now)


def origin(pid, user="shop"):
    return user, "10.0.0.1", b"web %d celery raftkv/9" % pid, b""


@pytest.mark.parametrize(
    ("argv", "program"),
    [(["/bin/my bücher", "--password=x"], "my bücher"), (["-c"], "python"), ([], "python"), (["\udcff"], "?")],
)
def test_client_names_its_program_but_no_argument(monkeypatch, argv, program):
    monkeypatch.setattr(sys, "argv", argv)
    assert parse_identity(own_header()[1].encode("ascii"), b"")[1:3] == (os.getpid(), program)


def test_any_description_becomes_bounded_text():
    assert parse_identity(b"a%0A%1B[2J -1 " + b"x" * 300, b"curl/8 (x)") == ("a??[2J", 0, "x" * 64, "curl/8")


def test_only_calls_that_change_something_count_as_writes():
    writes = {kind_of_method(name) for name in CALLS} - READS
    expected = {"lease_keep_alive", "renew_leases"}
    assert writes == expected, "add a new read to READS in raftkv/server/services/observation/classify.py"


def test_rates_follow_the_last_two_windows(table, clock):
    table.find(origin(1), 1)
    table.find(origin(2), 1).reads += int(50 * WINDOW_S)
    for expected in (2, 50), (1, 0):
        clock.now += WINDOW_S
        table.tick()
        load = table.describe(ROOT, 1)
        assert ([(each.pid, each.reads) for each in load.clients], load.more_clients) == ([expected], 1)


def test_denied_client_is_listed_long_after_it_has_left(table, clock):
    table.find(origin(1))
    table.note_denied(table.find(origin(2)), 3, "get in 'x/'")
    for now, expected in (600, [(2, 3, 600)]), (1000, []):
        clock.now = now
        table.tick()
        assert [(each.pid, each.denied, each.denied_age_s) for each in table.describe(ROOT, 9).clients] == expected


@merge_test
def test_memory_is_bounded_and_the_hot_key_stays_while_ten_thousand_clients_come_and_go(table):
    stays, alive = table.find(origin(99_999), 1), weakref.WeakSet()
    for pid in range(10_000):
        alive.add(client := table.find(origin(pid), 1))
        table.sample(client, [b"cold %d" % pid], 16)
        table.sample(stays, [b"hot"] * (pid % 50 == 0), 16)
        table.disconnect(origin(pid))
    gc.collect()
    assert len(alive) <= MAX_UNCONNECTED + MAX_KEYS
    assert table.find(origin(99_999)) is stays
    assert [(each.key, each.client) for each in table.describe(ROOT, 1).keys] == [(b"hot", str(stays))]


def test_user_sees_only_its_clients_and_the_keys_that_it_may_read(table):
    table.find(origin(1))
    table.sample(table.find(origin(2, "bank")), [b"shared", b"secret"] * 9, 16)
    load = table.describe(SimpleNamespace(name="shop", rights=Rights(False, [((b"shared", b""), 0)])), 9)
    assert ([each.pid for each in load.clients], load.more_clients) == ([1], 0)
    assert [(each.key, each.client) for each in load.keys] == [(b"shared", "")]


def test_key_of_many_processes_is_attributed_to_their_program_for_those_who_may_know(table):
    for pid in range(1, 31):
        table.sample(table.find(origin(pid)), [b"hot"], 16)
    other = SimpleNamespace(name="bank", rights=Rights(False, [((b"hot", b""), 0)]))
    assert [table.describe(caller, 1).keys[0].client for caller in (ROOT, other)] == ["celery as user 'shop'", ""]


def test_few_large_responses_outweigh_many_small_ones_until_their_windows_end(table, clock):
    table.find(origin(1), 1).reads += 100
    table.find(origin(2), 1).response_bytes += int(1e6 * WINDOW_S)
    for expected in [(2, 1e6), (1, 0)], [(1, 0), (2, 0)]:
        clock.now += WINDOW_S
        table.tick()
        assert [(each.pid, each.response_bytes) for each in table.describe(ROOT, 2).clients] == expected


def test_log_counts_what_it_leaves_out_and_one_user_does_not_silence_another(caplog, clock):
    log, shop = RequestLog(lambda: clock.now), ClientRecord(origin(1))
    for number in range(100):
        log.add(REFUSED, shop, f"get {number // 2}", "denied")
    log.add(REFUSED, ClientRecord(origin(2, "bank")), "get", "denied")
    clock.now = PERIOD_S
    log.tick()
    log.add(REFUSED, shop, "get 0", "denied")
    assert caplog.messages[9:] == [
        "refused request: get 9: denied; user 'shop', client web, process 1 (celery) at 10.0.0.1",
        "refused request: get: denied; user 'bank', client web, process 2 (celery) at 10.0.0.1",
        "refused requests without a line in the last minute: 90; user 'shop'",
        caplog.messages[0],
    ]
