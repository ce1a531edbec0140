"""`scan` yields any number of entries at one revision."""

import tracemalloc
from collections import Counter
from uuid import uuid4

import pytest

from raftkv import Compacted, Put
from raftkv.client.internal import call_leader, run_on_store
from raftkv.client.keys.entries import range_request
from raftkv.client.store import RemoteStore
from raftkv.wire.etcd.rpc_pb2 import CompactionRequest
from tests.support.etcd_calls import Calls


@pytest.fixture
def prefix(client):
    prefix = f"{uuid4().hex}/"
    for first in range(0, 3000, 100):
        client.transaction(then=[Put(f"{prefix}{number:04}", "old") for number in range(first, first + 100)])
    return prefix


def test_scan_reads_bounded_pages_at_one_revision(client, prefix, monkeypatch):
    new_call = RemoteStore._method_call
    limits = []

    def note_limit(store, method, request, *rest):
        limits.append(request.limit)
        return new_call(store, method, request, *rest)

    monkeypatch.setattr(RemoteStore, "_method_call", note_limit)
    entries = client.scan(prefix)
    first = next(entries)
    client.transaction(then=[Put(f"{prefix}2999", "new"), Put(f"{prefix}3000", "new")])
    found = [(entry.key, entry.value) for entry in (first, *entries)]
    assert found == [(f"{prefix}{number:04}".encode(), b"old") for number in range(3000)]
    assert 0 < min(limits) <= max(limits) <= 1000 < sum(limits)
    assert not [*client.scan(prefix + "none")]


def test_scan_needs_little_memory_for_large_values_after_small_ones(client, prefix):
    large = [f"{prefix}large{number:02}" for number in range(128)]
    for key in large:
        client.set(key, bytes(512 << 10))
    tracemalloc.start()
    try:
        sizes = Counter(len(entry.value) for entry in client.scan(prefix))
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
        client.delete_prefix(f"{prefix}large")
    assert sizes == {3: 3000, 512 << 10: 128}
    assert peak < 56 << 20


def test_range_with_max_bytes_ends_early_and_says_that_it_has_more(client, prefix):
    request = range_request(prefix=prefix)
    request.max_bytes = 1
    page = run_on_store(client, RemoteStore.range, request)
    assert 0 < len(page.kvs) < page.count == 3000
    assert page.more
    request.key = f"{prefix}2999".encode()
    assert not run_on_store(client, RemoteStore.range, request).more


def test_max_bytes_ends_a_range_of_etcds_api_too(addresses, prefix):
    request = {"key": prefix.encode(), "range_end": prefix[:-1].encode() + b"0", "max_bytes": 1}
    with Calls(addresses[0]) as etcd:
        page = etcd.KV.Range(**request)
        parts = [each.range_response for each in etcd.KV.RangeStream(**request)]
    assert 0 < len(page.kvs) == sum(len(part.kvs) for part in parts) < 3000
    assert (page.more, parts[-1].more) == (True, True)


@pytest.mark.parametrize("count", [3, 6])
def test_range_of_several_megabytes_arrives_whole(client, count):
    prefix = f"{uuid4().hex}/"
    items = [(f"{prefix}{number}".encode(), bytes([number]) * 1_000_000) for number in range(count)]
    client.set_many(items)
    assert [(entry.key, entry.value) for entry in client.range(prefix=prefix)] == items
    client.delete_prefix(prefix)


def test_scan_never_continues_at_another_revision(client, prefix):
    entries = client.scan(prefix)
    next(entries)
    call_leader(client, "/etcdserverpb.KV/Compact", CompactionRequest(revision=client.put(prefix, "")))
    with pytest.raises(Compacted, match="begin another scan"):
        list(entries)
