"""What the client logs at the level DEBUG."""

import logging
import re
import subprocess
import sys

import grpc
import pytest

from raftkv import Client, NotApplied
from tests.support.fake_cluster import lose_reply, refuse
from tests.support.processes import ROOT, Cluster, wait_until


@pytest.fixture
def logged(caplog):
    """Waits for a line with this pattern."""
    caplog.set_level(logging.DEBUG, "raftkv.client.connection")
    return lambda pattern: wait_until(lambda: re.search(pattern, caplog.text), f"{pattern} is logged")


def test_search_retry_and_reconnection_are_logged_without_keys_or_values(cluster, client, logged, caplog):
    cluster.next_calls(lose_reply)
    client.set("secret key", "secret value")
    logged("searching for the leader at 3 addresses")
    logged(rf"found the leader: node \d in term \d+, at {cluster.leader.address}")
    logged("(?s)the connection has ended: .*; retrying the pending calls.*sending calls on a new connection")
    cluster.next_calls(refuse(grpc.StatusCode.PERMISSION_DENIED, "may not write 'secret key'"))
    with pytest.raises(NotApplied, match="secret key"):
        client.set("secret key", "secret value")
    logged("has failed with PERMISSION_DENIED")
    assert "secret" not in caplog.text


def test_logins_are_logged_without_names_passwords_or_tokens(tmp_path, logged, caplog):
    with Cluster(tmp_path, 1, {"BCRYPT_COST": 4}) as cluster:
        cluster.start()
        with Client(cluster.addresses, 60, user="root", password="secret") as client:
            client.users.add("root", "secret")
            client.users.enable()
            with client.watch("secret"):
                client.set("secret", "secret")
                logged("connecting for 1 watches")
            token = client._cluster.access.login._token
        with Client(cluster.addresses, 60, user="secret name", password="secret") as client:
            with pytest.raises(NotApplied, match="secret name"):
                client.get("key")
            logged("no status: UNAUTHENTICATED")
    assert "secret" not in caplog.text
    assert token not in caplog.text


def test_handlers_do_not_run_under_the_clients_lock(cluster, client, logged, caplog, monkeypatch):
    held, lock = [], client._cluster.worker.lock
    monkeypatch.setattr(caplog.handler, "filters", [lambda _: held.append(lock._is_owned()) or True])
    cluster.next_calls(lose_reply)
    client.set("key", "value")
    logged("retrying")
    assert set(held) == {False}


@pytest.mark.parametrize(
    "words", [["--log-level", "debug", "GET", "k"], ["GET", "k", "--log-level=DEBUG"], ["GET", "k"]]
)
def test_command_line_logs_on_stderr_only_if_asked(cluster, words):
    command = [sys.executable, ROOT / "client.py", *cluster.addresses, *words]
    finished = subprocess.run(command, capture_output=True, text=True, check=True)
    assert finished.stdout == "(nil)\n"
    assert ("DEBUG found the leader" in finished.stderr) == (len(words) > 2)
