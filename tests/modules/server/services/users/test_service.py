"""Changes of users and roles reach all members of a cluster."""

import random
from contextlib import ExitStack, closing
from dataclasses import replace

from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.harness.etcd.comparison import Server
from tests.support.auth_requests import random_auth_request
from tests.support.long_tests import slow_test
from tests.support.nodes import QUICK, STEADY, Members, stalled
from tests.support.processes import wait_until

ROOT = [rpc.AuthUserAddRequest(name="root", password="p"), rpc.AuthUserGrantRoleRequest(user="root", role="root")]


def ask(server, request):
    """Ask until the cluster has a leader that responds: a busy machine causes elections."""

    def responses():
        response = server.ask(request)
        return None if isinstance(response, tuple) and "UNAVAILABLE" in str(response[0]) else [response]

    return wait_until(responses, "a response", seconds=60)[0]


def ask_as_root(server, request):
    """Ask once more with a new token if the old one has ended: `p` and `q` are the passwords of the random requests."""
    response = ask(server, request)
    if isinstance(response, tuple) and response[1] in (
        "etcdserver: user name is empty",
        "etcdserver: invalid auth token",
    ):
        server.token = ""
        for password in ("p", "q"):
            found = ask(server, rpc.AuthenticateRequest(name="root", password=password))
            server.token = server.token if isinstance(found, tuple) else found.token
        response = ask(server, request)
    return response


def test_followers_apply_a_change_of_users_without_waiting_for_a_heartbeat(tmp_path):
    with closing(Members(tmp_path, 3, replace(STEADY, election_timeout=60.0, bcrypt_cost=4))) as members:
        members.start()
        leader = members.elect(1)
        with stalled(leader):
            leader._replica.raft.role.heartbeat_due += 3600
        with closing(Server(members.addresses[1])) as server:
            ask(server, ROOT[0])
        nodes = members.nodes.values()
        wait_until(lambda: all("root" in node.state.auth.users for node in nodes), "all have the user", seconds=20)


@slow_test
def test_members_have_the_same_users_after_random_requests(tmp_path):
    rng = random.Random(5)
    members = Members(tmp_path, 3, replace(QUICK, bcrypt_cost=4))
    members.start()
    with ExitStack() as opened:
        opened.callback(members.close)
        members.wait_until_settled()
        servers = {id: opened.enter_context(closing(Server(address))) for id, address in members.addresses.items()}
        stopped = members.followers()[0].host.membership.me
        was_enabled = 0
        for number in range(90):
            if number == 30:
                members.stop(stopped)
            elif number == 60:
                members.start(stopped)
            request = ROOT[number] if number < len(ROOT) else random_auth_request(rng)[1]
            if isinstance(request, rpc.AuthUserAddRequest) and request.name == "root":
                request.ClearField("options")  # else nobody could log in
                request.password = "p"
            ask_as_root(servers[rng.choice(list(members.nodes))], request)
            was_enabled += members.leader().state.auth.enabled
        members.wait_until_equal()
        assert members.leader().state.auth.revision > 20
        assert was_enabled
    assert not any(members.failures.values())
