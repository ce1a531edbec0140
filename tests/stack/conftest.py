"""The fixtures of the adapters' tests."""

import pytest

from tests.modules.contrib.conftest import nodes, start  # noqa: F401


@pytest.fixture(scope="module")
def url(nodes):  # noqa: F811
    first, *others = nodes.addresses
    return f"raftkv://{first}?members={','.join(others)}"
