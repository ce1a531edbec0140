"""The number of concurrent calls of some methods."""

from typing import Any
from unittest.mock import Mock

import pytest

from raftkv.common.rpc.counting.calls import Calls
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.sockets.accounts import MEMBERS, Account
from tests.support.compiled import plain_only


def calls_from(account: Account, count: int) -> list[Any]:
    return [Mock(account=account) for _ in range(count)]


@plain_only
def test_waiting_calls_of_one_address_leave_capacity_for_others() -> None:
    calls = Calls(2, "too many", max_waiting=4, share=0.5)
    one, other = Account("10.0.0.1"), Account("10.0.0.2")
    mine = calls_from(one, 4)
    for call in mine:
        calls.admit(call)
    with pytest.raises(
        RpcError, match=r"2 calls from 10.0.0.1, which has used up the share of one address \(MAX_SHARE_PER_ADDRESS\)"
    ):
        calls.admit(*calls_from(one, 1))
    calls.admit(*calls_from(other, 1))
    calls.admit(*calls_from(MEMBERS, 1))
    with pytest.raises(RpcError, match="too many"):
        calls.admit(*calls_from(other, 1))
    for call in mine:
        leave = call.add_callback.call_args.args[0]
        leave()
    assert one not in calls._counts


@plain_only
def test_long_calls_of_one_address_leave_capacity_for_others() -> None:
    calls = Calls(4, "too many", share=0.75)
    one = Account("10.0.0.1")
    mine = calls_from(one, 3)
    for call in mine:
        calls.admit(call)
    with pytest.raises(RpcError, match="MAX_SHARE_PER_ADDRESS"):
        calls.admit(*calls_from(one, 1))
    mine[0].add_callback.call_args.args[0]()
    calls.admit(*calls_from(one, 1))
    calls.admit(*calls_from(Account("10.0.0.2"), 1))
