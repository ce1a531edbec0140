"""Stages incidents on the cluster of `raftkv setup`, pastes DOCTOR's advice into a shell, and sees the work resume."""

import re
import shlex
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from uuid import uuid4

import pytest

from raftkv import Client, NotApplied, NotHeld
from raftkv.client.internal import call_leader
from raftkv.contrib.common import close_clients
from raftkv.tools.doctor.diagnosis import diagnose
from raftkv.tools.shell.commands.locks import locks
from raftkv.tools.shell.commands.queues import queues
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.modules.contrib.celery.conftest import jobs
from tests.modules.contrib.programs.gates import Gate, pass_gate
from tests.support.long_tests import slow_test
from tests.support.processes import wait_until
from tests.support.secured_cluster import SecuredCluster, plain_environment
from tests.support.settings import STEADY

pytestmark = slow_test
ONE_SLOT = "-c", "1", "--without-mingle", "--without-heartbeat", "--without-gossip"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with SecuredCluster(tmp_path_factory.mktemp("secured"), settings=STEADY) as cluster:
        cluster.start()
        cluster.init()
        cluster.wait_settled()
        cluster.add_app("shop")
        yield cluster
        close_clients()


@pytest.fixture(scope="module")
def url(cluster):
    return f"raftkv://?profile={cluster.profile('shop')}"


@pytest.fixture
def prefix():
    return f"shop/{uuid4().hex}/"


@pytest.fixture
def client(cluster):
    with cluster.client(user="shop") as client:
        yield client


@pytest.fixture
def admin(cluster):
    with cluster.client() as client:
        yield client


@pytest.fixture
def background(client):
    """Runs a function in a thread. Closing the client ends those that still wait."""
    with ThreadPoolExecutor(4) as pool:
        yield pool.submit
        client.close()


@pytest.fixture
def gate(tmp_path, background):
    yield (gate := Gate(tmp_path / "gate"))
    gate.open()


@pytest.fixture(autouse=True)
def impatient_doctor(monkeypatch):
    monkeypatch.setattr("raftkv.tools.doctor.application_checks._LONG_MS", 1)
    monkeypatch.setattr(
        "raftkv.tools.doctor.application_checks.is_too_long", lambda seconds, success_duration: seconds > 0
    )
    monkeypatch.setattr("raftkv.tools.doctor.application_checks.first_few", list)  # earlier tests leave jobs behind
    monkeypatch.setattr("raftkv.tools.doctor.view.PAUSE_S", 0)


def findings(client, *parts):
    return [each for each in diagnose(client).findings if all(part in each.problem for part in parts)]


def await_finding(client, *parts):
    return wait_until(lambda: findings(client, *parts), f"DOCTOR says {parts}", 90)[0]


def paste(finding):
    script = f'raftkv() {{ {shlex.quote(sys.executable)} -m raftkv "$@"; }}\n{finding.mend.splitlines()[-1]}'
    return subprocess.check_output(["bash", "-c", script], env=plain_environment(), text=True).strip()


def await_log(cluster, pattern):
    wait_until(lambda: any(re.search(pattern, node.log) for node in cluster.nodes), f"a member logs {pattern}")


def test_job_that_always_fails_is_set_aside_and_the_next_one_runs(cluster, client, admin, prefix, background):
    def work():
        while True:
            with suppress(NotHeld), queue.take() as job:
                if job.value:
                    return 6 // job.value
                job.release()  # unlike an exception, this does not delay the job

    queue = client.queue(f"{prefix}it's a queue", ttl=60)
    queue.put(0, id="--secret")
    queue.put(2)
    working = background(work)
    assert paste(await_finding(admin, prefix, "keeps returning")) == "1"
    assert working.result(60) == 3
    assert dict(queue.failed) == {"--secret": 0}
    await_log(cluster, r"administrative request: cancel create_revision=\d+ in 'shop/': done; user 'root'")


