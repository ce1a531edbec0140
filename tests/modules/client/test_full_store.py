"""A write that exceeds the limit on the size of the state fails at once, with an error that says that it was not
applied."""

from collections.abc import Iterator
from dataclasses import replace

import pytest

from raftkv.client.async_client import AsyncClient
from raftkv.client.client import Client, Error, NotApplied
from raftkv.core.state.record import KEY_OVERHEAD_BYTES
from tests.support.fake_cluster import FakeCluster, lose_reply, lose_request
from tests.support.state_driver import SETTINGS, Driver


@pytest.fixture
def cluster() -> Iterator[FakeCluster]:
    """There is space for two keys of three bytes with values of one byte."""
    settings = replace(SETTINGS, max_unanswered=1000, max_state_bytes=2 * (KEY_OVERHEAD_BYTES + 4))
    with FakeCluster(driver=Driver(settings)) as cluster:
        yield cluster


def refusal(client: Client, key: str = "new") -> Error:
    with pytest.raises(NotApplied) as caught:
        client.set(key, "1")
    return caught.value


def test_write_to_a_full_store_fails_at_once(cluster: FakeCluster, client: Client) -> None:
    client.set("one", "1")
    client.set("two", "2")
    arrived = len(cluster.arrived)
    error = refusal(client)
    assert error.code == "RESOURCE_EXHAUSTED"
    assert "MAX_STATE_BYTES" in str(error)
    assert str(error).endswith("the write was not applied")
    assert len(cluster.arrived) == arrived + 1, "nothing is tried again"
    assert client.get("one") == b"1"
    client.set("one", "3")
    assert client.delete("two")
    client.set("new", "1")
    assert sorted(client.keys()) == [b"new", b"one"]


@pytest.mark.parametrize("step", [lose_reply, lose_request])
def test_refusal_of_a_full_store_is_definite_even_after_a_lost_attempt(
    cluster: FakeCluster, client: Client, step: object
) -> None:
    client.set("one", "1")
    client.set("two", "2")
    cluster.next_calls(step)  # type: ignore[arg-type]
    assert refusal(client).code == "RESOURCE_EXHAUSTED"


def test_only_writes_without_space_fail(cluster: FakeCluster, client: Client) -> None:
    futures = [client.set_async(key, "1") for key in ("one", "two", "new", "one")]
    outcomes = [type(future.exception(10)) for future in futures]
    assert outcomes == [type(None), type(None), NotApplied, type(None)]


async def test_asyncio_client_reports_a_full_store(cluster: FakeCluster) -> None:
    async with AsyncClient(cluster.addresses) as client:
        await client.set("one", "1" * 5)
        with pytest.raises(NotApplied, match="MAX_STATE_BYTES"):
            await client.set("two", "2")
