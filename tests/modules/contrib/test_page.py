"""The programs of the frameworks' pages, run with the commands shown there."""

import re
import shlex

import pytest

from tests.support.long_tests import slow_test
from tests.support.pages import write_programs
from tests.support.processes import ROOT, free_addresses, wait_until

PAGES = {name: ROOT / f"docs/programming/{name}.md" for name in ("celery", "django", "frameworks")}


def first_commands(page):
    return re.search(r"^```sh\n(.*?)^```", PAGES[page].read_text(), re.M | re.S)[1].splitlines()


CELERY, DELAY = first_commands("celery")
DJANGO, ENQUEUE = first_commands("django")


@pytest.fixture
def command(start, tmp_path):
    for page in PAGES.values():
        write_programs(page, tmp_path)
    return lambda line: start(*shlex.split(re.sub("^celery", "python -m celery", line))[1:])


def last_line(program):
    assert program.process.wait(90) == 0
    return program.output().splitlines()[-1]


@slow_test
def test_celery_example_adds_and_its_probe_fails_only_without_the_worker(command, start):
    worker = command(CELERY)
    assert last_line(command(DELAY)) == "3"
    assert start("probe.py").process.wait(90) == 0
    worker.kill()
    probes = start("probe.py"), start("probe.py", RAFTKV_URL=f"raftkv://{free_addresses(1)[0]}?timeout=1")
    assert [probe.process.wait(90) for probe in probes] == [1, 0]


@slow_test
def test_django_example_greets(command, client):
    command(DJANGO)
    key = f"django/tasks/results/{last_line(command(ENQUEUE))}"
    wait_until(lambda: b"hello, ann" in client.get(key), "the task has run")


def test_limiter_example_prints_what_it_says(command, tmp_path):
    assert (tmp_path / "throttle.py").read_text().endswith(f"# {last_line(command('python throttle.py'))}\n")
