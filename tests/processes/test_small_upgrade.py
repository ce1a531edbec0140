"""Small machines are upgraded from an earlier release member by member, and downgraded again, while a client writes."""

import itertools
from contextlib import contextmanager

import pytest

from tests.support.background import repeating
from tests.support.long_tests import slow_test
from tests.support.processes import wait_until
from tests.support.releases import BEFORE_STALLS, LAST_RELEASE, program_of
from tests.support.rolling import restart_each
from tests.support.small_machines import (
    MIB,
    PAGE,
    SMALL_DISK,
    SMALL_MEMORY,
    SmallMachines,
    findings,
    limit_of,
    small_disk,
    write_pages,
)

pytestmark = [slow_test, pytest.mark.builtin_transport, pytest.mark.timeout(600)]

_ON_512_MIB = """
import os, runpy, sys
sysconf = os.sysconf
os.sysconf = lambda name: (460 << 20) // sysconf("SC_PAGE_SIZE") if name == "SC_PHYS_PAGES" else sysconf(name)
del sys.argv[0]
sys.path[0] = os.path.dirname(sys.argv[0])
runpy.run_path(sys.argv[0], run_name="__main__")
"""
"""Runs a node that sees what a whole machine of 512 MiB reports."""


@pytest.fixture
def cluster(make_cluster):
    return make_cluster(size=3, is_forked=False)


@pytest.fixture
def release():
    """1.8.0, since later releases have lower limits on some machines."""
    return BEFORE_STALLS


@pytest.fixture
def programs(cluster, release, tmp_path):
    """The release, and this version."""
    return [str(program_of(release, tmp_path / "old"))], cluster.program


@contextmanager
def overwriting(client, keys):
    """Overwrite the pages during the block. No write may fail, and afterwards each page has its last value."""
    versions, counter = {}, itertools.count()

    def write():
        version = next(counter)
        client.set(key := f"pages/{version % keys}", PAGE[:-8] + b"%8d" % version)
        versions[key] = version

    with repeating(write, pause=0.02):
        yield
    assert len(versions) > 10
    assert {key: int(client.get(key)[-8:]) for key in versions} == versions
    assert len(client.keys("pages/")) >= keys


def roll(cluster, client, program, keys):
    cluster.program = program
    with overwriting(client, keys):
        restart_each(cluster)
    print(f"the limit is {limit_of(cluster) / MIB:.0f} MiB")


@pytest.mark.parametrize("release", [LAST_RELEASE, BEFORE_STALLS])
def test_a_full_store_in_containers_of_256_mib(cluster, programs):
    old, new = programs
    with SmallMachines(cluster, SMALL_MEMORY, SMALL_DISK) as machines:
        cluster.program = old
        cluster.start()
        client = cluster.client(timeout=60)
        stored, refusal = write_pages(client, 5000, keys=5000)
        assert "memory" in str(refusal)
        limit = limit_of(cluster)
        for program in new, old:
            roll(cluster, client, program, stored - 100)  # the last ones may have been refused
            assert limit_of(cluster) == limit
        machines.check()


def check_store_above_the_new_limit(cluster, old, new, keys):
    """DOCTOR warns beforehand, the upgrade stops only the growth, and the downgrade allows it again."""
    cluster.program = old
    cluster.start()
    client = cluster.client(timeout=60)
    assert write_pages(client, keys, keys) == (keys, None)
    assert wait_until(lambda: findings(client, "full_after_upgrade"), "DOCTOR warns")
    roll(cluster, client, new, keys)
    assert wait_until(lambda: findings(client, "state_full"), "the store is full")
    assert "the store is full" in str(write_pages(client, 200, keys=200, prefix="more/")[1])
    roll(cluster, client, old, keys)
    wait_until(lambda: write_pages(client, 200, keys=200, prefix="more/")[1] is None, "the store grows again")


def test_whole_machines_of_512_mib(cluster, programs):
    old, new = (["-c", _ON_512_MIB, *program] for program in programs)
    with SmallMachines(cluster) as machines:
        check_store_above_the_new_limit(cluster, old, new, keys=1300)
        machines.check()
        assert max(machines.peak_memory.values()) < 460 - 160


def test_three_members_on_one_disk_of_1_gib(cluster, programs):
    volume = cluster[1].data_dir.with_name("volume")
    with small_disk(volume, 1024):
        for node in cluster.nodes:
            (volume / str(node.id)).mkdir(mode=0o700)
            node.data_dir.symlink_to(volume / str(node.id))
        try:
            check_store_above_the_new_limit(cluster, *programs, keys=800)
            assert all(node.is_running for node in cluster.nodes)
        finally:
            cluster.kill()
