"""Deletes a million keys in one revision, in several ways, and lets leases expire.

`expiry`: 20,000 at once. `transfers` and `kills`: one, while the leader changes every few seconds.

python -m benchmarks.sizes.deletions [--keys N] [--leases N] [WORK ...]
"""

import argparse
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from typing import Any, Final

import grpc

from benchmarks.sizes.harness import fill, observed, three_nodes
from raftkv import Delete
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.standalone import StandaloneCluster

_PREFIX: Final = b"many/"
_RANGE: Final[dict[str, Any]] = {"key": _PREFIX, "range_end": b"many0"}
_VALUE_BYTES: Final = 100
_TIMEOUT_S: Final = 120.0
_PUTS_IN_TRANSACTION: Final = 125
_LEASE: Final = 7
_LOCK_TTL_S: Final = 2
_KEY_TTL_S: Final = 8
_CHANGE_INTERVAL_S: Final = 3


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


def _delete_by_library(cluster: StandaloneCluster) -> None:
    with cluster.client(timeout=_TIMEOUT_S) as client:
        client.transaction(then=Delete(prefix=_PREFIX))


def _fill_lease(cluster: StandaloneCluster, keys: int) -> None:
    _call(cluster, "Lease/LeaseGrant", rpc.LeaseGrantRequest(ID=_LEASE, TTL=3600))
    with _connect(cluster.leader().address) as channel, ThreadPoolExecutor(8) as threads:
        transact = channel.unary_unary("/etcdserverpb.KV/Txn")

        def put(first: int) -> None:
            request = rpc.TxnRequest()
            for number in range(first, min(first + _PUTS_IN_TRANSACTION, keys)):
                key = b"%b%07d" % (_PREFIX, number)
                request.success.add(request_put={"key": key, "value": bytes(_VALUE_BYTES), "lease": _LEASE})
            transact(request.SerializeToString(), _TIMEOUT_S)

        list(threads.map(put, range(0, keys, _PUTS_IN_TRANSACTION)))
    cluster.wait_caught_up(_TIMEOUT_S)


def _watch(channel: grpc.Channel) -> Iterator[bytes]:
    request = rpc.WatchRequest(create_request=_RANGE).SerializeToString()
    responses: Iterator[bytes] = channel.stream_stream("/etcdserverpb.Watch/Watch")(iter([request]), _TIMEOUT_S)
    next(responses)
    return responses


_DELETIONS: Final[dict[str, Callable[[StandaloneCluster], object]]] = {
    "range": lambda cluster: _call(cluster, "KV/DeleteRange", rpc.DeleteRangeRequest(**_RANGE)),
    "prev_kv": lambda cluster: _call(cluster, "KV/DeleteRange", rpc.DeleteRangeRequest(**_RANGE, prev_kv=True)),
    "txn": lambda cluster: _call(
        cluster, "KV/Txn", rpc.TxnRequest(success=[{"request_delete_range": {**_RANGE, "prev_kv": True}}])
    ),
    "library": _delete_by_library,
    "watched": _delete_by_library,
    "lease": lambda cluster: _call(cluster, "Lease/LeaseRevoke", rpc.LeaseRevokeRequest(ID=_LEASE)),
}


def delete(work: str, keys: int) -> None:
    with three_nodes() as cluster:
        if work == "lease":
            _fill_lease(cluster, keys)
        else:
            fill(cluster, _PREFIX, keys, _VALUE_BYTES)
        channels = [_connect(address) for address in cluster.addresses if work == "watched"]
        watches = [_watch(channel) for channel in channels]
        with observed(cluster) as seen:
            try:
                _DELETIONS[work](cluster)
            except grpc.RpcError as error:
                print(f"{work}: the call has failed: {error.details()}")
            responses = [next(watch) for watch in watches]
            left = _count(cluster)
        assert not left, f"{left} keys are left"
        assert all(len(rpc.WatchResponse.FromString(response).events) == keys for response in responses)
        for channel in channels:
            channel.close()
    print(f"{work}, {keys:,} keys: {seen}")


