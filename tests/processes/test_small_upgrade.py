"""Small machines are upgraded from the last release member by member while a client writes, after a first attempt
that is taken back."""

import itertools
from contextlib import contextmanager

import pytest

from tests.support.background import repeating
from tests.support.long_tests import slow_test
from tests.support.releases import LAST_RELEASE, program_of
from tests.support.rolling import restart_each
from tests.support.small_machines import (
    MIB,
    PAGE,
    SMALL_DISK,
    SMALL_MEMORY,
    SmallMachines,
    limit_of,
    write_pages,
)

pytestmark = [slow_test, pytest.mark.builtin_transport, pytest.mark.timeout(600)]


@pytest.fixture
def cluster(make_cluster):
    return make_cluster(size=3, is_forked=False)


@pytest.fixture
def programs(cluster, tmp_path):
    """The release, and this version."""
    return [str(program_of(LAST_RELEASE, tmp_path / "old"))], cluster.program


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


def roll(cluster, client, program, count, keys):
    cluster.program = program
    with overwriting(client, keys):
        restart_each(cluster, count=count)
    print(f"the limit is {limit_of(cluster) / MIB:.0f} MiB")


def test_a_full_store_in_containers_of_256_mib(cluster, programs):
    old, new = programs
    with SmallMachines(cluster, SMALL_MEMORY, SMALL_DISK) as machines:
        cluster.program = old
        cluster.start()
        client = cluster.client(timeout=60)
        stored, refusal = write_pages(client, 5000, keys=5000)
        assert "memory" in str(refusal)
        limit = limit_of(cluster)
        for program, count in (new, 2), (old, 2), (new, 3):  # the upgrade of the last member ends the way back
            roll(cluster, client, program, count, stored - 100)  # the last ones may have been refused
            assert limit_of(cluster) == limit
        machines.check()
