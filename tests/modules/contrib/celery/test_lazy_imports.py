"""The manual's application in processes that import everything lazily."""

from tests.support.long_tests import slow_test
from tests.support.pages import write_programs
from tests.support.processes import ROOT


@slow_test
def test_manuals_application_runs_a_task(start, tmp_path):
    write_programs(ROOT / "docs/programming/celery.md", tmp_path)
    start("-m", "celery", "--app", "shop", "worker", "--concurrency=1", PYTHON_LAZY_IMPORTS="all")
    sender = start("-c", "import shop; print(shop.add.delay(1, 2).get())", PYTHON_LAZY_IMPORTS="all")
    assert sender.process.wait(120) == 0
    assert sender.output() == "3\n"
