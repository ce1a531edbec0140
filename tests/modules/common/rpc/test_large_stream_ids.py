"""A connection that is years old: its client has nearly used up HTTP/2's stream ids, which have 31 bits.

raftkv's own client opens a connection for each stream, so only other clients get that far.
"""

from raftkv.common.rpc import frames
from raftkv.common.rpc.frames import END_STREAM
from tests.support.bare_rpc import message, serving
from tests.support.long_tests import quick_test

pytestmark = quick_test

LAST_ID = 2**31 - 1


def test_calls_with_the_last_stream_ids_get_their_responses():
    with serving() as rpc, rpc.connect() as client:
        for id in range(LAST_ID - 4, LAST_ID + 1, 2):
            client.begin(id, "/Test/Echo")
            client.say(message(id, b"%d" % id, END_STREAM))
            data, trailers = client.read_response(id)
            assert data.endswith(b"%d" % id)
            assert trailers["grpc-status"] == "0"


def test_a_stream_id_that_wraps_around_ends_the_connection():
    with serving() as rpc, rpc.connect() as client:
        client.begin(LAST_ID)
        rpc.next_call()
        client.begin(1)
        goaway = client.hear_until(frames.GOAWAY)
        assert frames.number_in(goaway.payload[:4]) == LAST_ID
        assert frames.number_in(goaway.payload[4:8]) == frames.PROTOCOL_ERROR
