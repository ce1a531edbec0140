"""The one type of error."""

import re
from pathlib import Path

import raftkv
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError


def test_error_keeps_its_kind_with_another_code_and_text():
    full = RpcError(StatusCode.RESOURCE_EXHAUSTED, "full", number=11)
    reworded = full.new(StatusCode.UNKNOWN).new(details="no space")
    assert (reworded.kind, reworded.status, reworded.details, reworded.number) == (full, 2, "no space", 11)
    assert RpcError(full.code, full.details).kind is not full


def test_no_constant_is_raised():
    """It would keep the frames of every request that has failed with it."""
    sources = Path(raftkv.__file__).parent.rglob("*.py")
    assert not [path for path in sources if re.search(r"raise (\w+\.)?[A-Z_]+( from \w+)?$", path.read_text(), re.M)]
