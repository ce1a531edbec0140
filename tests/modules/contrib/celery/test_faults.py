"""Workers on a secured cluster under faults."""

import pytest

from benchmarks.celery_tasks import run_with_kills, run_with_restarts
from tests.support.long_tests import long_test

pytestmark = pytest.mark.alone


def test_no_task_is_lost_or_wrongly_repeated_by_kills_pauses_a_full_quota_and_maintenance():
    assert run_with_kills(600, kills=1, lease_s=6) == []


@long_test
def test_restart_of_all_nodes_under_200_processes_loses_and_repeats_no_task():
    assert run_with_restarts() == []
