"""Many logins from one address don't prevent logins from other addresses."""

import json
import threading
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection

import bcrypt

from tests.modules.server.api.auth.members import members_with_users
from tests.support.platforms import needs_loopback_addresses
from tests.support.processes import wait_until

REQUESTS = 110


def log_in(address, source, password="alice"):
    host, port = address.split(":")
    connection = HTTPConnection(host, int(port), timeout=30, source_address=(source, 0))
    try:
        connection.request("POST", "/v3/auth/authenticate", json.dumps({"name": "alice", "password": password}))
        return connection.getresponse().status
    finally:
        connection.close()


@needs_loopback_addresses
def test_one_address_cannot_keep_others_from_logging_in(monkeypatch):
    go_on, check = threading.Event(), bcrypt.checkpw
    monkeypatch.setattr("bcrypt.checkpw", lambda *given: go_on.wait(30) and check(*given))
    with members_with_users() as members, ThreadPoolExecutor(REQUESTS + 1) as threads:
        [address] = members.addresses.values()
        refused = threading.Event()

        def guess():
            status = log_in(address, "127.0.0.2", "guess")
            if status == 429:
                refused.set()
            return status

        guesses = [threads.submit(guess) for _ in range(REQUESTS)]
        try:
            assert refused.wait(30)
            other = threads.submit(log_in, address, "127.0.0.1")
            logins = members.listeners[1].logins
            wait_until(lambda: "127.0.0.1" in [call.account.host for call in [*logins._waiting]], "it waits")
        finally:
            go_on.set()
        assert other.result() == 200
        assert {guess.result() for guess in guesses} == {400, 429}
