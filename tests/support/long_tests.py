"""Tests that take long, and for which the suite has a quick one of each kind.

    from tests.support.long_tests import LONG, long_test, slow_test

    @pytest.mark.parametrize("seed", range(500 if LONG else 10))    # more cases in a long run
    @long_test                                                      # only in a long run, or when named by its node id
    @slow_test                                                      # not if scripts/test.sh runs everything
    @slow_variants                                                  # the same for all but its first parameters

RAFTKV_LONG_TESTS=1 in the environment asks for a long run. `.ci/run` has the slow tests, and so has `scripts/test.sh`
with any argument. `.ci/run --all` has all long tests.
"""

import os

import pytest

_ASKED_FOR = os.environ.get("RAFTKV_LONG_TESTS", "0")
IS_QUICK = _ASKED_FOR == "quick"
"""scripts/test.sh runs everything."""
LONG = _ASKED_FOR not in ("", "0", "quick")

merge_test = pytest.mark.merge
long_test, slow_test, slow_variants = pytest.mark.long, pytest.mark.slow, pytest.mark.slow_variants
"""tests/conftest.py leaves these tests out."""
