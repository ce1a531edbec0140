"""What each call of the library returns, and what it refuses."""

import inspect
import pickle
from concurrent.futures import Future
from typing import Any, get_type_hints

import grpc
import pytest

import raftkv
from raftkv.client.client import Client, Error, NotApplied, OutcomeUnknown
from raftkv.client.errors import WrongType, WrongValue
from raftkv.server.config.node_config import NodeConfig
from tests.support.fake_cluster import FakeCluster, refuse
from tests.support.long_tests import slow_variants
from tests.support.ways import UNLIKE, WAYS


@pytest.fixture(params=WAYS)
def way(request: pytest.FixtureRequest) -> type[Client]:
    taken: type[Client] = request.param
    return taken


def test_get_returns_what_was_set(client: Client) -> None:
    assert client.set("key", "value") is None  # type: ignore[func-returns-value]
    assert client.get("key") == b"value"


def test_missing_key_is_none_and_an_empty_value_is_not(client: Client) -> None:
    client.set("empty", b"")
    assert client.get("empty") == b""
    assert client.get("missing") is None


def test_text_is_stored_as_utf8_and_bytes_unchanged(client: Client) -> None:
    client.set("schlüssel", "größe")
    assert client.get("schlüssel".encode()) == "größe".encode()
    client.set(b"\xff\x00 \n", b"\x80\n\x00")
    assert client.get(b"\xff\x00 \n") == b"\x80\n\x00"


def test_delete_tells_whether_the_key_existed(client: Client) -> None:
    client.set("key", "value")
    assert client.delete("key") is True
    assert client.delete("key") is False
    assert client.get("key") is None


def test_set_if_absent_sets_only_once(client: Client) -> None:
    assert client.set_if_absent("key", "first") is True
    assert client.set_if_absent("key", "second") is False
    assert client.get("key") == b"first"


def test_compare_and_set_needs_the_expected_value(client: Client) -> None:
    assert client.compare_and_set("key", "", "new") is False
    client.set("key", "old")
    assert client.compare_and_set("key", "other", "new") is False
    assert client.compare_and_set("key", "old", "new") is True
    assert client.get("key") == b"new"


def test_keys_are_sorted_and_begin_with_the_prefix(client: Client) -> None:
    for key in ("b", "a2", "a1", "c"):
        client.set(key, "")
    assert client.keys() == [b"a1", b"a2", b"b", b"c"]
    assert client.keys("a") == [b"a1", b"a2"]
    assert client.keys(b"z") == []


def test_value_may_be_larger_than_the_default_limit_of_grpc(client: Client) -> None:
    value = bytes(5 << 20)  # above gRPC's default limit for a message
    client.set("large", value)
    assert client.get("large") == value


def test_value_too_large_for_the_server_is_refused_at_once(cluster: FakeCluster, client: Client) -> None:
    with pytest.raises(WrongValue, match=r"larger than max .*; the write was not applied") as caught:
        client.set("key", bytes(9 << 20))
    assert f"MAX_VALUE_BYTES, {NodeConfig().max_value_bytes >> 20} MiB by default" in str(caught.value)
    assert "gave up after" not in str(caught.value)
    assert client.keys() == []


@pytest.mark.parametrize("way", UNLIKE)
@slow_variants
def test_message_too_large_for_grpc_fails_only_the_oversized_call(client: Client) -> None:
    """It ends the stream, on which others are under way, with RESOURCE_EXHAUSTED. (A client that knows nothing but the
    wire sees that status, which means too that nothing has been done.)"""
    before = [client.set_async(f"key {i}", "value") for i in range(3)]
    value = bytes(9 << 20)
    too_large: list[Future[Any]] = [client.set_async("key", value), client.get_async(value), client.keys_async(value)]
    after = [client.set_async(f"later key {i}", "value") for i in range(3)]
    for future in too_large:
        with pytest.raises(WrongValue, match="larger than max") as caught:
            future.result(10)
        assert caught.value.code == "INVALID_ARGUMENT"
    for future in [*before, *after]:
        future.result(10)
    assert len(client.keys()) == 6


# ---- wrong arguments -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("argument", [None, 5, 1.5, ["k"], bytearray(b"k"), True])
def test_key_or_value_of_another_type_is_a_type_error(client: Client, argument: object) -> None:
    with pytest.raises(TypeError, match="key must be str or bytes") as caught:
        client.get(argument)  # type: ignore[arg-type]
    assert isinstance(caught.value, NotApplied)
    with pytest.raises(WrongType, match="value must be str or bytes"):
        client.set("key", argument)  # type: ignore[arg-type]


