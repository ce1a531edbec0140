"""Eleven years pass for the certificates of a cluster, while one Celery worker and one producer keep running.

The operator does nothing until DOCTOR warns, and then only what docs/operating/tls.md says.
"""

import re
import shutil
import time

import pytest

from raftkv.common.rpc.tls.der import parse_pem
from raftkv.tools.doctor.certificate_checks import check_certificates
from raftkv.tools.doctor.diagnosis import diagnose
from raftkv.tools.doctor.view import examine_cluster
from tests.support.aging import age_certificates
from tests.support.long_tests import slow_test
from tests.support.processes import ROOT, wait_until
from tests.support.secured_cluster import SecuredCluster

MANUAL = (ROOT / "docs/operating/tls.md").read_text()
YEARS = 11
TASK = """
@app.task(name="double")
def double(number):
    return 2 * number
"""
PRODUCER = """
import itertools, os, time
from shop import double
for number in itertools.takewhile(lambda _: not os.path.exists("stop"), itertools.count()):
    assert double.delay(number).get(60) == 2 * number
    print("done")
    time.sleep(0.1)
"""


@pytest.fixture
def url():
    """The programs have theirs from `raftkv app add`."""
    return


class Site:
    def __init__(self, cluster, profile):
        """`profile` is the application's copy."""
        self.cluster, self.profile, self.days = cluster, profile, 0.0

    def days_left(self):
        return (parse_pem((self.profile / "client.pem").read_bytes())[0].not_after - time.time()) / 86400

    def age(self, days):
        self.days += days
        age_certificates([self.cluster.folder, self.profile, *(node.root / "etc" for node in self.cluster.nodes)], days)

    def warnings(self):
        with self.cluster.client() as client:
            view = examine_cluster(client)
        return " ".join([*(each.problem for each in check_certificates(view)), *(each.error for each in view.silent)])

    def copy_profile(self):
        shutil.copytree(self.cluster.profile("shop"), self.profile, dirs_exist_ok=True)

    def renew(self):
        assert "raftkv setup cluster --renew\n" in MANUAL
        advice = self.cluster.raftkv("setup", "cluster", "--renew").stdout
        self.cluster.install()
        self.copy_profile()
        return advice

    def replace_cas(self):
        steps = re.findall(r"^\d\. (.*?)```sh\s+raftkv setup cluster --replace-cas (\w+)", MANUAL, re.M | re.S)
        assert len(steps) == 4
        for instruction, step in steps:
            self.cluster.raftkv("setup", "cluster", "--replace-cas", step, "--timeout", 60)
            self.cluster.install()
            if "copy all profiles" in " ".join(instruction.split()):
                self.copy_profile()


@slow_test
@pytest.mark.builtin_transport
def test_no_task_fails_in_eleven_years(tmp_path, start):
    with SecuredCluster(tmp_path / "site", settings={"ELECTION_TIMEOUT": 2}) as cluster:
        cluster.start()
        cluster.init()
        site = Site(cluster, tmp_path / "profile")
        printed = cluster.raftkv("app", "add", "shop", "--quota", "16MiB", "--profile", cluster.admin).stdout
        settings = printed.partition("# ---- Celery ----")[2].partition("# ----")[0]
        (tmp_path / "shop.py").write_text(re.sub(r'profile=[^"]*', f"profile={site.profile}", settings) + TASK)
        site.copy_profile()
        worker = start("-m", "celery", "-A", "shop", "worker", "-c", "1", "--without-mingle", "--without-gossip")
        producer = start("-c", PRODUCER)

        def await_tasks():
            goal = producer.output().count("done") + 2
            wait_until(lambda: producer.output().count("done") >= goal or producer.process.poll(), "tasks succeed")
            assert producer.process.poll() is None

        await_tasks()
        changes_of_cas = 0
        while site.days + site.days_left() < YEARS * 365.25:
            site.age(site.days_left() - 29)
            wait_until(lambda: re.search(r"TLS_CERT expires.*'shop' \(at", site.warnings()), "DOCTOR warns")
            if "--replace-cas" in site.renew():
                site.replace_cas()
                changes_of_cas += 1
            wait_until(lambda: not site.warnings(), "DOCTOR is content")
            await_tasks()
        site.age(YEARS * 365.25 - site.days)

        for node in cluster.nodes:  # open connections would hide a certificate that has expired
            node.stop()
            node.start()
            await_tasks()
        cluster.raftkv("BACKUP", tmp_path / "backup", "--profile", cluster[1].root / "etc/raftkv/backup")
        names = {each.name for each in diagnose(cluster.client(), production=True).findings}
        assert names.isdisjoint({"certificate", "client_certificate", "locked_out", "revocation_list"})
        (tmp_path / "stop").touch()
        assert (producer.process.wait(60), worker.process.poll(), changes_of_cas) == (0, None, 1)
        assert "client.pem expires on" in worker.output() + producer.output()
