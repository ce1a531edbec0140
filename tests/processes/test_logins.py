"""Workers that log in with a password keep their jobs."""

import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from raftkv import Client, NotApplied
from raftkv.testing import RaftCluster
from raftkv.tools.shell.main import main
from tests.support.long_tests import slow_test
from tests.support.processes import ROOT


@slow_test
def test_more_clients_log_in_together_than_could_each_get_a_hash():
    """A hash of this cost takes about a second, and on a busy machine more than `RaftCluster` allows for its users."""
    with RaftCluster(1, {"BCRYPT_COST": 14}) as cluster, ThreadPoolExecutor(150) as threads, ExitStack() as opened:
        users = cluster.client(120).users
        users.add("root", "secret")
        users.grant("root", "root")
        users.enable()
        login = {"user": "root", "password": "secret"}
        first, *clients = (opened.enter_context(Client(cluster.addresses, 120, **login)) for _ in range(151))
        first.set("count", "0")
        assert sorted(threads.map(lambda client: client.incr("count"), clients)) == [*range(1, 151)]


@slow_test
def test_rotation_of_the_manual_repeats_no_job():
    page = (ROOT / "docs/operating/users.md").read_text(encoding="utf-8").partition("## Enable authentication")[2]
    enable, add, remove = re.findall(r"^```text\n((?:USER|ROLE).*?)^```$", page, re.MULTILINE | re.DOTALL)

    def run(block):
        commands = re.sub(r"(USER ADD \S+)", r"\1:secret", block).splitlines()
        assert main([*cluster.addresses, "--user", "root:secret", "--timeout", "60", "-c", *commands]) == 0

    with (
        RaftCluster(1, {"BCRYPT_COST": 4}) as cluster,
        Client(cluster.addresses, 60, user="ann", password="secret") as old,
        Client(cluster.addresses, 60, user="ann-2", password="secret") as new,
    ):
        run(enable)
        for value in "first", "second":
            old.queue("orders/mails").put(value)
        first = old.queue("orders/mails").take()
        run(add)
        second = new.queue("orders/mails").take()
        first.ack()
        run(remove)
        second.ack()
        assert (first.value, second.value) == ("first", "second")
        assert new.queue("orders/mails").take(timeout=0) is None
        with pytest.raises(NotApplied):
            old.get("orders/1")
