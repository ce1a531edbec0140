"""Airflow with the settings of docs/programming/frameworks.md, and the Flower that comes with it.

It runs with the oldest Celery and protobuf that pyproject.toml allows, since those bounds exist for Airflow.
"""

import json
import os
import re
import signal
import sqlite3
import subprocess
import sys
from contextlib import ExitStack, closing, suppress

import pytest

from tests.support.copies import copy_project
from tests.support.long_tests import long_test
from tests.support.processes import ROOT, free_addresses, run, wait_until
from tests.support.requirements import lower_bound

PACKAGES = (
    "apache-airflow[celery]==3.3.2",  # 3.4 excludes Python 3.15
    f"celery=={lower_bound('celery')}",
    f"protobuf=={lower_bound('protobuf')}",
)
DAG = """
from datetime import datetime
from pathlib import Path
from airflow.sdk import dag, task

@dag(schedule="@once", start_date=datetime(2025, 1, 1), is_paused_upon_creation=False)
def total():
    @task
    def number(value):
        return value

    @task
    def add(a, b):
        Path(__file__).with_name("total").write_text(str(a + b))

    add(number(1), number(2))

total()
"""


@pytest.fixture
def programs(tmp_path):
    """Airflow's environment stays for later runs, which only install raftkv again."""
    place = ROOT / ".venv-clients/airflow-3.3"
    install = [sys.executable, "-m", "uv", "pip", "install", "--quiet", "--python", place / "bin/python"]
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", place], check=True)
    subprocess.run([*install, "--reinstall-package", "raftkv", copy_project(tmp_path / "clone"), *PACKAGES], check=True)
    return place / "bin"


def environment(home, api):
    """Nothing is inherited, so that no setting of this machine can switch an exporter on."""
    settings = {
        "CORE__EXECUTOR": "CeleryExecutor",
        "CORE__LOAD_EXAMPLES": "False",
        "CORE__EXECUTION_API_SERVER_URL": f"http://{api}/execution/",
        "CORE__HOSTNAME_CALLABLE": "socket.gethostname",
        "API_AUTH__JWT_SECRET": "test" * 16,
        "CELERY__SYNC_PARALLELISM": "2",  # so that the scheduler sends from forks
        "USAGE_DATA_COLLECTION__ENABLED": "False",
        "METRICS__OTEL_ON": "False",
        "METRICS__STATSD_ON": "False",
        "TRACES__OTEL_ON": "False",
        "SENTRY__SENTRY_ON": "False",
    }
    general = {"HOME": str(home), "AIRFLOW_HOME": str(home), "SCARF_ANALYTICS": "false", "DO_NOT_TRACK": "1"}
    general |= {"FLOWER_UNAUTHENTICATED_API": "true", "PATH": os.defpath}
    return general | {f"AIRFLOW__{name}": value for name, value in settings.items()}


def kill_group(process):
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)


@long_test
@pytest.mark.timeout(1200)
def test_dag_runs_and_flower_shows_its_worker(programs, nodes, tmp_path):
    page = (ROOT / "docs/programming/frameworks.md").read_text()
    settings = re.search(r"```ini\n(.*?)```", page, re.S)[1]
    settings = re.sub(r"127\.0\.0\.1:5005(\d)", lambda found: nodes.addresses[int(found[1]) - 1], settings)
    (tmp_path / "airflow.cfg").write_text(settings)
    (tmp_path / "dags").mkdir()
    (tmp_path / "dags/total.py").write_text(DAG)
    api, flower = free_addresses(2)
    how = {"cwd": tmp_path, "env": environment(tmp_path, api), "start_new_session": True}
    processes = []

    def start(words):
        processes.append(stack.enter_context(subprocess.Popen([programs / "airflow", *words.split()], **how)))
        stack.callback(kill_group, processes[-1])

    def get(url):
        assert [each.args for each in processes if each.poll() is not None] == []
        return run(["curl", "-sf", "--noproxy", "*", url], tmp_path).stdout

    def outcome():
        with closing(sqlite3.connect(tmp_path / "airflow.db", timeout=60)) as database:
            return database.execute("SELECT state FROM dag_run WHERE end_date IS NOT NULL").fetchone()

    for words in ("db", "migrate"), ("dags", "reserialize"):
        subprocess.run([programs / "airflow", *words], check=True, **how)
    with ExitStack() as stack:
        start(f"api-server --apps execution --workers 1 --host {api.replace(':', ' --port ')}")
        start("celery worker --concurrency 1 --skip-serve-logs")
        start(f"celery flower --hostname {flower.replace(':', ' --port ')}")
        wait_until(lambda: get(f"http://{api}/execution/health"), "the API serves", 300)
        wait_until(lambda: "broker_url" in get(f"http://{flower}/api/workers?refresh=1"), "Flower has the settings", 90)
        start("scheduler --skip-serve-logs")
        assert wait_until(outcome, "the DAG has run", 300) == ("success",)
        assert (tmp_path / "dags/total").read_text() == "3"
        wait_until(lambda: json.loads(get(f"http://{flower}/api/tasks")), "Flower has seen a task")