@pytest.mark.parametrize("key", ["", b""])
def test_empty_key_is_a_value_error(client: Client, key: str | bytes) -> None:
    with pytest.raises(WrongValue, match="a key must not be empty; nothing was done"):
        client.get(key)


def test_text_that_is_not_utf8_is_a_value_error(client: Client) -> None:
    with pytest.raises(ValueError, match="UTF-8") as caught:
        client.set("\udcff", "value")
    assert isinstance(caught.value, NotApplied)


def test_argument_that_the_server_refuses_is_a_value_error(cluster: FakeCluster, client: Client) -> None:
    client.set("before", "")
    cluster.next_calls(refuse(grpc.StatusCode.INVALID_ARGUMENT, "a key of 2000 bytes is longer than 1024"))
    with pytest.raises(
        ValueError, match="a key of 2000 bytes is longer than 1024; the write was not applied"
    ) as caught:
        client.set("k" * 2000, "value")
    assert isinstance(caught.value, NotApplied)
    assert caught.value.code == "INVALID_ARGUMENT"


@pytest.mark.parametrize("timeout", [0, -1, float("nan"), float("inf"), 1e300])
def test_impossible_timeout_is_a_value_error(timeout: float, way: type[Client]) -> None:
    with pytest.raises(ValueError, match="timeout must be a number of seconds above 0") as caught:
        way(["127.0.0.1:1"], timeout)
    assert isinstance(caught.value, Error)


@pytest.mark.parametrize(
    "addresses", [[], ["127.0.0.1"], ["127.0.0.1:0"], ["127.0.0.1:65536"], ["a b:1"], [""], ["::1:50051"]]
)
def test_malformed_address_is_a_value_error(addresses: list[str], way: type[Client]) -> None:
    with pytest.raises(WrongValue):
        way(addresses)


def test_addresses_may_be_one_string(cluster: FakeCluster, way: type[Client]) -> None:
    for addresses in (cluster.addresses[0], ", ".join(cluster.addresses)):
        with way(addresses) as client:
            client.set("k", addresses)
            assert client.get("k") == addresses.encode()


def test_client_without_addresses_takes_the_variable_or_else_the_default(cluster, way, monkeypatch) -> None:
    monkeypatch.setattr("raftkv.client.arguments.DEFAULT_ADDRESS", cluster.addresses[0])
    monkeypatch.setenv("RAFTKV_ADDRESSES", "nonsense")
    with pytest.raises(WrongValue, match=r"^RAFTKV_ADDRESSES: 'nonsense'"):
        way(None)
    for variable in (" ".join(cluster.addresses), ""):
        monkeypatch.setenv("RAFTKV_ADDRESSES", variable)
        with way(None) as client:
            assert client.get("k") is None


@pytest.mark.parametrize("addresses", [b"127.0.0.1:50051", 5, [50051]])
def test_addresses_of_another_type_are_a_type_error(addresses: object, way: type[Client]) -> None:
    with pytest.raises(WrongType):
        way(addresses)  # type: ignore[arg-type]


def test_timeout_of_another_type_is_a_type_error(way: type[Client]) -> None:
    with pytest.raises(WrongType):
        way(["127.0.0.1:1"], "5")  # type: ignore[arg-type]


# ---- errors and the package ------------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", [Error, NotApplied, OutcomeUnknown, WrongType, WrongValue])
def test_errors_can_be_pickled(kind: type[Error]) -> None:
    error = pickle.loads(pickle.dumps(kind("what happened", "UNAVAILABLE")))
    assert (type(error), str(error), error.code) == (kind, "what happened", "UNAVAILABLE")


def test_package_exports_its_public_names() -> None:
    assert raftkv.Client is Client
    assert issubclass(raftkv.NotApplied, raftkv.Error)
    assert issubclass(raftkv.OutcomeUnknown, raftkv.Error)


# ---- closing ---------------------------------------------------------------------------------------------------------


def test_closed_client_refuses_every_call(cluster: FakeCluster, way: type[Client]) -> None:
    client = way(cluster.addresses)
    client.set("key", "value")
    client.close()
    client.close()
    for call in (lambda: client.get("key"), lambda: client.set("key", "new"), client.status, client.keys):
        with pytest.raises(NotApplied, match="closed") as caught:
            call()
        assert caught.value.code == "CANCELLED"


@pytest.mark.parametrize("method", [Client.set, Client.update, raftkv.Lock.acquire, raftkv.Lock.set])
def test_blocking_method_does_not_look_like_a_coroutine_function(method: Any) -> None:
    """`Mock(spec=...)` unwraps a method to choose between Mock and AsyncMock."""
    assert not inspect.iscoroutinefunction(inspect.unwrap(method))
    assert {*get_type_hints(method), "self"} == {*inspect.signature(method).parameters, "return"}
