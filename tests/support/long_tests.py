"""The markers of the tiers, and the long form of tests.

    @quick_test       scripts/test.sh; the default in the QUICK_FOLDERS of tiers.py
    @merge_test       .ci/run; the default elsewhere
    @slow_test        before a release, and if its folder or file is named
    @slow_variants    the same for all but its first parameters
    @long_test        before a release, in a long run, and if it is named by its node id

A function's marker overrides its module's `pytestmark`. Of a function's and its parameter's, the later tier counts.

RAFTKV_LONG_TESTS=1 in the environment asks for a long run, in which a test of any tier may have more cases:

    @pytest.mark.parametrize("seed", range(500 if LONG else 10))
"""

import os

import pytest

LONG = os.environ.get("RAFTKV_LONG_TESTS", "0") not in ("", "0", "quick")

quick_test, merge_test, slow_test, long_test = pytest.mark.quick, pytest.mark.merge, pytest.mark.slow, pytest.mark.long
slow_variants = pytest.mark.slow_variants
