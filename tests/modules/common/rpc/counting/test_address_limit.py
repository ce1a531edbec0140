"""The reserve above the limit on the connections from one address."""

from contextlib import suppress
from dataclasses import dataclass

import pytest

from raftkv.common.rpc.counting.address_limit import AddressLimit
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.sockets.accounts import Account


@dataclass(eq=False)
class Stream:
    """A long call, which also stands for its connection."""

    account: Account
    port: int
    has_calls: bool = True

    def peer(self):
        return f"{self.account.host}:{self.port}"


def fill(limit, account, user):
    """Open streams on new connections until one is refused, and return the others."""
    streams = []
    with suppress(RpcError):
        for _ in range(1000):
            stream = Stream(account, len(account.connections))
            account.connections[stream] = None
            limit.enter(stream, user)
            streams.append(stream)
    stream.has_calls = False
    return streams


def test_five_further_users_get_a_tenth_each():
    limit, account = AddressLimit(100, 1000, lambda: True), Account("10.0.0.1")
    users = ["shop", "shop", "", *"abcdef"]
    assert [len(fill(limit, account, user)) for user in users] == [100, 0, 0, 10, 10, 10, 10, 10, 0]
    assert limit.refused == len(users)


def test_reserve_counts_the_open_connections_of_the_user_at_this_address():
    limit, account = AddressLimit(100, 1000, lambda: True), Account("10.0.0.1")
    fill(limit, Account("10.0.0.2"), "mail")
    fill(limit, account, "shop")
    first, *_ = fill(limit, account, "mail")
    limit.enter(second := Stream(account, first.port), "mail")
    limit.leave(first)
    assert fill(limit, account, "mail") == []
    limit.leave(second)
    assert len(fill(limit, account, "mail")) == 1


@pytest.mark.parametrize(
    ("limit", "total", "ceiling"), [(5000, 11_000, 8000), (460, 512, 484), (90, 100, 95), (9, 9, 9)]
)
def test_reserve_leaves_connections_to_other_addresses(limit, total, ceiling):
    assert AddressLimit(limit, total, lambda: True).ceiling == ceiling
    assert AddressLimit(limit, total, lambda: False).ceiling == limit