def _put_with_lease(channel: grpc.Channel, key: bytes, ttl: int) -> None:
    """`Client.put` with a ttl would give the key a deadline, which expires by other rules than a lease."""
    grant = channel.unary_unary("/etcdserverpb.Lease/LeaseGrant", None, rpc.LeaseGrantResponse.FromString)
    lease = grant(rpc.LeaseGrantRequest(TTL=ttl).SerializeToString(), _TIMEOUT_S).ID
    channel.unary_unary("/etcdserverpb.KV/Put")(rpc.PutRequest(key=key, lease=lease).SerializeToString(), _TIMEOUT_S)


def _grant_leases(cluster: StandaloneCluster, count: int, end: float) -> None:
    """Write keys whose leases all end in the second before `end`."""

    def put(number: int) -> None:
        ttl = int(end - time.monotonic())
        assert ttl >= _LOCK_TTL_S, "the machine is too slow to grant all leases before the first one ends"
        _put_with_lease(channel, b"%b%07d" % (_PREFIX, number), ttl)

    with _connect(cluster.leader().address) as channel, ThreadPoolExecutor(64) as threads:
        list(threads.map(put, range(count)))


def expire(leases: int) -> None:
    """The lease of a dead program's lock ends just after all the others."""
    with three_nodes() as cluster, cluster.client(timeout=_TIMEOUT_S) as client:
        end = time.monotonic() + 5 + leases / 500
        _grant_leases(cluster, leases, end)
        time.sleep(max(end - _LOCK_TTL_S - time.monotonic(), 0))
        with observed(cluster) as seen:
            due = time.monotonic() + _LOCK_TTL_S
            _call(cluster, "Lease/LeaseGrant", rpc.LeaseGrantRequest(ID=_LEASE, TTL=_LOCK_TTL_S))
            client.put(f"job/{_LEASE:x}", "", lease=_LEASE)
            client.lock("job").acquire()
            late = time.monotonic() - due
            while _count(cluster):
                time.sleep(0.1)
    print(f"expiry, {leases:,} leases: the lock is free {late:.1f} s after its time; {seen}")


def change_leaders(work: str) -> None:
    def lifetime() -> float:
        while client.get("key") is not None:
            time.sleep(0.02)
        return time.monotonic() - began

    with three_nodes() as cluster, ThreadPoolExecutor(1) as thread, cluster.client(timeout=_TIMEOUT_S) as client:
        client.set("key", "")  # connects
        with _connect(cluster.leader().address) as channel:
            began, changes = time.monotonic(), 0
            _put_with_lease(channel, b"key", _KEY_TTL_S)
        lived = thread.submit(lifetime)
        while not wait([lived], began + (changes + 1) * _CHANGE_INTERVAL_S - time.monotonic()).done:
            changes += 1
            if work == "kills":
                cluster.leader().kill()
                cluster.start()
            else:
                client.transfer_leadership()
    late = lived.result() - _KEY_TTL_S
    assert late >= 0, f"the lease has ended {-late:.1f} s early"
    print(f"{work}: with {changes} changes of the leader, a lease of {_KEY_TTL_S} s ends {late:.1f} s after its time")


def main() -> None:
    known = [*_DELETIONS, "expiry", "transfers", "kills"]
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("work", nargs="*", help=f"{', '.join(known)} (default: all)")
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--leases", type=int, default=20_000)
    arguments = parser.parse_args()
    if unknown := set(arguments.work) - set(known):
        parser.error(f"{min(unknown)} is none of {', '.join(known)}")
    for work in arguments.work or known:
        if work == "expiry":
            expire(arguments.leases)
        elif work in _DELETIONS:
            delete(work, arguments.keys)
        else:
            change_leaders(work)


if __name__ == "__main__":
    main()
