"""Fixtures of the tests of the programs."""

import json
from collections.abc import Iterator

import pytest

from raftkv.server.web.observer import read_clock, unknown_member
from tests.support.fake_cluster import FakeCluster


@pytest.fixture
def cluster() -> Iterator[FakeCluster]:
    with FakeCluster() as cluster:
        yield cluster


@pytest.fixture
def with_views(cluster, monkeypatch):
    """Lets the fake members describe themselves, as TOP needs."""

    def status_of(member):
        seen = unknown_member(member.id, member.address) | {"state": "up", "error": ""}
        view = {"run": "r", "time": read_clock(), "member": seen, "events": [], "counted_since": 0, "sent": []}
        reply = without_view(member)
        reply.view = json.dumps(view).encode()
        return reply

    without_view = cluster.status_of
    monkeypatch.setattr(cluster, "status_of", status_of)
