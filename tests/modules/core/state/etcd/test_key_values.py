"""KeyValues are encoded as protobuf's library encodes them."""

from hypothesis import given
from hypothesis import strategies as st

from raftkv.core.state.etcd.key_values import KVS, KeyValues, encoded_key_value
from raftkv.core.state.etcd.ranges import key_value
from raftkv.core.state.record import VERSION_MASK, deletion_at, encode_record
from raftkv.wire.etcd.kv_pb2 import KeyValue
from raftkv.wire.etcd.rpc_pb2 import RangeResponse

TEXTS = st.sampled_from([0, 1, 100, 127, 128, 16_383, 16_384]).map(lambda size: b"t" * size)
NUMBERS = st.builds(lambda bits, less: max(1, 2**bits - less), st.integers(0, 62), st.integers(0, 2))
VERSIONS = NUMBERS.map(lambda number: min(number, VERSION_MASK))
LEASES = st.sampled_from([0, 1, -1, 2**63 - 1, -(2**63)])


@given(TEXTS, st.builds(encode_record, TEXTS, NUMBERS, NUMBERS, VERSIONS, LEASES), st.booleans())
def test_key_value_has_the_bytes_of_the_message(key, record, with_value):
    expected = key_value(key, record)
    if not with_value:
        expected.value = b""
    encoded, as_list = RangeResponse(kvs=[expected]).SerializeToString(), KeyValues([(key, record)], with_value)
    assert encoded_key_value(KVS, key, record, with_value) == encoded
    assert ([*as_list.pieces()], [*as_list.sizes()]) == ([encoded], [len(encoded)])


def test_deletion_has_only_its_key_and_revision():
    expected = RangeResponse(kvs=[KeyValue(key=b"k", mod_revision=8)])
    assert encoded_key_value(KVS, b"k", deletion_at(7)) == expected.SerializeToString()
