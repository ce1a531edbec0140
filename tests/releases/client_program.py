"""Uses what the library of every release has. Arguments: a prefix for keys, a user, a password, and addresses."""

import sys

import raftkv
from raftkv import Absent, Client, NotApplied, Put


def use(client, key):
    client.set(key, "1")
    assert client.get(key) == b"1"
    assert client.compare_and_set(key, "1", "2")
    assert not client.set_if_absent(key, "3")
    for written in [client.set_async(f"{key}/{n}", "v") for n in range(10)]:
        written.result()
    assert len(client.keys(f"{key}/")) == len(client.range(f"{key}/", f"{key}0")) == 10
    with client.watch(key) as watch:
        client.update(key, lambda old: old + b"!")
        assert next(watch).value == b"2!"
    assert client.transaction([Absent(f"{key}:new")], [Put(f"{key}:new", "v")])
    with client.lock(f"{key}:lock", ttl=60) as lock:
        lock.set(key, "under the lock")
    assert client.delete(key)
    assert len(client.members()) == len(client.status()) == 3


def is_refused(client):
    try:
        client.set("forbidden", "v")
    except NotApplied as error:
        return error.code == "PERMISSION_DENIED"
    return False


if __name__ == "__main__":
    key, user, password, *addresses = sys.argv[1:]
    with Client(addresses, timeout=60, **({"user": user, "password": password} if user else {})) as client:
        use(client, key)
        assert is_refused(client) == bool(user)
    print(raftkv.__file__)
