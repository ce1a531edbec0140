"""An application sees neither the leases nor the sizes of another one."""

import json
import re
from urllib.request import Request, urlopen

import pytest

from raftkv import Client
from raftkv.testing import RaftCluster
from raftkv.tools.doctor.diagnosis import diagnose
from raftkv.tools.shell.main import main
from raftkv.wire import raft_pb2 as wire
from tests.modules.server.api.auth.members import outcome_of
from tests.modules.server.services.observation.test_schedules import CRON
from tests.support.etcd_calls import Calls
from tests.support.long_tests import slow_test
from tests.support.processes import wait_until

pytestmark = pytest.mark.builtin_transport

LEASES = {"shop": 1, "clinic": 2}
SHARED, WITHOUT_KEYS = 3, 4


@pytest.fixture(scope="module")
def cluster():
    """Each application has a lease, a queue, a schedule, and a quota that is nearly full."""
    with RaftCluster(1, users={"root": "root"}) as cluster:
        root = cluster.client(30)
        with calls_of(cluster, "root") as calls:
            for id in (*LEASES.values(), SHARED, WITHOUT_KEYS):
                calls.Lease.LeaseGrant(ID=id, TTL=3600)
        for name, lease in LEASES.items():
            root.users.add(name, name)
            root.users.add_role(name)
            root.users.allow(name, "readwrite", prefix=f"{name}/")
            root.users.grant(name, name)
            root.set_quota(f"{name}/", 100_000)
            root.put(f"{name}/own", bytes(90_000), lease)
            root.put(f"{name}/shared", "", SHARED)
            root.queue(f"{name}/mail").put("x", delay=3600)
            root.set(f"{name}/nightly/.schedule", CRON.encode())
        root.queue("clinic/short-lived").put("x")
        yield cluster


def token_of(cluster, user):
    with Calls(cluster.addresses[0]) as calls:
        return calls.Auth.Authenticate(name=user, password=user).token


def calls_of(cluster, user):
    return Calls(cluster.addresses[0], ("token", token_of(cluster, user)))


def fetch(cluster, path, token, body=None):
    request = Request(cluster.endpoints[0] + path, body, {"Authorization": token} if token else {})
    with urlopen(request, timeout=30) as response:
        return response.read().decode()


def test_user_lists_only_the_leases_whose_keys_it_may_read(cluster, capsys):
    def listed(user):
        with calls_of(cluster, user) as calls:
            return {each.ID for each in calls.Lease.LeaseLeases().leases}

    assert listed("root") >= {*LEASES.values(), SHARED, WITHOUT_KEYS}
    assert listed("shop") & {*LEASES.values(), SHARED, WITHOUT_KEYS} == {LEASES["shop"]}
    assert not listed("shop") & listed("clinic")

    as_json = json.loads(fetch(cluster, "/v3/lease/leases", token_of(cluster, "shop"), b"{}"))
    assert {int(each["ID"]) for each in as_json["leases"]} == listed("shop")
    assert main([cluster.addresses[0], "--user", "shop:shop", "-c", "LEASE LIST"]) == 0
    assert {int(line, 16) for line in capsys.readouterr().out.split()} == listed("shop")


def subjects_in(cluster, token):
    page = fetch(cluster, "/metrics", token)
    assert "etcd_server_has_leader 1" in page
    return set(re.findall(r'[{,](?:prefix|queue|schedule)="(.*?)"', page))


def test_metrics_have_only_the_series_that_the_caller_may_read(cluster):
    of_shop = {"shop/", "shop/mail", "shop/nightly"}
    everything = {*of_shop, "clinic/", "clinic/mail", "clinic/nightly", "(others)"}
    wait_until(lambda: subjects_in(cluster, token_of(cluster, "root")) >= everything, "root sees all series")
    assert subjects_in(cluster, token_of(cluster, "shop")) == of_shop
    assert "raftkv_schedules{" not in fetch(cluster, "/metrics", token_of(cluster, "shop"))


@pytest.mark.parametrize("token", ["", "invented"])
def test_metrics_without_a_user_describe_no_application(cluster, token):
    assert subjects_in(cluster, token) == set()


@pytest.mark.parametrize(("user", "quotas"), [("shop", 1), ("root", 2)])
def test_status_has_only_the_quotas_that_the_caller_may_read(cluster, user, quotas):
    request = wire.StatusRequest(examine=True).SerializeToString()
    with Calls(cluster.addresses[0]) as calls:
        _, _, reply = outcome_of(calls.channel, "/RaftNode/Status", request, token_of(cluster, user))
    metrics = wire.StatusReply.FromString(reply).examination.metrics
    assert sum(name.startswith("raftkv_quota_keys{") for name in metrics) == quotas


@slow_test
@pytest.mark.parametrize(("user", "by_command", "on_page"), [("shop", 1, 0), ("root", 2, 2)])
def test_doctor_reports_no_quota_of_another_application(cluster, user, by_command, on_page):
    with Client(cluster.addresses, 30, user=user, password=user) as client:
        assert sum(each.name == "quota_full" for each in diagnose(client).findings) == by_command
    findings = json.loads(fetch(cluster, "/doctor.json", token_of(cluster, user)))["findings"]
    assert sum(each["name"] == "quota_full" for each in findings) == on_page