@pytest.mark.parametrize("kind", ["job", "lock", "semaphore"])
def test_hold_is_released_once_with_the_rights_of_the_application(cluster, client, prefix, background, kind):
    name = prefix + kind
    if kind == "job":
        client.queue(name).put(1)
    acquire = {
        "job": lambda: client.queue(name, ttl=600).take(),
        "lock": lambda: client.lock(name, ttl=600).acquire(),
        "semaphore": lambda: client.semaphore(name, 1, ttl=600).acquire(),
    }[kind]
    assert acquire()
    waiting = background(acquire)
    finding = await_finding(client, name, "has been held")
    assert not waiting.done()
    assert paste(finding) == "1"
    assert waiting.result(60)
    assert paste(finding) == "0"
    lease = re.search(r"--lease (\w+)", finding.mend)[1]
    for result in "done", "not done, since its condition failed":
        await_log(cluster, rf"release lease={lease} create_revision=\d+ in 'shop/': {result}; user 'shop'")


def test_application_cannot_intervene_outside_its_prefix(cluster, admin):
    admin.queue("blog/q").put(1, id="a", delay=600)
    for command in "CANCEL blog/q a --force", "RELEASE blog/q a --lease 1 --token 1":
        done = cluster.raftkv("--profile", cluster.profile("shop"), "-c", command, check=False)
        assert done.stdout.startswith("ERROR PERMISSION_DENIED")


def test_hung_daily_schedule_passes_to_the_standby(client, admin, prefix, background, gate):
    for _ in range(2):
        background(client.every, f"{prefix}daily", 86400, partial(pass_gate, gate.name), ttl=600)
    assert paste(await_finding(admin, prefix, "a run of the schedule", "1 waiting")) == "1"
    assert [row.waiting for row in locks(admin, prefix.encode())] == [0]
    # The hung run is now reported as lost, and no longer as a hold.
    assert await_finding(admin, prefix, "the last run of the schedule").name == "schedule_failed"
    assert [each.name for each in findings(admin, prefix)] == ["schedule_failed"]


def test_hung_task_is_named_set_aside_and_retried(cluster, app, worker, admin, prefix, gate):
    name, hung = f"{prefix}queues/celery", worker(*ONE_SLOT)
    result = app.tasks["wait"].delay(gate.name)
    wait_until(lambda: [hold.state for hold in queues(admin, name.encode())[0].holds] == ["running"], "the task runs")
    finding = await_finding(admin, task := f"wait[{result.id}]")
    listed = cluster.raftkv("queues", name, "--profile", cluster.admin).stdout
    assert task in hung.output()
    assert f"running, task {task}" in listed
    assert gate.name not in f"{finding}{listed}"
    assert paste(finding) == "1"
    hung.kill()
    worker(*ONE_SLOT)
    assert app.tasks["echo"].delay(1).get(60) == 1
    gate.open()
    cluster.raftkv("retry", name, "--all", "--profile", cluster.admin)
    assert result.get(60) == "passed"


def test_task_that_a_hung_worker_has_prefetched_goes_to_another_worker(app, worker, admin, gate):
    worker(*ONE_SLOT, "--queues", "celery,other", ACKS_EARLY="1")
    app.tasks["wait"].apply_async([gate.name], queue="other")  # DOCTOR names only the longest hold of a queue
    wait_until(lambda: gate.runs, "the worker hangs")
    result = app.tasks["echo"].delay(1)
    finding = await_finding(admin, f"echo[{result.id}]", "only prefetched")
    worker(*ONE_SLOT, name="two")
    assert paste(finding) == "1"
    assert result.get(60) == 1


def test_rate_limit_does_not_hide_the_tasks_of_a_hung_solo_worker(app, worker, admin, prefix, gate):
    worker(*ONE_SLOT, "--pool", "solo", "--prefetch-multiplier", "100", ACKS_EARLY="1")
    app.control.rate_limit("echo", "30/m", reply=True, limit=1, timeout=60)
    for number in range(50):
        app.tasks["echo"].delay(number)
    app.tasks["wait"].delay(gate.name)
    wait_until(lambda: gate.runs, "the worker hangs")

    def prefetched():
        [row] = queues(admin, f"{prefix}queues/celery".encode())
        return [hold for hold in row.holds if hold.state == "prefetched"]

    wait_until(lambda: len(prefetched()) > 1, "the overdue tasks count as prefetched", 40)
    assert findings(admin, prefix, "has been held")


