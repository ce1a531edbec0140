"""A program that prints how many Python functions its threads call for one operation. Arguments: the name of a
scenario, the node's address, and the address through which it is reached."""

import asyncio
import sys
import time
from statistics import median_low

from benchmarks.python_calls import counter
from raftkv import AsyncClient, Client
from raftkv.common.rpc import stream
from raftkv.common.rpc.sockets.connecting import connect

OPTIONS = {"timeout": 60, "transport": "builtin"}


def usual_calls(operation):
    """Connecting, a renewal or a busy machine add calls to some operations."""

    def total():
        return sum([count for name, count in counter.counts().items() if name.startswith(("client/", "rpc/"))])

    totals, until = [], time.monotonic() + 1
    while len(totals) < 30 or time.monotonic() < until:
        before = total()
        operation()
        totals.append(total() - before)
    return median_low(totals)


def write(address):
    with Client(address, **OPTIONS) as client:
        return usual_calls(lambda: client.set("key", "value"))


def write_under_a_lock(address):
    with Client(address, **OPTIONS) as client, client.lock("held", ttl=600):
        return usual_calls(lambda: client.set("key", "value"))


def list_keys(address):
    """This takes no exchange."""
    with Client(address, **OPTIONS) as client:
        return usual_calls(lambda: client.keys("none"))


def write_in_a_task(address):
    run, client = asyncio.new_event_loop().run_until_complete, AsyncClient(address, **OPTIONS)
    try:
        return usual_calls(lambda: run(client.set("key", "value")))
    finally:
        run(client.close())


if __name__ == "__main__":
    scenario, address, link = sys.argv[1:]
    host, _, port = link.rpartition(":")
    stream.set_dialer(lambda _, seconds: connect((host, int(port)), seconds), None)
    counter.start()
    print(globals()[scenario](address))
    sys.settrace(None)
