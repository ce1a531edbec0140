"""Each row of the table of operations passes each guard."""

import pytest

from tests.modules.core.state.coordination.test_rows import IN_SESSIONS, each
from tests.modules.core.state.guards.checks import GUARDS
from tests.support.long_tests import merge_test


@merge_test
@each(IN_SESSIONS)
@pytest.mark.parametrize("guard", GUARDS)
def test_effect_passes_the_guard(guard, code):
    guard(code)
