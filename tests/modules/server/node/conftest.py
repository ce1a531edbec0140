"""Fixtures of the tests of whole nodes."""

from collections.abc import Callable, Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from raftkv.server.config import NodeConfig
from tests.support.nodes import QUICK, STEADY, Members
from tests.support.shared_memory import shared_memory


@pytest.fixture
def tmp_path(tmp_path: Path) -> Iterator[Path]:
    """In memory if there is space."""
    if (memory := shared_memory()) is None:
        yield tmp_path
        return
    with TemporaryDirectory(dir=memory) as directory:
        yield Path(directory)


@pytest.fixture
def new_members(tmp_path: Path) -> Iterator[Callable[..., Members]]:
    """Creates the test's cluster, and stops it at the end. No error may have stopped a node."""
    created: list[Members] = []

    def create(size: int, config: NodeConfig = QUICK) -> Members:
        created.append(Members(tmp_path, size, config))
        return created[-1]

    yield create
    for members in created:
        members.close()
        assert not any(members.failures.values())


@pytest.fixture
def three(new_members: Callable[..., Members]) -> Members:
    return new_members(3)


@pytest.fixture
def steady(new_members: Callable[..., Members]) -> Members:
    return new_members(3, STEADY)
