"""The command LEASE, and PUT of keys that end with a lease."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from raftkv.client.errors import NotApplied
from raftkv.tools.shell.commands import leases
from raftkv.tools.shell.commands.options import lease_id
from raftkv.tools.shell.main import main
from tests.support.processes import wait_until
from tests.support.programs import printed, run_until_ctrl_c


def test_lease_ends_with_its_keys(say):
    id = say("LEASE GRANT 100").strip()
    assert say(f"PUT k 'two words' --lease {id}", "GET k") == "OK\ntwo words\n"
    assert id in say("LEASE LIST").split()
    assert 90 <= int(say(f"LEASE TTL {id}")) <= 100
    assert say(f"lease revoke {id}", f"lease ttl {id}", "GET k") == "OK\n(nil)\n(nil)\n"
    assert id not in say("LEASE LIST").split()


def test_key_may_have_a_time_to_live(say, values):
    assert say("PUT k v --ttl 100", "PUT l v") == "OK\nOK\n"
    [[with_ttl, without]] = values("RANGE")
    assert without["lease"] == 0
    assert 90 <= int(say(f"LEASE TTL {with_ttl['lease']:x}")) <= 100


@pytest.mark.parametrize(
    ("text", "id"),
    [
        ("6064493259047363697", 6064493259047363697),
        ("12345678901234567", 12345678901234567),
        ("1234567890123456", 0x1234567890123456),
        ("00000000000000000010", 0x10),
        ("7fffffffffffffff", (1 << 63) - 1),
    ],
)
def test_number_too_long_for_a_hexadecimal_id_is_decimal(text, id):
    assert lease_id(text) == id


def test_lease_is_kept_alive_until_ctrl_c(say, node):
    id = say("LEASE GRANT 100").strip()

    def renewed():
        wait_until(lambda: printed() == b"100\n", "it was renewed")

    done = run_until_ctrl_c(renewed, main, *node.addresses, "LEASE", "KEEPALIVE", id)
    assert (done.status, done.out) == (130, b"100\n")


def test_renewal_is_repeated_while_the_lease_lasts(monkeypatch):
    failure, pauses = NotApplied("no leader", "UNAVAILABLE"), []

    async def sleep(seconds):
        pauses.append(seconds)

    monkeypatch.setattr(leases, "sleep", sleep)
    store = SimpleNamespace(keep_alive=AsyncMock(side_effect=[300, failure, failure, 300, 0]))
    asyncio.run(leases._renew_until_it_ends(store, 1, 300))
    assert pauses == [100, 100, 1, 1, 100]


def test_lease_lasts_as_long_as_a_program(run, client, capfd):
    assert run("LEASE", "GRANT", "5", "--", "sh", "-c", 'echo "$RAFTKV_LEASE"; exit 3').status == 3
    id = int(capfd.readouterr().out, 16)
    assert run("LEASE", "TTL", f"{id:x}").out == b"(nil)\n"


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("LEASE", "expected LEASE GRANT"),
        ("LEASE GRANT", "expected LEASE GRANT seconds [-- program ...], LEASE KEEPALIVE id,"),
        ("LEASE GRANT soon", "'soon' is not a whole number from 1 on"),
        ("LEASE GRANT " + 5000 * "9", "9' is too large"),
        ("LEASE REVOKE x", "'x' is not the number of a lease: LEASE LIST shows the numbers of all leases"),
        ("LEASE REVOKE " + 5000 * "9", "9' is not the number of a lease"),
        ("LEASE KEEPALIVE 1", "there is no such lease"),
        ("PUT k v --lease 1", "lease"),
        ("PUT k v --lease 1 --ttl 2", "give either ttl or lease"),
    ],
)
def test_wrong_arguments_give_one_line_with_the_correct_form(refusal, line, reason):
    assert reason in refusal(line)
