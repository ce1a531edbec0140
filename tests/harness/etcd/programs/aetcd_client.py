"""The examples in the documentation of aetcd: `aetcd_client.py ADDRESS...`."""

import asyncio
import io
import sys

import aetcd


def connect(address):
    host, port = address.split(":")
    return aetcd.Client(host=host, port=int(port), timeout=20)


async def use_keys(client, other):
    await client.put(b"ae/foo", b"bar")
    found = await other.get(b"ae/foo")
    assert (found.key, found.value, found.version) == (b"ae/foo", b"bar", 1)
    assert await client.get(b"ae/missing") is None
    assert await client.replace(b"ae/foo", b"bar", b"baz")
    assert [kv.value for kv in await client.get_prefix(b"ae/")] == [b"baz"]
    assert (await client.delete(b"ae/foo", prev_kv=True)).prev_kv.value == b"baz"
    succeeded, _ = await client.transaction(
        compare=[client.transactions.value(b"ae/key") == b"value", client.transactions.version(b"ae/key") > 0],
        success=[client.transactions.put(b"ae/key", b"success")],
        failure=[client.transactions.put(b"ae/key", b"failure")],
    )
    assert not succeeded
    assert (await other.get(b"ae/key")).value == b"failure"


async def use_watches(client, other):
    watch = await client.watch_prefix(b"ae/watched/")
    for number in range(3):
        await other.put(b"ae/watched/%d" % number, b"%d" % number)
    values = []
    async for event in watch:
        values.append(event.kv.value)
        if len(values) == 3:
            await watch.cancel()
    assert values == [b"0", b"1", b"2"]


async def use_leases_and_locks(client, other):
    lease = await client.lease(60)
    await client.put(b"ae/leased", b"1", lease)
    await lease.refresh()
    assert await lease.granted_ttl() == 60
    assert 0 < await lease.remaining_ttl() <= 60
    await lease.revoke()
    assert await other.get(b"ae/leased") is None
    async with client.lock(b"ae/lock") as lock:
        assert await lock.is_acquired()
        second = other.lock(b"ae/lock")
        assert not await second.acquire(timeout=0)
        waiting = asyncio.create_task(second.acquire(timeout=20))
    assert await waiting
    assert await second.release()


async def use_the_cluster(client):
    members = [member async for member in client.members()]
    assert len(members) == len(sys.argv) - 1
    assert (await client.status()).db_size > 0
    await client.defragment()
    file = io.BytesIO()
    await client.snapshot(file)
    assert file.getbuffer().nbytes % 512 == 32


async def main():
    async with connect(sys.argv[1]) as client, connect(sys.argv[2]) as other:
        await use_keys(client, other)
        await use_watches(client, other)
        await use_leases_and_locks(client, other)
        await use_the_cluster(client)


asyncio.run(main())
