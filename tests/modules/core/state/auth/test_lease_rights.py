"""A remembered check of a large lease never allows more than a check of each key."""

import random

import pytest

from raftkv.common.protocol.key_ranges import prefix_range
from raftkv.core.state.auth.lease_rights import LeaseRights
from raftkv.core.state.auth.rights import PermissionType, Rights
from raftkv.core.state.etcd.leases import Leases


def writer_of(*prefixes):
    return Rights(False, [(prefix_range(prefix), PermissionType.WRITE) for prefix in prefixes]).may_write


@pytest.mark.parametrize("seed", range(3))
def test_result_is_that_of_checking_each_key(seed):
    draw, leases = random.Random(seed), Leases()
    users = [writer_of(b"a", *draw.sample([b"b", b"c", b"e"], draw.randrange(4))) for _ in range(3 + 10 * seed)]
    for step in range(600):
        if step % 100 == 0:
            leases.remove(1)
            leases.grant(1, 60, 0, b"")
            for number in range(draw.choice([199, 300])):
                leases.attach(1, b"a%d" % number)
        if draw.random() < 0.1:
            leases.frozen()
        draw.choice([leases.attach, leases.detach])(1, draw.choice([b"a", b"b", b"c", b"e"]))
        allows = draw.choice(users)
        assert leases.is_covered_by(1, allows) == all(map(allows, leases.keys_of(1))), f"seed {seed}"


def test_key_that_is_attached_during_a_check_counts_in_the_next_one():
    rights, allows = LeaseRights(), writer_of(b"own")

    def copy_and_attach():
        rights.note_attached(b"foreign")
        return (b"own",)

    assert rights.cover(allows, copy_and_attach)
    assert not rights.cover(allows, lambda: (b"own", b"foreign"))


def test_unfinished_check_allows_nothing():
    rights, allows = LeaseRights(), writer_of(b"own")

    def copy_while_another_thread_checks():
        assert not rights.cover(allows, lambda: (b"foreign",))
        return (b"foreign",)

    assert not rights.cover(allows, copy_while_another_thread_checks)
