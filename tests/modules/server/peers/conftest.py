"""Fixtures of the tests of messages between members."""

from collections.abc import Iterator

import pytest

from tests.support.sending import Bench


@pytest.fixture
def bench() -> Iterator[Bench]:
    bench = Bench()
    yield bench
    bench.sender.close()
