"""A URL without hosts."""

import sys

from tests.support.long_tests import slow_test


@slow_test
def test_url_without_hosts_works_for_tasks_and_for_the_report(url, app, worker, start):
    variables = {"RAFTKV_URL": "raftkv://", "RAFTKV_ADDRESSES": url}
    worker("-P", "solo", **variables)
    assert app.tasks["total"].delay([1, 2]).get(30) == 3
    command = "-m", "celery", "-A", "tests.modules.contrib.programs.celery_app:worker_app", "report"
    report = start(*command, PREFIX="unused/", **variables)
    assert (report.process.wait(60), "transport:raftkv" in report.output()) == (0, True)
    assert f"celery:{sys.modules['celery'].__version__} " in report.output()
