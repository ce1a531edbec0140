"""The application whose calls are measured, and its keys."""

import hashlib
import itertools
import threading
from collections.abc import Callable, Iterable, Mapping
from contextlib import AbstractContextManager, ExitStack
from typing import Any, Final, NamedTuple

from raftkv import Put
from tests.support.ports import free_ports_in_a_row
from tests.support.secured_cluster import SecuredCluster

TIMEOUT_S: Final = 120
_TTL_S: Final = 7200
_IN_FLIGHT: Final = 5000
_IN_TRANSACTION: Final = 100


class Shop:
    """A user on a secured node. shop/flags/ always has three keys, and `fill` lets the other prefixes grow."""

    def __init__(self, cluster: SecuredCluster, stack: ExitStack) -> None:
        self.cluster = cluster
        self.stack = stack
        [self.node] = cluster.nodes
        self.url = f"raftkv://?profile={cluster.add_app('shop', '1GiB')}&timeout={TIMEOUT_S}"
        self.admin = cluster.client(TIMEOUT_S)
        self.client = client = cluster.client(TIMEOUT_S, "shop")
        self.flags = client.view("shop/flags/")
        self.events = client.view("shop/events/")
        self.backlog = client.queue("shop/backlog")
        self.lease = stack.enter_context(client.lease(_TTL_S))
        self.numbers = itertools.count(100)
        self.flags.update(a=1, b=2, c=3)
        self.events.update({f"{number:08}": 1 for number in range(10)})
        for number in range(10):
            client.set(f"shop/backlog/.failed/{number:08}", "1")
        for number in range(10):
            self.run_schedule(f"shop/reports/{number}")
        self.admin.users.add("visitor", "secret")
        self.admin.users.add_role("shop")
        self.admin.users.allow("shop", "read", prefix="shop/")
        self.admin.users.grant("visitor", "shop")

    def fill(self, keys: int) -> None:
        """Add so many keys: 5% jobs, 1% failed jobs, 2% with a shared lease, 46% events, and 46% with a TTL."""
        percent = keys // 100
        for first in range(0, 2 * percent, _IN_TRANSACTION):
            numbers = range(first, first + _IN_TRANSACTION)
            self.admin.transaction(then=[Put(f"shop/leased/{number}", "1", lease=self.lease) for number in numbers])
        for _ in range(0, 5 * percent, _IN_TRANSACTION):
            self.client.transaction(then=[self.backlog.putting(1) for _ in range(_IN_TRANSACTION)])
        self._set_all(f"shop/backlog/.failed/{number:08}" for number in range(percent))
        self._set_all(f"shop/events/{number:08}" for number in range(46 * percent))
        names = (hashlib.sha256(b"%d" % number).hexdigest()[:32] for number in range(46 * percent))
        self._set_all((f"shop/sessions/{name}" for name in names), _TTL_S)

    def _set_all(self, keys: Iterable[str], ttl: int | None = None) -> None:
        for some in itertools.batched(keys, _IN_FLIGHT):
            for write in [self.admin.set_async(key, "1", ttl) for key in some]:
                write.result()

    def run_schedule(self, name: str) -> None:
        """Make the first run of a schedule, which leaves its record."""
        stop = threading.Event()
        self.client.every(name, _TTL_S, stop.set, stop=stop)

    def temporary_key(self) -> str:
        """Write the only key with the prefix shop/tmp/."""
        self.client.set("shop/tmp/a", "1")
        return "shop/tmp/a"

    def failed_job(self) -> str:
        """Add a failed job to the backlog, and return its id."""
        id = f"failed-{next(self.numbers)}"
        self.client.set(f"shop/backlog/.failed/{id}", "1")
        return id


type Call = Callable[[Shop], object]


class Table(NamedTuple):
    """The name of a row lists the methods that it calls, separated by commas. A remark may follow after a colon."""

    title: str
    small: Mapping[str, Call]
    """The calls that concern only a few keys."""
    large: Mapping[str, Call]
    """The calls that have to visit the whole store, or a large range."""
    left_out: Mapping[str, str]
    """Why the remaining methods are not measured."""

    def methods(self) -> set[str]:
        rows = [*self.small, *self.large, *self.left_out]
        return {method for row in rows for method in row.partition(":")[0].split(", ")}


NEEDS_MEMBERS: Final = "needs a second running member"
ENDS_SECURITY: Final = "would turn off the users with which the other rows are measured"


def use(context: AbstractContextManager[Any]) -> None:
    with context:
        pass


def unused_address() -> str:
    return f"127.0.0.1:{free_ports_in_a_row(3)}"
