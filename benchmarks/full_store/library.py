"""The methods of the client, and of the objects that it returns. `AsyncClient` sends the same requests."""

import threading
from itertools import islice
from typing import Any, Final

from benchmarks.full_store.shop import ENDS_SECURITY, NEEDS_MEMBERS, Call, Shop, Table, unused_address, use
from raftkv import Client, Delete, Exists, Get, Put


def _connect(shop: Shop) -> None:
    with Client(shop.url) as client:
        client.get("shop/k")


def _old_page(shop: Shop) -> None:
    revision = shop.client.put("shop/k", "1")
    shop.events["00000001"] = 1
    shop.client.range(prefix="shop/events/", limit=10, descending=True, revision=revision)


def _page_before_many_changes(shop: Shop) -> None:
    revision = shop.client.range(prefix="shop/flags/").revision
    shop.client.range(prefix="shop/events/", limit=10, revision=revision - revision // 20)


def _watch(shop: Shop) -> None:
    with shop.client.watch(prefix="shop/", revision=shop.client.put("shop/k", "1")) as watch:
        watch.next()


def _refresh(mirror: Any) -> None:
    with mirror:
        mirror.refresh()


def _write_as_holder(shop: Shop, holder: Any) -> None:
    holder.set("shop/guarded", "1")
    holder.delete("shop/guarded")
    shop.client.transaction(holder, Get("shop/k"))


def _hold_lock(shop: Shop) -> None:
    lock = shop.client.lock("shop/lock")
    with lock:
        _write_as_holder(shop, lock)


def _hold_job(shop: Shop) -> None:
    shop.backlog.put(1)
    with shop.backlog.take() as job:
        _write_as_holder(shop, job)


def _lead(shop: Shop) -> None:
    election = shop.client.election("shop/election")
    election.campaign("a")
    election.proclaim("b")
    election.leader()
    next(iter(election.observe()))
    _write_as_holder(shop, election)
    election.resign()


def _every(shop: Shop) -> None:
    shop.run_schedule(name := f"shop/schedules/{next(shop.numbers)}")
    _forget_schedule(shop, name)


def _cron(shop: Shop) -> None:
    stop = threading.Event()
    shop.client.cron(name := f"shop/schedules/{next(shop.numbers)}", "* * * * * *", stop.set, stop=stop)
    _forget_schedule(shop, name)


def _forget_schedule(shop: Shop, name: str) -> None:
    """Otherwise the rows that list the schedules would find more of them in the full store."""
    shop.client.delete(f"{name}/.schedule")


def _work(shop: Shop, queue: Any) -> None:
    stop = threading.Event()
    shop.backlog.put(1)
    queue.work(lambda _: stop.set(), stop=stop)


def _fail_job(shop: Shop) -> None:
    queue = shop.client.queue("shop/mails")
    id = queue.put(1, ordering_key="anna")
    queue.take().fail("no such address")
    del queue.failed[id]


def _clear_queue(shop: Shop) -> None:
    queue = shop.client.queue("shop/mails")
    queue.put(1)
    queue.clear()


def _retry_queue(shop: Shop) -> None:
    queue = shop.client.queue("shop/mails")
    queue.cancel(queue.put(1), force=True)
    queue.retry_all()
    queue.clear()


def _change_user(shop: Shop) -> None:
    users = shop.admin.users
    users.add("anna", "old")
    users.set_password("anna", "new")
    users.grant("anna", "shop")
    users.revoke("anna", "shop")
    users.remove("anna")


def _change_role(shop: Shop) -> None:
    users = shop.admin.users
    users.add_role("readers")
    users.allow("readers", "read", prefix="shop/")
    users.forbid("readers", prefix="shop/")
    users.remove_role("readers")


def _change_members(shop: Shop) -> None:
    member = next(shop.numbers)
    shop.admin.add_member(member, unused_address())
    shop.admin.remove_member(member)


_SMALL: Final[dict[str, Call]] = {
    "set": lambda shop: shop.client.set("shop/k", "1"),
    "set: with a TTL": lambda shop: shop.client.set("shop/seen", "1", ttl=600),
    "set_async": lambda shop: shop.client.set_async("shop/k", "1").result(),
    "set_if_absent": lambda shop: shop.client.set_if_absent("shop/k", "1"),
    "set_if_absent_async": lambda shop: shop.client.set_if_absent_async("shop/k", "1").result(),
    "compare_and_set": lambda shop: shop.client.compare_and_set("shop/k", "1", "1"),
    "compare_and_set_async": lambda shop: shop.client.compare_and_set_async("shop/k", "1", "1").result(),
    "put: with the shared lease": lambda shop: shop.client.put("shop/leased/0", "1", lease=shop.lease),
    "update": lambda shop: shop.client.update("shop/updated", lambda _: str(next(shop.numbers))),
    "incr": lambda shop: shop.client.incr("shop/count"),
    "incr_async": lambda shop: shop.client.incr_async("shop/count").result(),
    "incr_existing": lambda shop: shop.client.incr_existing("shop/flags/b"),
    "incr_window": lambda shop: shop.client.incr_window("shop/window", 600),
    "expire": lambda shop: shop.client.expire("shop/seen", 600),
    "set_many": lambda shop: shop.client.set_many({"shop/k": "1"}),
    "delete": lambda shop: shop.client.delete(shop.temporary_key()),
    "delete_async": lambda shop: shop.client.delete_async(shop.temporary_key()).result(),
    "delete_prefix: one key": lambda shop: shop.client.delete_prefix(shop.temporary_key()),
    "transaction": lambda shop: shop.client.transaction(Exists("shop/k"), Put("shop/k", "1")),
    "transaction: two small prefixes": lambda shop: shop.client.transaction(
        then=[Get(prefix="shop/flags/"), Delete(prefix=shop.temporary_key())]
    ),
    "get": lambda shop: shop.client.get("shop/k"),
    "get_async": lambda shop: shop.client.get_async("shop/k").result(),
    "get_many": lambda shop: shop.client.get_many(["shop/k", "shop/seen"]),
    "exists": lambda shop: shop.client.exists("shop/k"),
    "entry": lambda shop: shop.client.entry("shop/k"),
    "ttl": lambda shop: shop.client.ttl("shop/seen"),
    "keys: three": lambda shop: shop.client.keys("shop/flags/"),
    "keys_async: three": lambda shop: shop.client.keys_async("shop/flags/").result(),
    "items: three": lambda shop: shop.client.items("shop/flags/"),
    "scan: the oldest ten": lambda shop: [*islice(shop.client.scan("shop/events/"), 10)],
    "range: the oldest ten": lambda shop: shop.client.range(prefix="shop/events/", limit=10),
    "range: the newest ten": lambda shop: shop.client.range(prefix="shop/events/", limit=10, descending=True),
    "range: the newest ten at an earlier revision": _old_page,
    "usage: three keys": lambda shop: shop.client.usage("shop/flags/"),
    "quotas": lambda shop: shop.client.quotas(),
    "set_quota: an existing one": lambda shop: shop.admin.set_quota("shop/", (1 << 30) + next(shop.numbers)),
    "watch, Watch.next, Watch.close": _watch,
    "mirror, Mirror.refresh, Mirror.close": lambda shop: _refresh(shop.client.mirror("shop/flags/")),
    "view: len of three": lambda shop: len(shop.flags),
    "view: len of all events": lambda shop: len(shop.events),
    "view: bool": lambda shop: bool(shop.events),
    "View.get": lambda shop: shop.events.get("00000001"),
    "View.keys": lambda shop: list(shop.flags.keys()),
    "View.items, View.values": lambda shop: (shop.flags.items(), shop.flags.values()),
    "View.update": lambda shop: shop.flags.update(a=1),
    "View.setdefault, View.pop": lambda shop: (shop.events.setdefault("a", 1), shop.events.pop("a")),
    "View.popitem, View.set": lambda shop: shop.events.set(*shop.events.popitem()),
    "View.clear: one key": lambda shop: shop.client.view(shop.temporary_key()).clear(),
    "View.mirror, ViewMirror.refresh, ViewMirror.close": lambda shop: _refresh(shop.flags.mirror()),
    "lease, Lease.grant, Lease.revoke": lambda shop: use(shop.client.lease()),
    "lock, Lock.acquire, Lock.release": lambda shop: use(shop.client.lock("shop/lock")),
    "Lock.set, Lock.delete, Lock.compare": _hold_lock,
    "read_lock": lambda shop: use(shop.client.read_lock("shop/shared")),
    "write_lock": lambda shop: use(shop.client.write_lock("shop/shared")),
    "semaphore, Semaphore.acquire, Semaphore.release": lambda shop: use(shop.client.semaphore("shop/pool", 3)),
    "election, Election.campaign, Election.proclaim, Election.leader, Election.observe, Election.set, "
    "Election.delete, Election.compare, Election.resign": _lead,
    "run_once": lambda shop: shop.client.run_once(f"shop/once/{next(shop.numbers)}", int),
    "every": _every,
    "cron": _cron,
    "schedules": lambda shop: shop.client.schedules(),
    "queue, Queue.put, Queue.take, Job.ack": lambda shop: (shop.backlog.put(1), shop.backlog.take().ack()),
    "Queue.work": lambda shop: _work(shop, shop.backlog),
    "QueueGroup.work": lambda shop: _work(shop, shop.client.queue_group(["shop/mails", "shop/backlog"])),
    "Queue.putting": lambda shop: shop.client.transaction(then=shop.backlog.putting(1, priority=1)),
    "Queue.cancel": lambda shop: shop.backlog.cancel(shop.backlog.put(1, delay=600)),
    "Job.acking": lambda shop: (shop.backlog.put(1), shop.client.transaction(then=shop.backlog.take().acking())),
    "Job.fail": _fail_job,
    "Queue.job": lambda shop: shop.backlog.job("00000000"),
    "Queue.wait": lambda shop: shop.backlog.wait(shop.failed_job()),
    "Queue.pause, Queue.resume": lambda shop: (shop.backlog.pause(), shop.backlog.resume()),
    "Queue.set_limits": lambda shop: (shop.backlog.set_limits(running=4, per_second=50), shop.backlog.set_limits()),
    "Queue.count": lambda shop: shop.backlog.count(),
    "Queue.stats": lambda shop: shop.backlog.stats(),
    "Queue.retry": lambda shop: shop.backlog.retry(shop.failed_job()),
    "Queue.failure": lambda shop: shop.backlog.failure("00000000"),
    "Queue.failed: bool": lambda shop: bool(shop.backlog.failed),
    "Queue.retry_all: one job": _retry_queue,
    "Queue.clear: one job": _clear_queue,
    "Job.set, Job.delete, Job.compare": _hold_job,
    "queue_group, QueueGroup.take, Job.release": lambda shop: (
        shop.backlog.put(1),
        shop.client.queue_group(["shop/mails", "shop/backlog"]).take().release(),
    ),
    "queues": lambda shop: shop.client.queues(),
    "status": lambda shop: shop.client.status(),
    "members": lambda shop: shop.client.members(),
    "close: a new client": _connect,
    "Users.all, Users.roles": lambda shop: (shop.admin.users.all(), shop.admin.users.roles()),
    "Users.is_enabled, Users.enable": lambda shop: (shop.admin.users.is_enabled(), shop.admin.users.enable()),
    "Users.add, Users.set_password, Users.grant, Users.revoke, Users.remove": _change_user,
    "Users.add_role, Users.allow, Users.forbid, Users.remove_role": _change_role,
    "add_member, remove_member": _change_members,
}
_LARGE: Final[dict[str, Call]] = {
    "keys: all events": lambda shop: shop.client.keys("shop/events/"),
    "range: ten keys, before the last 5% of all writes": _page_before_many_changes,
    "Queue.failed: len": lambda shop: len(shop.backlog.failed),
    "usage: all keys": lambda shop: shop.client.usage(),
    "set_quota: a new one": lambda shop: (shop.admin.set_quota("new/", "1MiB"), shop.admin.set_quota("new/", None)),
    "backup": lambda shop: shop.admin.backup(shop.cluster.directory / f"backup-{next(shop.numbers)}"),
}
_LEFT_OUT: Final = {
    "transfer_leadership": NEEDS_MEMBERS,
    "Users.disable": ENDS_SECURITY,
    "Mirror.get, Mirror.items, Mirror.keys, Mirror.values, ViewMirror.get, ViewMirror.items, ViewMirror.keys, "
    "ViewMirror.values, Lock.locked": "sends no request",
}
TABLE: Final = Table("method", _SMALL, _LARGE, _LEFT_OUT)
