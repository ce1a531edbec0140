"""Deletes a million keys in one revision, while another client keeps writing and records its longest write.

python -m benchmarks.sizes.deletions [--keys N]
"""

import argparse
import time
from typing import Any, Final

import grpc

from benchmarks.sizes.harness import fill, observed, three_nodes
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.standalone import StandaloneCluster

_PREFIX: Final = b"many/"
_RANGE: Final[dict[str, Any]] = {"key": _PREFIX, "range_end": b"many0"}
_VALUE_BYTES: Final = 100
_TIMEOUT_S: Final = 120.0


def _connect(address: str) -> grpc.Channel:
    return grpc.insecure_channel(address, [("grpc.max_receive_message_length", -1)])


def _call(cluster: StandaloneCluster, method: str, request: Any, address: str = "") -> bytes:
    """Call a member, by default the leader. The response is not decoded, since that would delay the observers."""
    with _connect(address or cluster.leader().address) as channel:
        response: bytes = channel.unary_unary(f"/etcdserverpb.{method}")(request.SerializeToString(), _TIMEOUT_S)
    return response


def _count(cluster: StandaloneCluster) -> int:
    """The most keys that a member has left, once it has applied all writes."""
    request, deadline = rpc.RangeRequest(**_RANGE, count_only=True), time.monotonic() + _TIMEOUT_S
    while True:
        try:
            responses = [_call(cluster, "KV/Range", request, address) for address in cluster.addresses]
            return max(rpc.RangeResponse.FromString(response).count for response in responses)
        except grpc.RpcError:  # on a slow machine, a read times out while it waits for the deletion
            if time.monotonic() > deadline:
                raise


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--keys", type=int, default=1_000_000)
    keys = parser.parse_args().keys
    with three_nodes() as cluster:
        fill(cluster, _PREFIX, keys, _VALUE_BYTES)
        with observed(cluster) as seen:
            try:
                _call(cluster, "KV/DeleteRange", rpc.DeleteRangeRequest(**_RANGE))
            except grpc.RpcError as error:
                print(f"the call has failed: {error.details()}")
            left = _count(cluster)
        assert not left, f"{left} keys are left"
    print(f"{keys:,} keys: {seen}")


if __name__ == "__main__":
    main()
