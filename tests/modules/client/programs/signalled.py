"""Interrupts a client's calls with real signals, and checks after each that another thread can use the client.

Arguments: the number of signals, a seed, and the client's arguments as JSON. It prints how many signals have struck
an exchange.
"""

import _thread
import faulthandler
import json
import os
import random
import signal
import sys
import traceback
from concurrent.futures import ThreadPoolExecutor

from raftkv import Client
from tests.support.processes import wait_until

in_exchange = []


class TimeLimit(Exception):
    pass


def interrupt(call, seconds):
    """Repeat the call until a signal has come. Returns False if its exception was ignored, as in a finalizer."""

    def on_alarm(_, frame):
        callers = {each.f_code.co_name for each, _ in traceback.walk_stack(frame)}
        in_exchange.append("_attend" not in callers and "exchange" in callers and bool({"_locked", "wait"} & callers))
        armed.clear()
        raise TimeLimit

    armed = [True]
    signal.signal(signal.SIGALRM, on_alarm)
    try:
        signal.setitimer(signal.ITIMER_REAL, seconds)
        while armed:
            call()
    except TimeLimit:
        return True
    return False


def main(signals, rng, arguments):
    def count():
        begun.append(None)
        client.incr("count")
        acknowledged.append(None)

    def hold():
        with client.lock(f"lock-{rng.random()}") as lock:
            lock.lost.wait(0)

    begun, acknowledged, descriptors = [], [], len(os.listdir("/dev/fd"))
    calls = [lambda: client.get("key")] * 12 + [count] * 5 + [hold] * 2 + [lambda: client.set("large", bytes(100_000))]
    with Client(**arguments, timeout=60) as client, ThreadPoolExecutor(1) as other:
        client.set("key", "value")
        for call in calls:  # an interrupted import is beyond the client's control
            call()
        while signals:
            signals -= interrupt(rng.choice(calls), rng.uniform(0.00001, 0.001))
            faulthandler.dump_traceback_later(90, exit=True)
            assert other.submit(client.get, "key").result() == b"value"
        assert len(acknowledged) <= client.incr("count", 0) <= len(begun)
    wait_until(lambda: not _thread._count(), "no thread waits for a lock")
    wait_until(lambda: len(os.listdir("/dev/fd")) <= descriptors + 5, "the discarded connections are closed")
    print(sum(in_exchange))


if __name__ == "__main__":
    main(int(sys.argv[1]), random.Random(int(sys.argv[2])), json.loads(sys.argv[3]))
