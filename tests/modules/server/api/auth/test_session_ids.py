"""Users can not use the sessions of other users."""

import random

import pytest

from raftkv import Client
from raftkv.common.protocol.operations import Code, Operation, Status, encode_operations, session_of
from raftkv.server.services.requests.session_ids import SessionIds
from raftkv.wire import raft_pb2 as wire
from tests.modules.server.api.auth.members import members_with_users, outcome_of, token_of


@pytest.mark.parametrize("id", [0, 1, 7 << 16, (1 << 64) - 1, random.Random(1).getrandbits(64)])
def test_each_user_has_its_own_ids(id):
    alice, bob = (SessionIds(b"key", user) for user in ("alice", "bob"))
    assert alice.decrypt(alice.encrypt(id)) == id
    assert alice.encrypt(id) not in (id, bob.encrypt(id))
    assert bob.decrypt(alice.encrypt(id)) != id


def test_each_batch_of_a_stream_gets_its_own_session():
    ids = SessionIds(b"key", "alice")
    for id in 7, 7, 0, 8, 7:
        batch = encode_operations([Operation(Code.SET, b"a")], id and ids.encrypt(id), 1)
        assert session_of(ids.decrypt_in(batch)[0]) == id


def test_user_cannot_use_the_session_of_another(members):
    with Client([*members.addresses.values()], user="root", password="root") as root:
        root.set("b", "1")
        [session] = members.leader().state._sessions
        for id in (session, root._driver._session.id):
            batch = encode_operations([Operation(Code.CLOSE_SESSION, sequence=2)], id, 1)
            request = wire.ClientRequest(id=1, batch=batch).SerializeToString()
            channel = members.channel_to(members.leader())
            reply = outcome_of(channel, "/RaftNode/ServeClientStream", request, token_of(members, "alice"))[2]
            assert [*wire.ClientReply.FromString(reply).statuses] == [Status.SESSION_UNKNOWN]
        root.set("b", "2")
        assert [*members.leader().state._sessions] == [session]


@pytest.fixture(scope="module")
def members():
    with members_with_users() as members:
        yield members
