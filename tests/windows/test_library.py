"""`RaftNode`, `Storage` and the clients, in a user's process."""

import asyncio
import shutil
from contextlib import ExitStack

from raftkv import AsyncClient, RaftNode
from storage import Entry, EntryKind, HardState, Storage
from tests.support.ports import free_addresses
from tests.windows.moved_data import ALL_BYTES, check_and_write


def test_storage_keeps_a_vote_and_an_entry(directory):
    entry = Entry(index=1, term=1, kind=EntryKind.TEXT, payload=ALL_BYTES)
    members = dict(enumerate(free_addresses(1), start=1))
    with Storage(directory, member_id=1, members=members) as storage:
        storage.persist(HardState(term=1, voted_for=1), [entry], commit_index=0)
    with Storage(directory, member_id=1, members=members) as storage:
        assert storage.hard_state.voted_for == 1
        assert storage.entries(1, 1, max_bytes=1000) == [entry]


def test_node_starts_from_its_snapshot_in_a_renamed_directory(directory):
    [address] = free_addresses(1)
    check_and_write(directory / "old", address, 0)
    check_and_write((directory / "old").rename(directory / "new"), address, 1)


def test_nodes_in_one_process_serve_both_clients_and_close_their_files(directory):
    addresses = free_addresses(3)

    async def read():
        async with AsyncClient(addresses, timeout=60) as client:
            return await client.get("large")

    with ExitStack() as stack:
        nodes = [stack.enter_context(RaftNode(id, addresses, directory / str(id))) for id in (1, 2, 3)]
        nodes[0].client(60).set("large", ALL_BYTES * 4000)
        nodes[0].close()
        assert asyncio.run(read()) == ALL_BYTES * 4000
    shutil.rmtree(directory)
