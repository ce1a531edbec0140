"""Fixtures of the tests of the APIs."""

from collections.abc import Iterator

import pytest

from tests.support.fake_host import FakeNode, fake_node


@pytest.fixture
def node() -> Iterator[FakeNode]:
    with fake_node() as node:
        yield node
        assert not node.bugs
