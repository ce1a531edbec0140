"""Elections, with real nodes."""

import asyncio
import threading

import pytest

from raftkv import AsyncClient, Delete, NotHeld
from tests.support.processes import wait_until


def test_one_candidate_leads(client):
    with client.election("one") as first, client.election("one") as second:
        assert first.leader() is None
        assert first.campaign("a")
        assert first.is_leader
        assert not second.campaign("b", timeout=0.05)
        assert not second.is_leader
        assert second.leader() == b"a"
        first.proclaim("a2")
        assert second.leader() == b"a2"
        first.campaign("a3")
        assert second.leader() == b"a3"
        token = first.token
        first.resign()
        assert second.campaign("b")
        assert second.token > token
        with pytest.raises(NotHeld):
            first.proclaim("a4")
    assert second.leader() is None


def test_observer_sees_each_leader(addresses):
    async def main():
        async with (
            AsyncClient(addresses) as client,
            client.election("seen") as first,
            client.election("seen") as second,
        ):
            seen = first.observe()
            assert await anext(seen) is None
            await first.campaign("a")
            assert await anext(seen) == b"a"
            await first.proclaim("b")
            assert await anext(seen) == b"b"
            waiting = asyncio.create_task(second.campaign("c"))
            while len(await client.keys("seen/")) < 2:
                await asyncio.sleep(0.002)
            await first.resign()
            assert await anext(seen) == b"c"
            assert await waiting

    asyncio.run(asyncio.wait_for(main(), 20))


def test_observer_in_a_thread_waits_for_the_next_leader(client):
    election, seen = client.election("thread"), []

    def observe():
        for value in election.observe():
            seen.append(value)
            if value == b"b":
                return

    thread = threading.Thread(target=observe)
    thread.start()
    wait_until(lambda: seen == [None], "nobody leads")
    election.campaign("a")
    wait_until(lambda: seen == [None, b"a"], "the first one leads")
    election.proclaim("b")
    thread.join(10)
    election.resign()
    assert seen == [None, b"a", b"b"]


def test_leader_is_notified_when_it_loses_its_lease(client):
    told = threading.Event()
    election = client.election("lost", ttl=60, on_lost=told.set)
    election.campaign("a")
    for place in client.keys("lost/"):
        client.delete(place)
    with pytest.raises(NotHeld):
        election.set("by-the-leader", "1")
    assert told.wait(10)
    assert not election.is_leader


def test_thread_that_campaigns_after_a_loss_does_not_hide_it_from_the_thread_that_led(client):
    def campaign_again():
        with pytest.raises(NotHeld, match="use another election object"):
            election.campaign("b")
        successor.campaign("b")

    election, successor = client.election("again", on_lost=campaign_again), client.election("again")
    election.campaign("a")
    client.transaction(then=Delete(prefix="again/"))
    wait_until(lambda: successor.is_leader, "the program leads again")
    assert not election.is_leader
    with pytest.raises(NotHeld):
        election.resign()
    assert election.leader() == b"b"
    successor.resign()


def test_thread_that_has_lost_its_leadership_can_campaign_again(client):
    with client.election("same") as election:
        election.campaign("a")
        client.transaction(then=Delete(prefix="same/"))
        assert election.lost.wait(10)
        assert election.campaign("b", timeout=20)


def test_task_can_campaign_after_a_loss_when_the_task_that_led_has_resigned(addresses):
    async def main():
        async with AsyncClient(addresses) as client, client.election("task") as election:
            await asyncio.create_task(election.campaign("a"))
            await client.transaction(then=Delete(prefix="task/"))
            await election.lost.wait()
            with pytest.raises(NotHeld, match="must resign first"):
                await election.campaign("b")
            with pytest.raises(NotHeld):
                await election.resign()
            assert await election.campaign("b", timeout=20)

    asyncio.run(asyncio.wait_for(main(), 20))