def test_crashing_task_is_set_aside_by_an_id_that_it_no_longer_has(app, worker, admin, prefix, gate, monkeypatch):
    monkeypatch.setattr("raftkv.tools.doctor.application_checks._MANY_ATTEMPTS", 2)
    gate.open()
    worker(*ONE_SLOT)
    result = app.tasks["crash"].delay(gate.name)
    finding = await_finding(admin, f"crash[{result.id}]", "keeps returning")
    key = f"{prefix}queues/celery/.jobs/{finding.mend.split()[-1]}"
    wait_until(lambda: not admin.exists(key), "the worker has moved the job", 90)
    assert paste(finding) == "1"
    assert jobs(admin, prefix).count() == 0
    assert app.tasks["echo"].delay(1).get(60) == 1


def test_countdown_does_not_hide_that_the_worker_has_stopped_consuming(app, worker, admin, prefix):
    worker(*ONE_SLOT)
    app.tasks["echo"].apply_async([1], countdown=3600)
    wait_until(lambda: jobs(admin, prefix).stats().running, "the worker keeps the task")
    app.control.cancel_consumer("celery", reply=True, limit=1, timeout=60)
    app.control.ping(limit=1, timeout=60)  # the worker replies first, and cancels afterwards
    result = app.tasks["echo"].delay(2)
    assert await_finding(admin, prefix, "no worker").mend.startswith("Start a worker")
    worker(*ONE_SLOT, name="two")
    assert result.get(60) == 2


@pytest.mark.parametrize("pool", ["prefork", "threads"])
def test_rate_limits_countdowns_and_schedules_cause_no_notice(app, worker, client, admin, prefix, background, pool):
    def is_idle():
        [row] = queues(admin, f"{prefix}queues/celery".encode())
        schedules = [each.state for each in locks(admin, f"{prefix}daily/".encode())]
        return row.running == row.reserved == 5 and row.waiting and schedules == ["reserved"] and has_run.is_set()

    has_run = threading.Event()
    background(client.every, f"{prefix}daily", 86400, has_run.set, ttl=600)
    worker(*ONE_SLOT, "--pool", pool)
    app.control.rate_limit("echo", "1/h", reply=True, limit=1, timeout=60)
    app.tasks["total"].apply_async([[1]], countdown=3600)
    for number in range(10):
        app.tasks["echo"].delay(number)
    wait_until(is_idle, "the worker and the schedule have reported that they wait", 90)
    assert findings(admin, prefix) == []
    admin.transfer_leadership()
    wait_until(is_idle, "they have reported to the new leader", 90)
    assert findings(admin, prefix) == []


def test_alarm_is_cleared(client, admin, prefix):
    request = rpc.AlarmRequest(action=rpc.AlarmRequest.ACTIVATE, alarm=rpc.NOSPACE)
    call_leader(admin, "/etcdserverpb.Maintenance/Alarm", request)
    queue = client.queue(f"{prefix}mail")
    with pytest.raises(NotApplied):
        queue.put(1)
    assert paste(await_finding(admin, "the alarm NOSPACE")) == "1"
    assert queue.put(1, id="a") == "a"


def test_certificate_of_root_replaces_its_lost_password(cluster, admin):
    admin.users.disable()
    admin.users.remove("root")  # that of `raftkv init` cannot have a password
    admin.users.add("root", "lost")
    admin.users.enable()
    files, address = cluster.admin_files, cluster.nodes[0].address
    login = "--cacert", files["ca"], "--cert", files["cert"], "--key", files["key"]
    cluster.raftkv(address, *login, "user", "password", "root:new")
    with Client(profile=cluster.profile("shop"), user="root", password="new", timeout=60) as root:
        assert "shop" in root.users.all()
