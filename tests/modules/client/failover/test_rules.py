"""One test for each rule of failover, in virtual time. The load balancer makes the worst choices.

Member 1 leads at first, and member 2 is its successor."""

import pytest

from raftkv.client.arguments import TTL_S
from raftkv.client.discovery.race import MAX_CANDIDATES
from raftkv.common.protocol.operations import Code
from raftkv.common.protocol.versions import CORRECTIONS_VERSION, ORDER_VERSION
from tests.modules.client.failover.members import DEPOSED_AFTER_S
from tests.modules.client.failover.network import BALANCED_ROUTES
from tests.modules.client.failover.process import simulated_process

CALLS = "ServeClientStream"
RENEWAL_S = TTL_S * 2 / 3 - 0.2
"""A renewal has to succeed within this time, or the lock is lost."""


@pytest.fixture(params=BALANCED_ROUTES)
def process(request):
    with simulated_process(request.param) as process:
        yield process
        assert process.failures == []


def route(process, **choices):
    """The next streams of each kind go to these members, and all further ones to the last of them."""
    methods = {"status": "Status", "calls": CALLS, "watches": "Watch"}
    for kind, ids in choices.items():
        process.network.next_choices[methods[kind]] = ids + ids[-1:] * 1000


def writes_within(process, client, seconds):
    count = len(client.write_times)
    client.start(client.write())
    process.run(seconds)
    return len(client.write_times) > count


def connected(process, *, status, calls):
    """Return a new client, whose search and whose calls the balancer has given to these members."""
    route(process, status=[status], calls=[calls])
    client = process.add_client()
    assert writes_within(process, client, 1)
    return client


def hang_leader(process):
    process.members[1].hang_disk_unreported()
    process.run(2)


def opened(process, method, since):
    return [
        each for each in process.network.streams if each.method == method and each.member and each.opened_at >= since
    ]


# ---- calls -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("raised_after_s", [0, 0.7])
def test_call_that_needs_a_later_version_asks_whether_the_cluster_has_it_by_now(process, raised_after_s):
    """A leader of 2.0.0 records the earlier version until all members have reported theirs."""
    process.members.state_version = CORRECTIONS_VERSION
    client = connected(process, status=1, calls=1)
    process.after(raised_after_s, setattr, process.members, "state_version", ORDER_VERSION)
    client.start(client.write(Code.PAUSE_QUEUE))
    process.run(2)
    assert len(client.write_times) == 2


@pytest.mark.parametrize("found_by_neighbour", [2, 1], ids=["new-leader", "former-leader"])
def test_success_of_another_client_does_not_vouch_for_a_hung_leader(process, found_by_neighbour):
    client = connected(process, status=1, calls=1)
    hang_leader(process)
    neighbour = connected(process, status=found_by_neighbour, calls=2)
    neighbour.start(neighbour.keep_writing(pause_s=0.05))
    route(process, status=[2])
    assert writes_within(process, client, 2)


def test_client_behind_a_proxy_leaves_a_deposed_leader_at_once_and_does_not_return():
    with simulated_process("grpc-proxy") as process:
        client = connected(process, status=1, calls=1)
        route(process, calls=[1, 1, 2])
        process.members[1].hang_disk()
        assert writes_within(process, client, DEPOSED_AFTER_S + 0.7)
        assert process.failures == []


def test_client_that_leaves_a_deposed_leader_waits_for_a_slow_handshake():
    with simulated_process("grpc-proxy") as process:
        client = connected(process, status=1, calls=1)
        process.run(4)
        assert writes_within(process, client, 1)
        began = process.world.now
        route(process, calls=[2])
        process.members[1].hang_disk()
        process.after(DEPOSED_AFTER_S, setattr, process.network, "round_trip_s", 0.5)
        assert writes_within(process, client, RENEWAL_S)
        assert len(opened(process, CALLS, began)) == 1


def test_new_client_that_finds_the_leader_but_connects_to_the_former_one_leaves_it(process):
    hang_leader(process)
    route(process, status=[2], calls=[1, 2])
    assert writes_within(process, process.add_client(), 2)


def test_client_keeps_asking_while_the_former_leader_claims_to_lead(process):
    client = connected(process, status=1, calls=1)
    hang_leader(process)
    route(process, status=[1] * 8 + [2], calls=[2])
    assert writes_within(process, client, RENEWAL_S)


def test_former_leader_gets_no_calls_once_the_client_knows_its_successor(process):
    client = connected(process, status=1, calls=1)
    hang_leader(process)
    route(process, status=[2, 1], calls=[1])
    assert not writes_within(process, client, 4)
    route(process, status=[2], calls=[2])
    process.run(2)
    assert len(client.write_times) == 2
    assert sum(stream.requests > 1 for stream in opened(process, CALLS, 0) if stream.member.id == 1) == 1


def test_refusal_by_one_candidate_begins_no_search(process):
    client = connected(process, status=1, calls=1)
    hang_leader(process)
    began = process.world.now
    route(process, status=[2], calls=[1, 1, 2])
    assert writes_within(process, client, 1)
    assert len(opened(process, "Status", began)) == 1


