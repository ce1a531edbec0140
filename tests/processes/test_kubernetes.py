"""The steps of "Loss of a majority" for Kubernetes, with processes in place of the pods and of the Job."""

import re
import shutil
import time
from contextlib import closing

import pytest

from raftkv import Client
from tests.support.long_tests import long_test, slow_test
from tests.support.platforms import needs_loopback_addresses
from tests.support.pods import Pods
from tests.support.processes import unexpected_in, wait_until

pytestmark = [slow_test, needs_loopback_addresses, pytest.mark.builtin_transport, pytest.mark.timeout(300)]
ALL, OTHERS = ("kv-0", "kv-1", "kv-2"), ("kv-0", "kv-2")


@pytest.fixture
def pods(tmp_path):
    """After the first step: all are stopped, and can only join."""
    with closing(Pods(tmp_path)) as pods:
        pods.start(*ALL)
        with client_of(pods) as client:
            client.set("k", "in the backup")
            client.backup(tmp_path / "backup")
            client.set("k", "newest")
            wait_until(lambda: len({row.last_log_index for row in client.status()}) == 1, "all have the write")
        pods.manifest = pods.manifest.replace("RAFTKV_MEMBERS", "RAFTKV_JOIN")
        pods.close()
        yield pods
        assert not any(unexpected_in(pods.log(pod)) for pod in ALL)


def client_of(pods):
    return Client([*map(pods.address, ALL)], 90)


def confirm(pods, pod, *options):
    status, report = pods.recover(pod, *options)
    assert status == 0, report
    options += (f"--confirm={report.split()[-1]}",)
    assert [pods.recover(pod, *options)[0] for _ in range(2)] == [0, 1]


def add_the_others(pods, value):
    with client_of(pods) as client:
        for pod in OTHERS:
            add = wait_until(lambda pod=pod: pods.start(*ALL) or re.search(r"ADD (\d)=(\S+)\n", pods.log(pod)), "ADD")
            assert add[2].startswith(f"{pod}.kv.staging.")
            client.add_member(int(add[1]), add[2])
        wait_until(lambda: pods.start(*ALL) or not any(each.is_learner for each in client.members()), "all vote")
        assert (len(client.members()), client.get("k")) == (3, value)


@long_test
def test_two_pods_lose_their_volumes_and_the_survivor_starts_30_s_after_them(pods):
    for pod in OTHERS:
        shutil.rmtree(pods.volume(pod))
    confirm(pods, "kv-1")
    late = time.monotonic() + 30
    while time.monotonic() < late:
        pods.start(*OTHERS)
        assert not any(any(pods.volume(pod).iterdir()) for pod in OTHERS)
        time.sleep(0.5)
    add_the_others(pods, b"newest")


def test_backup_is_restored_on_a_new_volume_and_old_data_are_set_aside(pods):
    for pod in "kv-0", "kv-1":
        shutil.rmtree(pods.volume(pod))
    confirm(pods, "kv-1", "--backup=backup")
    confirm(pods, "kv-2", "--set-aside")
    add_the_others(pods, b"in the backup")
