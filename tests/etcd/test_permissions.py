"""Users may do the same as in etcd: the same random requests get the same responses, and the same refusals."""

import os
import random
import shutil
import subprocess
from contextlib import ExitStack, closing

import pytest

from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.harness.etcd.comparison import ETCD, Reference, Server
from tests.modules.server.api.auth.test_random_requests import LETTERS, Requests
from tests.support.long_tests import LONG, slow_test
from tests.support.processes import Cluster

SETTINGS = {"BCRYPT_COST": 4}


def users_with_permissions(rng):
    """Requests that create root, a user `u` with some permissions, and two leases with keys."""
    yield rpc.AuthUserAddRequest(name="root", password="p")
    yield rpc.AuthUserGrantRoleRequest(user="root", role="root")
    yield rpc.AuthUserAddRequest(name="u", password="p")
    yield rpc.AuthRoleAddRequest(name="r")
    yield rpc.AuthUserGrantRoleRequest(user="u", role="r")
    for _ in range(4):
        given = Requests(rng).range()
        yield rpc.AuthRoleGrantPermissionRequest(name="r", perm={"permType": rng.randrange(3), **given})
    for lease in (1, 2):
        yield rpc.LeaseGrantRequest(ID=lease, TTL=600)
        yield rpc.PutRequest(key=rng.choice(LETTERS).encode(), lease=lease)
    yield rpc.AuthEnableRequest()


def transaction(requests):
    """Without the parts whose rights etcd 3.4 does not check: nested transactions, and the lease and the previous value
    of a put."""
    request = requests.transaction(depth=0)
    for op in (*request.success, *request.failure):
        if op.HasField("request_put"):
            op.request_put.ClearField("lease")
            op.request_put.ClearField("prev_kv")
    return request


@pytest.mark.skipif(ETCD is None, reason="etcd is not installed")
@pytest.mark.parametrize("seed", range(30 if LONG else 1))
@slow_test
def test_user_gets_the_same_responses_as_from_etcd(seed, tmp_path):
    rng = random.Random(seed)
    with Cluster(tmp_path, 1, SETTINGS, is_forked=True) as cluster, ExitStack() as opened:
        cluster.start()
        servers = [opened.enter_context(closing(each)) for each in (Reference(), Server(cluster.addresses[0]))]

        def compare(request):
            theirs, ours = (server.ask(request) for server in servers)
            assert theirs == ours, request
            return theirs

        for request in users_with_permissions(rng):
            compare(request)
        for server in servers:
            server.token = server.ask(rpc.AuthenticateRequest(name="u", password="p")).token
        requests, refused = Requests(rng), 0
        for _ in range(300 if LONG else 100):
            request = rng.choice([requests.put, requests.deletion, lambda: transaction(requests)])()
            if rng.random() < 0.3:
                request = rpc.RangeRequest(**requests.range())
            refused += isinstance(compare(request), tuple)
        assert seed or refused > 10  # other seeds may give the user all rights, or none


@pytest.mark.skipif(shutil.which("etcdctl") is None, reason="etcdctl is not installed")
def test_etcdctl_logs_in_with_a_name_and_a_password(tmp_path):
    with Cluster(tmp_path, 1, SETTINGS, is_forked=True) as cluster:
        cluster.start()

        def run(words, user=""):
            command = [
                "etcdctl",
                "--endpoints",
                cluster.addresses[0],
                *(["--user", user] if user else []),
                *words.split(),
            ]
            done = subprocess.run(command, env={**os.environ, "ETCDCTL_API": "3"}, capture_output=True, text=True)
            return done.stdout.strip() if done.returncode == 0 else done.stderr.strip().rpartition("etcdserver: ")[2]

        for words in (
            "user add root:p",
            "user grant-role root root",
            "role add r",
            "role grant-permission r readwrite a/ --prefix=true",
            "user add ann:a",
            "user grant-role ann r",
            "auth enable",
        ):
            run(words)
        assert run("put a/1 v") == "user name is empty"
        assert run("put a/1 v", "ann:a") == "OK"
        assert run("put b v", "ann:a") == "permission denied"
        assert run("lock a/lock echo held", "ann:a") == "held"
        assert run("endpoint health", "ann:a") == ""  # it reads a key that ann may not
        assert run("user list", "ann:a") == "permission denied"
        assert run("user list", "root:p") == "ann\nroot"
