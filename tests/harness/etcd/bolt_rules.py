"""Checks a database file against the invariants in bbolt's source. It shares no code with the writer or the reader."""

import struct
from itertools import pairwise

PAGE = 4096
BRANCH, LEAF, META, FREE_LIST = 0x01, 0x02, 0x04, 0x10


def check_database(data):
    """Returns bucket -> (its number of levels, its keys and values). Raises AssertionError."""
    assert len(data) % PAGE == 0
    metas = [_meta(data, id) for id in (0, 1)]
    *_, root, _, free_list, count, _ = max(metas, key=lambda meta: meta[-1])
    assert count * PAGE <= len(data)
    used = [0, 1]
    flags, free, page = _page(data, free_list, used)
    assert flags == FREE_LIST
    used += struct.unpack_from(f"<{free}Q", page, 16)
    buckets = {}
    for flags, name, value in _tree(data, root, used)[1]:
        assert flags == 1, "the root bucket has only buckets (Bucket.Bucket)"
        levels, items = _tree(data, struct.unpack("<QQ", value)[0], used)
        assert not any(flags for flags, _, _ in items)
        buckets[name] = levels, [(key, value) for _, key, value in items]
    assert sorted(used) == [*range(count)], "each page is free or reachable, exactly once (Tx.Check)"
    return buckets


def _meta(data, id):
    """Meta.Validate"""
    assert struct.unpack_from("<QH", data, id * PAGE) == (id, META)
    *fields, checksum = struct.unpack_from("<IIIIQQQQQQ", data, id * PAGE + 16)
    expected = 0xCBF29CE484222325
    for byte in data[id * PAGE + 16 : id * PAGE + 72]:
        expected = (expected ^ byte) * 0x100000001B3 % 2**64
    assert (*fields[:3], checksum) == (0xED0CDAED, 2, PAGE, expected)
    assert fields[-1] % 2 == id, "the next transaction overwrites the older meta page (Meta.Write)"
    return fields


def _page(data, id, used):
    own_id, flags, count, overflow = struct.unpack_from("<QHHI", data, id * PAGE)
    assert own_id == id, "Page.FastCheck"
    assert count < 0xFFFF, "node.write"
    used += range(id, id + 1 + overflow)
    return flags, count, data[id * PAGE : (id + 1 + overflow) * PAGE]


def _tree(data, id, used):
    """Returns the number of levels, and (flags, key, value) of all elements in the leaves."""
    flags, count, page = _page(data, id, used)
    assert flags in (BRANCH, LEAF)
    items, depths = [], set()
    for at in range(16, 16 + 16 * count, 16):
        if flags == LEAF:
            kind, offset, key_size, value_size = struct.unpack_from("<IIII", page, at)
        else:
            (offset, key_size, child), value_size = struct.unpack_from("<IIQ", page, at), 0
        begin, end = at + offset, at + offset + key_size + value_size
        assert 16 + 16 * count <= begin
        assert end <= len(page)
        assert 0 < key_size <= 32768, "node.read, Bucket.Put"
        key = page[begin : begin + key_size]
        if flags == LEAF:
            items.append((kind, key, page[begin + key_size : end]))
        else:
            depth, below = _tree(data, child, used)
            assert [first for _, first, _ in below[:1]] == [key], "a node finds itself by its first key (node.spill)"
            depths.add(depth)
            items += below
    if flags == BRANCH:
        assert count >= 2, "a parent has at least two children (node.rebalance)"
        assert len(depths) == 1, "a node is merged with its sibling (node.rebalance)"
    assert all(a[1] < b[1] for a, b in pairwise(items)), "the keys are sorted (Tx.Check)"
    return 1 + max(depths, default=0), items
