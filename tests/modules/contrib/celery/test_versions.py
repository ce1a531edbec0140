"""The oldest version of Celery that the manual names, and a URL without hosts."""

import os
import re
import subprocess
import sys

import pytest

from tests.support.long_tests import long_test, slow_test
from tests.support.processes import ROOT


@slow_test
def test_url_without_hosts_works_for_tasks_and_for_the_report(url, app, worker, start):
    variables = {"RAFTKV_URL": "raftkv://", "RAFTKV_ADDRESSES": url}
    worker("-P", "solo", **variables)
    assert app.tasks["total"].delay([1, 2]).get(30) == 3
    command = "-m", "celery", "-A", "tests.modules.contrib.programs.celery_app:worker_app", "report"
    report = start(*command, PREFIX="unused/", **variables)
    assert (report.process.wait(60), "transport:raftkv" in report.output()) == (0, True)
    assert f"celery:{sys.modules['celery'].__version__} " in report.output()


@long_test
@pytest.mark.timeout(600)
def test_oldest_version_passes_the_tests(tmp_path):
    def python(*arguments):
        env = {**os.environ, "PYTHONPATH": str(tmp_path), "RAFTKV_LONG_TESTS": "0"}
        done = subprocess.run(
            [sys.executable, *arguments], cwd=ROOT, env=env, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    [oldest] = re.findall(r"Celery (\d+\.\d+) or newer", (ROOT / "docs/programming/celery.md").read_text())
    pins = tmp_path / "constraints.txt"
    # The oldest Celery needs an older kombu.
    pins.write_text(re.sub(r"(?m)^(celery|kombu)==.*", "", (ROOT / "constraints.txt").read_text()))
    python("-m", "pip", "install", "--quiet", "--no-compile", "-c", pins, "--target", tmp_path, f"celery=={oldest}.0")
    assert python("-c", "import celery; print(celery.__version__)") == f"{oldest}.0\n"
    chosen = "test_url_without_hosts or (test_worker_does_all_kinds_of_work and not threads)"
    python("-m", "pytest", "-q", "-p", "no:cacheprovider", "tests/modules/contrib/celery", "-k", chosen)
