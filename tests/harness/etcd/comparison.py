"""Sends the same requests to etcd and to a cluster of this project. All responses must be equal, except for ids and
terms.

Both give the same responses to the same requests, and these follow from a seed (generator.py). So the seed is all that
is needed to see a difference again:

    .venv/bin/python scripts/compare_with_etcd.py --seed 17
"""

import contextlib
import os
import random
import shutil
import subprocess
import tempfile
from pathlib import Path

import grpc

from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.harness.etcd.generator import Generator
from tests.support.processes import ROOT, Cluster, free_addresses
from tests.support.settings import STEADY
from tests.support.shared_memory import shared_memory

METHODS = {
    rpc.RangeRequest: ("KV/Range", rpc.RangeResponse),
    rpc.PutRequest: ("KV/Put", rpc.PutResponse),
    rpc.DeleteRangeRequest: ("KV/DeleteRange", rpc.DeleteRangeResponse),
    rpc.TxnRequest: ("KV/Txn", rpc.TxnResponse),
    rpc.CompactionRequest: ("KV/Compact", rpc.CompactionResponse),
    rpc.LeaseGrantRequest: ("Lease/LeaseGrant", rpc.LeaseGrantResponse),
    rpc.LeaseRevokeRequest: ("Lease/LeaseRevoke", rpc.LeaseRevokeResponse),
    rpc.LeaseTimeToLiveRequest: ("Lease/LeaseTimeToLive", rpc.LeaseTimeToLiveResponse),
    rpc.LeaseLeasesRequest: ("Lease/LeaseLeases", rpc.LeaseLeasesResponse),
    rpc.AlarmRequest: ("Maintenance/Alarm", rpc.AlarmResponse),
    rpc.DefragmentRequest: ("Maintenance/Defragment", rpc.DefragmentResponse),
    **{
        getattr(rpc, method.input_type.name): (f"Auth/{method.name}", getattr(rpc, method.output_type.name))
        for method in rpc.DESCRIPTOR.services_by_name["Auth"].methods
    },
}
LAST_KEY = b"\xff\xff\xff"
"""Behind all others: its changes end what a watch is asked for."""
ETCD = shutil.which("etcd") or shutil.which("etcd", path=ROOT / ".venv-clients")


def etcdctl(*words):
    subprocess.run(["etcdctl", *words], env={**os.environ, "ETCDCTL_API": "3"}, check=True, capture_output=True)


class Server:
    """A server of etcd's API, as its client sees it."""

    def __init__(self, address):
        self.address = address
        self.token = ""
        """Sent with each request, if it is not empty."""
        self._channel = grpc.insecure_channel(address)
        grpc.channel_ready_future(self._channel).result(20)
        self._calls = {
            request: self._channel.unary_unary(
                f"/etcdserverpb.{method}", request.SerializeToString, response.FromString
            )
            for request, (method, response) in METHODS.items()
        }

    def ask(self, request):
        """The response with nothing in its header but the revision, or the error's code and text."""
        if isinstance(request, rpc.WatchCreateRequest):
            return self.watch(request)
        try:
            metadata = [("token", self.token)] if self.token else None
            response = self._calls[type(request)](request, timeout=10, metadata=metadata)
        except grpc.RpcError as error:
            return error.code(), error.details()
        revision = response.header.revision
        response.header.Clear()
        response.header.revision = revision
        if isinstance(response, rpc.LeaseTimeToLiveResponse):
            response.TTL = min(response.TTL, 0)  # time goes on
            response.keys[:] = sorted(response.keys)
        elif isinstance(response, rpc.LeaseLeasesResponse):
            response.leases.sort(key=lambda lease: lease.ID)
        elif isinstance(response, rpc.AlarmResponse):
            response.header.Clear()  # etcd 3.4 has none
        return response

    def watch(self, request):
        """One response with all events of a watch that begins in the past and has no end, up to now."""
        put = self.ask(rpc.PutRequest(key=LAST_KEY))
        if isinstance(put, tuple) or request.start_revision > put.header.revision:  # there is an alarm, or no end
            return put
        end = self.ask(rpc.DeleteRangeRequest(key=LAST_KEY))
        begin = rpc.WatchRequest(create_request=request).SerializeToString()
        call = self._channel.stream_stream("/etcdserverpb.Watch/Watch", None, rpc.WatchResponse.FromString)
        responses = call(iter([begin]), timeout=10)
        found = rpc.WatchResponse()
        for response in responses:
            found.canceled, found.compact_revision = response.canceled, response.compact_revision
            found.cancel_reason = response.cancel_reason
            found.events.extend(response.events)
            if response.canceled or (response.events and response.events[-1].kv.key == LAST_KEY):
                break
        responses.cancel()
        found.header.revision = end.header.revision
        return found

    def close(self):
        self._channel.close()


