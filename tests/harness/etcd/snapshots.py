"""Fills a server of etcd's API with random data, and asks for all that a snapshot has to keep.

As a program, it adds a sample of the etcd and etcdctl on the PATH to samples/:

    .venv/bin/python -m tests.harness.etcd.snapshots 3.5.16
"""

import random
import shutil
import sys
import tarfile
import tempfile
from contextlib import closing
from pathlib import Path

from google.protobuf.text_format import MessageToString

from raftkv.wire.etcd import auth_pb2
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.harness.etcd.comparison import Reference, etcdctl
from tests.harness.etcd.generator import LEASES, Generator

SAMPLES = sorted(Path(__file__).with_name("samples").glob("*.tar.xz"))
"""Each has a `snapshot`, the member's `db`, and etcd's `answers`."""
ALL = {"key": b"\0", "range_end": b"\0"}


def write_at_random(server, seed, count):
    generator = Generator(random.Random(seed))
    kinds = {generator.put: 8, generator.delete_range: 1, generator.lease_grant: 2, generator.lease_revoke: 0.5}
    for number in range(count):
        request = generator.rng.choices([*kinds], [*kinds.values()])[0]()
        if generator.chance(0.2):
            # Values from a few bytes to several pages, so that the database has branches and overflow pages.
            sizes = [int(2 ** generator.rng.uniform(0, 14)) for _ in range(3)]
            puts = [rpc.PutRequest(key=b"large/%d" % size.bit_length(), value=b"\xfe" * size) for size in sizes]
            request = rpc.TxnRequest(success=[rpc.RequestOp(request_put=put) for put in puts])
        response = server.ask(request)
        generator.observe(0 if isinstance(response, tuple) else response.header.revision)
        if number == count // 2 and seed % 2:
            server.ask(rpc.CompactionRequest(revision=generator.revision - 3, physical=True))
    server.ask(rpc.LeaseGrantRequest(ID=-7, TTL=1000))
    server.ask(rpc.PutRequest(key=b"leased", lease=-7))


def add_users(server):
    grants = [auth_pb2.Permission(key=b"a", range_end=b"b"), auth_pb2.Permission(permType="READWRITE", key=b"\xff")]
    for request in (
        rpc.AuthUserAddRequest(name="root", password="secret"),
        rpc.AuthUserAddRequest(name="zoë", password="hers"),
        rpc.AuthUserAddRequest(name="robot", options=auth_pb2.UserAddOptions(no_password=True)),
        *(rpc.AuthRoleAddRequest(name=name) for name in ("root", "reader")),
        *(rpc.AuthRoleGrantPermissionRequest(name="reader", perm=grant) for grant in grants),
        rpc.AuthUserGrantRoleRequest(user="root", role="root"),
        rpc.AuthUserGrantRoleRequest(user="zoë", role="reader"),
        rpc.AuthEnableRequest(),
    ):
        assert not isinstance(server.ask(request), tuple), request


def log_in(server, name="root", password="secret"):
    server.token = ""
    server.token = server.ask(rpc.AuthenticateRequest(name=name, password=password)).token


def responses_of(server):
    """A line for each question. The last ones write, to end a watch."""
    server.token = ""
    found = [server.ask(rpc.RangeRequest(key=b"a")), server.ask(rpc.AuthenticateRequest(name="root", password="x"))]
    log_in(server, "zoë", "hers")
    found += [server.ask(rpc.RangeRequest(key=key)) for key in (b"ab", b"b", b"\xff")]
    log_in(server)
    revision = server.ask(rpc.RangeRequest(key=b"a")).header.revision
    old = [server.ask(rpc.RangeRequest(**ALL, revision=each)) for each in range(1, revision + 1)]
    oldest = 1 + sum(isinstance(response, tuple) for response in old)
    questions = [
        rpc.LeaseLeasesRequest(),
        *(rpc.LeaseTimeToLiveRequest(ID=id, keys=True) for id in sorted({*LEASES})),
        rpc.AuthUserListRequest(),
        rpc.AuthRoleListRequest(),
        *(rpc.AuthUserGetRequest(name=name) for name in ("root", "zoë", "robot")),
        rpc.AuthRoleGetRequest(role="reader"),
        rpc.WatchCreateRequest(**ALL, start_revision=oldest + 1, prev_kv=True),
    ]
    found += [*old, *map(server.ask, questions)]
    return [str(each) if isinstance(each, tuple) else MessageToString(each, True, True) for each in found]


def save(server, path):
    etcdctl("--endpoints", server.address, "--user", "root:secret", "--command-timeout=60s", "snapshot", "save", path)


def unpacked(sample):
    with tarfile.open(sample) as archive:
        return {member.name: archive.extractfile(member).read() for member in archive}


def make_sample(version):
    with tempfile.TemporaryDirectory() as name, closing(Reference()) as etcd:
        folder = Path(name)
        write_at_random(etcd, seed=1, count=60)
        add_users(etcd)
        save(etcd, folder / "snapshot")
        (folder / "answers").write_text("\n".join(responses_of(etcd)), encoding="utf-8")
        shutil.copy(etcd.stop(), folder / "db")
        with tarfile.open(Path(__file__).with_name("samples") / f"etcd-{version}.tar.xz", "w:xz") as archive:
            for path in sorted(folder.iterdir()):
                archive.add(path, path.name)


if __name__ == "__main__":
    make_sample(sys.argv[1])