def test_race_gets_past_a_frozen_follower(process):
    client = connected(process, status=1, calls=3)
    process.members[3].freeze()
    route(process, calls=[3] * 8 + [2])
    assert writes_within(process, client, RENEWAL_S)
    assert [stream.member.id for stream in opened(process, CALLS, 0) if not stream.is_over] == [2]


@pytest.mark.parametrize("is_elected", [True, False])
def test_race_gets_past_a_frozen_leader_that_receives_all_status_calls(process, is_elected):
    client = connected(process, status=1, calls=3)
    process.members[1].freeze()
    process.run(2 if is_elected else 0.6)
    route(process, status=[1], calls=[1 if is_elected else 3, 1, 1, 1, 1, 2])
    assert writes_within(process, client, RENEWAL_S)


def test_client_reconnects_to_its_balancer_without_a_search(process):
    client = connected(process, status=1, calls=1)
    process.members[1].kill()
    process.run(2)
    began = process.world.now
    route(process, calls=[3])
    assert writes_within(process, client, 0.1)
    assert opened(process, "Status", began) == []


def test_client_does_not_race_while_the_members_respond_that_none_leads(process):
    client = connected(process, status=1, calls=1)
    for member in process.members.all:
        member.follow(0)
    assert not writes_within(process, client, 1)
    began = process.world.now
    process.run(8)
    assert opened(process, CALLS, began) == []


def test_client_follows_a_successor_that_responds_to_a_relayed_call_for_the_former_leader(process):
    client = connected(process, status=3, calls=1)
    hang_leader(process)
    process.network.round_trip_s = 0.12  # a second round begins before the first response, and asks for the relay
    route(process, status=[1, 2, 1], calls=[2])
    assert writes_within(process, client, 3)


def test_each_success_restores_the_short_timeout(process):
    client = connected(process, status=1, calls=1)
    for _ in range(3):
        process.network.drop_connections()
        assert writes_within(process, client, 3.5)


# ---- watches ---------------------------------------------------------------------------------------------------------


def watching(process, member):
    route(process, watches=[member])
    client = connected(process, status=1, calls=1)
    client.start(client.watch())
    client.start(client.keep_writing())
    process.run(3)
    return client


@pytest.mark.parametrize("fault", ["partition", "hang_disk", "freeze"])
def test_watch_resumes_although_the_balancer_keeps_choosing_the_failed_member(process, fault):
    client = watching(process, 3)
    getattr(process.members[3], fault)()
    route(process, watches=[3] * 8 + [2])
    process.run(15)
    assert client.longest_watch_delay_s() < 10


@pytest.mark.parametrize("method", [CALLS, "Watch"])
def test_race_keeps_only_its_newest_connections_open_and_then_only_the_winner(process, method):
    watching(process, 1)
    process.members[3].freeze()
    process.network.next_choices[method] = [3] * (MAX_CANDIDATES + 3) + [2]
    process.network.drop_connections()
    counts = []
    for _ in range(150):
        process.run(0.1)
        counts.append(sum(not stream.is_over for stream in opened(process, method, 0)))
    assert max(counts) == MAX_CANDIDATES
    assert counts[-1] == 1


def test_watch_takes_the_route_of_the_calls_although_a_status_call_has_failed_there(process):
    clients = [connected(process, status=1, calls=3) for _ in range(6)]
    process.members[1].freeze()
    process.run(0.6)
    for client in clients:
        client.start(client.keep_writing())
    process.run(5)
    route(process, watches=[2])
    for client in clients:
        client.start(client.watch())
    process.run(3)
    assert process.longest_watch_delay_s() < 1


@pytest.mark.parametrize("pause_s", [0.5, 6])
@pytest.mark.parametrize("reachable", [[3], [2, 3]])
def test_watch_reconnects_rarely_if_all_reachable_members_are_slow(process, reachable, pause_s):
    process.members[2].lag_s = process.members[3].lag_s = 5
    route(process, watches=reachable * 500)
    client = connected(process, status=1, calls=1)
    client.start(client.watch())
    client.start(client.keep_writing(pause_s))
    process.run(15)
    began = process.world.now
    process.run(40)
    assert len(opened(process, "Watch", began)) <= 10
    assert client.longest_watch_delay_s() < 6


def test_member_that_searches_its_history_for_long_gets_more_time_at_each_attempt(process):
    process.members[3].history_search_s = 7
    client = watching(process, 3)
    process.run(25)
    assert client.longest_watch_delay_s() < 2 + 4 + 8


def test_watch_begins_after_the_revision_has_fallen_below_one_that_a_member_missed(process):
    client = connected(process, status=1, calls=1)
    route(process, watches=[3])
    client.start(client.watch())
    process.members[3].partition()
    process.members.revision += 1000
    process.run(5)
    process.members.revision -= 1000
    process.members[3].recover()
    assert writes_within(process, client, 10)
    assert client.longest_watch_delay_s() < 5