class Reference(Server):
    """etcd itself, with an empty store, or with that of a snapshot."""

    def __init__(self, snapshot=None, programs=None):
        """`programs`: a directory with etcd and etcdutl, instead of those on the path."""
        self._directory = tempfile.mkdtemp(prefix="etcd-", dir=shared_memory())
        client, peer = (f"http://{address}" for address in free_addresses(2))
        members = ["--initial-advertise-peer-urls", peer, "--initial-cluster", f"default={peer}"]
        data = ["--data-dir", f"{self._directory}/data"]
        restore = ["snapshot", "restore", snapshot, *data, *members]
        if snapshot is not None and programs is not None:
            subprocess.run([programs / "etcdutl", *restore], check=True, capture_output=True)
        elif snapshot is not None:
            etcdctl(*restore)
        self._command = [
            *(programs / "etcd" if programs else ETCD, "--log-level", "error", "--bcrypt-cost", "4", *data, *members),
            *("--listen-peer-urls", peer, "--listen-client-urls", client, "--advertise-client-urls", client),
        ]
        self._start(client.removeprefix("http://"))

    def _start(self, address):
        self._process = subprocess.Popen(self._command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        super().__init__(address)

    def restart(self):
        super().close()
        self.stop()
        self._start(self.address)

    def stop(self):
        """Returns the path of its database."""
        self._process.terminate()
        self._process.wait()
        return Path(self._directory, "data/member/snap/db")

    def has_crashed(self):
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._process.wait(1)
        return self._process.poll() is not None

    def close(self):
        super().close()
        self._process.kill()
        self._process.wait()
        shutil.rmtree(self._directory, ignore_errors=True)


def first_difference(requests, members=1, observe=lambda revision: None):
    """(position, etcd's response, ours) of the first request that the two respond to differently; None if there is
    none. Several members take turns. `observe` is told the revision of each response."""
    reference = Reference()
    try:
        with tempfile.TemporaryDirectory() as path, Cluster(Path(path), members, STEADY, is_forked=True) as cluster:
            cluster.start()
            ours = [Server(address) for address in cluster.addresses]
            try:
                for position, request in enumerate(requests):
                    theirs, response = reference.ask(request), ours[position % members].ask(request)
                    if theirs != response:
                        if reference.has_crashed():
                            return None  # etcd 3.4 does not survive some transactions
                        return position, theirs, response
                    if not isinstance(theirs, tuple):
                        observe(theirs.header.revision)
            finally:
                for server in ours:
                    server.close()
    finally:
        reference.close()
    return None


def compare(seed, count, members=1):
    """Send random requests, of which the next ones depend on the revisions in the responses. None, or a report of the
    first difference, with as few requests as still make one."""
    generator = Generator(random.Random(seed), is_exact=members == 1)
    sent = []

    def requests():
        for _ in range(count):
            sent.append(generator.request())
            yield sent[-1]

    if (first := first_difference(requests(), members, generator.observe)) is None:
        return None
    if first_difference(sent, members) is None:
        return (
            f"seed {seed}: only once, request {first[0]} ended with etcd's response\n{first[1]}\nand ours\n{first[2]}"
        )
    few = shrink(sent, lambda some: first_difference(some, members) is not None)
    _, theirs, ours = first_difference(few, members)
    listed = "\n".join(f"{type(request).__name__} {{\n{request}}}" for request in few)
    return f"seed {seed}: these requests\n{listed}\nend with etcd's response\n{theirs}\nand ours\n{ours}"


def shrink(requests, is_different):
    """A shorter list that still makes a difference: halves, quarters and so on are left out as long as it does."""
    size = len(requests) // 2
    while size:
        begin = 0
        while begin < len(requests):
            shorter = requests[:begin] + requests[begin + size :]
            if shorter and is_different(shorter):
                requests = shorter
            else:
                begin += size
        size //= 2
    return requests
