"""Large requests take turns. tests/modules/server/node/test_clients_of_small_node.py tries this with a node."""

import random
from concurrent.futures import ThreadPoolExecutor

import grpc

from raftkv.common.rpc.connection import RpcMethod
from raftkv.common.rpc.counting.limits import LargeRequestLimiter, Loan, RequestTicket
from raftkv.common.rpc.messages import HEAD_BYTES
from raftkv.common.rpc.server import RpcServer
from raftkv.common.rpc.sockets.listening import ServerSockets
from raftkv.common.system.threads import failures_to
from tests.support.processes import wait_until


class Bench:
    def __init__(self):
        self.limiter = LargeRequestLimiter(limit=100, window=10, queue_limit=lambda: 200, submit=lambda start: start())
        self.started = []

    def enter(self, name, size, is_complete=False):
        ticket = RequestTicket(size, size if is_complete else 10, is_complete, lambda: self.started.append(name))
        if not self.limiter.enter(ticket):
            return None
        self.started += [name] * ticket.is_admitted_at_once
        return ticket


def test_two_requests_of_any_size_are_admitted_and_the_others_follow_in_order():
    bench = Bench()
    first, _, _, _ = (bench.enter(name, size) for name, size in zip("abcd", (1000, 1000, 1000, 1), strict=True))
    assert bench.started == ["a", "b"]
    bench.limiter.leave(first)
    bench.limiter.leave(first)
    assert bench.started == ["a", "b", "c"]


def test_complete_requests_do_not_wait_for_arriving_ones_but_hold_them_back():
    bench = Bench()
    arriving = [bench.enter("arriving", 1000) for _ in range(2)]
    complete = [bench.enter("complete", 90, is_complete=True) for _ in range(5)]
    assert bench.started == ["arriving"] * 2 + ["complete"] * 2
    assert [ticket is not None for ticket in complete] == [True] * 4 + [False]
    for ticket in arriving:
        bench.limiter.leave(ticket)
    bench.enter("later", 20)
    bench.limiter.leave(complete[0])
    assert bench.started[4:] == ["complete"]
    bench.limiter.leave(complete[1])
    assert bench.started[4:] == ["complete", "complete", "later"]


def test_loans_share_an_allowance_and_shrink_only_by_what_has_arrived():
    limiter = Bench().limiter
    first, second = Loan(), Loan()
    assert [limiter.resize(first, size, now=0) for size in (10, 30, 90)] == [20, 60, 20]
    assert limiter.resize(second, 1000, now=0) == 50
    assert limiter.resize(first, 1000, now=0) == -25
    assert limiter.resize(first, 5, now=60) == -5  # it has been silent
    limiter.repay(first)
    assert limiter.resize(second, 1000, now=0) == 50


def test_slow_streams_leave_the_allowance_to_a_busy_one():
    window = 64 << 10
    limiter = LargeRequestLimiter(4 << 20, window, lambda: 0, lambda start: start())
    slow, busy = [Loan() for _ in range(50)], Loan()
    for minute in range(1, 61):
        for loan in slow:
            limiter.resize(loan, (window + loan.size) // 2, now=60 * minute)
    for round_trip in range(10):
        limiter.resize(busy, window + busy.size, now=3600 + 0.06 * round_trip)
    assert busy.size > 3 << 20


def test_streams_whose_receivers_hold_requests_of_mixed_sizes_all_finish():
    class Holding:
        def __init__(self, call):
            self.call = call

        def received(self, data):
            self.call.hold(len(data) + HEAD_BYTES)
            later.submit(self.respond, len(data))

        def respond(self, size):
            self.call.release(size + HEAD_BYTES)
            self.call.send(b"%d" % size)

        def closed(self):
            later.submit(self.call.finish)

    seed = random.randrange(1 << 32)
    print("seed", seed)
    choose = random.Random(seed).choice
    bugs = []
    limiter = LargeRequestLimiter(1 << 20, 1 << 16, lambda: 1 << 20, lambda work: server.default_loop.submit(work))
    method = lambda _: RpcMethod(Holding, server.default_loop)  # noqa: E731
    sockets = ServerSockets()
    address = f"127.0.0.1:{sockets.listen('127.0.0.1:0')}"
    with failures_to(bugs.append):
        server = RpcServer(sockets, method, bugs.append, 8 << 20, 100, 100, run_queued=lambda: None, limiter=limiter)
    server.start()
    sizes = [[choose([0, 9, 30_000, 65_531, 65_532, 70_000, 400_000]) for _ in range(30)] for _ in range(10)]
    try:
        with ThreadPoolExecutor(1) as later, grpc.insecure_channel(address) as channel:
            calls = [channel.stream_stream("/Test/Holding")(map(bytes, each), 60) for each in sizes]
            assert [[*map(int, call)] for call in calls] == sizes
        wait_until(
            lambda: server.usage()["arriving_bytes"][0] == limiter.usage()[0] == 0, "nothing is counted any more"
        )
    finally:
        server.go_away()
        server.close()
    assert not bugs
