"""A follower recognizes its leader by comparing bytes with the identity that it has decoded and encoded again."""

import subprocess
import sys

from raftkv.wire import raft_pb2 as wire
from tests.support.long_tests import slow_test
from tests.support.releases import LAST_RELEASE, program_of

ENCODE_AGAIN = """
import sys
from raftkv.wire.raft_pb2 import Identity
print(Identity.FromString(bytes.fromhex(sys.argv[1])).SerializeToString().hex())
"""


@slow_test
def test_released_follower_encodes_the_identity_as_its_leader_does(tmp_path):
    fields = wire.Identity.DESCRIPTOR.fields
    identity = wire.Identity(**{each.name: b"x" if each.type == each.TYPE_BYTES else 1 for each in fields})
    sent, source = identity.SerializeToString().hex(), program_of(LAST_RELEASE, tmp_path).parent
    encoded = subprocess.check_output([sys.executable, "-c", ENCODE_AGAIN, sent], cwd=source, text=True, timeout=60)
    assert encoded.strip() == sent, "a new field needs the highest number, since unknown fields are encoded last"
