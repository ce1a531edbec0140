"""A playground on a clock that the test moves."""

import pytest

from tests.modules.tools.playground.learner import Learner


@pytest.fixture
def learner():
    return Learner()
