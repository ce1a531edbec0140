"""Random requests of etcd's API, some of them invalid. They use only a few keys, so that they affect each other."""

from raftkv.wire.etcd import rpc_pb2 as rpc

KEYS = [b"a", b"a\x00", b"ab", b"b", b"ba", b"b\xff", b"c", b"\xff"]
ENDS = [b"", b"", b"", b"\0", b"b", b"b\x00", b"c", b"\xff\xff", b"a"]
LEASES = [0, 0, 0, 101, 102, 103, -7]


class Generator:
    """What it gives follows from the random numbers and from the revisions that it is told."""

    def __init__(self, rng, is_exact=True):
        """`is_exact`: whether a read may ask for a member's own state, which may be behind that of another one."""
        self.rng = rng
        self.revision = 1
        self._alarm = rng.choice([1, 1, 2])
        """The only kind: in etcd, the end of one alarm also ends the effect of all others."""
        self._compacted = 0
        """The latest revision that may have been compacted."""
        self._is_exact = is_exact

    def observe(self, revision):
        self.revision = max(self.revision, revision)

    def request(self):
        kinds = {
            self.put: 30,
            self.delete_range: 10,
            self.range: 25,
            self.txn: 25,
            self.compact: 2,
            self.lease_grant: 4,
            self.lease_revoke: 3,
            self.lease_time_to_live: 2,
            self.lease_leases: 1,
            self.watch: 3,
            self.raise_alarm: 0.3,
            self.end_alarm: 2,
        }
        return self.rng.choices(list(kinds), list(kinds.values()))[0]()

    def chance(self, probability):
        return self.rng.random() < probability

    def key(self):
        return b"" if self.chance(0.01) else self.rng.choice(KEYS)

    def old_revision(self):
        """Near the present one, sometimes beyond."""
        return max(self.revision + self.rng.randint(-12, 1), -1)

    def value(self):
        return b"" if self.chance(0.2) else b"%d" % self.rng.randrange(20)

    def put(self):
        request = rpc.PutRequest(key=self.key(), value=self.value(), prev_kv=self.chance(0.5))
        if self.chance(0.2):
            request.lease = self.rng.choice(LEASES)
        if self.chance(0.1):
            request.ignore_value = True
            if self.chance(0.9):
                request.value = b""
        if self.chance(0.1):
            request.ignore_lease = True
            if self.chance(0.9):
                request.lease = 0
        return request

    def delete_range(self):
        return rpc.DeleteRangeRequest(key=self.key(), range_end=self.rng.choice(ENDS), prev_kv=self.chance(0.5))

    def range(self):
        request = rpc.RangeRequest(key=self.key(), range_end=self.rng.choice(ENDS))
        if self.chance(0.3):
            request.revision = self.old_revision()
        if self.chance(0.3):
            request.limit = self.rng.randint(-1, 4)
        if self.chance(0.3):
            request.sort_order = self.rng.randrange(3)
            # Versions and values may be equal, and then etcd's order is any.
            request.sort_target = self.rng.choice([0, 2, 3]) if request.limit <= 0 else 0
        for bound in ("min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision"):
            if self.chance(0.08):
                setattr(request, bound, self.old_revision())
        request.keys_only = self.chance(0.1)
        request.count_only = self.chance(0.1)
        request.serializable = self.chance(0.2) and self._is_exact
        return request

    def compare(self):
        target = self.rng.randrange(5)
        compare = rpc.Compare(result=self.rng.randrange(4), target=target, key=self.key())
        if self.chance(0.9):
            name = ("version", "create_revision", "mod_revision", "value", "lease")[target]
            values = {
                "version": self.rng.randint(0, 3),
                "value": self.value(),
                "lease": self.rng.choice(LEASES),
            }
            setattr(compare, name, values[name] if name in values else self.old_revision())
        if self.chance(0.2):
            compare.range_end = self.rng.choice(ENDS)
        return compare

    def txn(self, depth=0):
        return rpc.TxnRequest(
            compare=[self.compare() for _ in range(self.rng.choice([0, 1, 1, 2]))],
            success=[self.operation(depth) for _ in range(self.rng.choice([0, 1, 2, 3]))],
            failure=[self.operation(depth) for _ in range(self.rng.choice([0, 1, 2]))],
        )

    def operation(self, depth):
        kind = self.rng.random()
        if kind < 0.01:
            return rpc.RequestOp()
        if kind < 0.4:
            return rpc.RequestOp(request_put=self.put())
        if kind < 0.7:
            return rpc.RequestOp(request_range=self.range())
        if kind < 0.85 or depth == 3:
            return rpc.RequestOp(request_delete_range=self.delete_range())
        return rpc.RequestOp(request_txn=self.txn(depth + 1))

    def compact(self):
        revision = self.old_revision()
        self._compacted = max(self._compacted, revision)
        return rpc.CompactionRequest(revision=revision)

    def watch(self):
        start = max(self.old_revision(), 1)
        if start == self._compacted:
            start += 1  # etcd 3.4.23 leaves out a deletion at the very revision that was compacted
        return rpc.WatchCreateRequest(
            key=self.rng.choice([b"\0", *KEYS]),
            range_end=b"\0",
            start_revision=start,
            prev_kv=self.chance(0.5),
            filters=[self.rng.randrange(2)] if self.chance(0.3) else [],
            fragment=self.chance(0.1),
        )

    def lease_grant(self):
        return rpc.LeaseGrantRequest(ID=self.rng.choice([101, 102, 103, -7]), TTL=1000)

    def lease_revoke(self):
        return rpc.LeaseRevokeRequest(ID=self.rng.choice([101, 102, 103, -7]))

    def lease_time_to_live(self):
        return rpc.LeaseTimeToLiveRequest(ID=self.rng.choice(LEASES), keys=self.chance(0.7))

    def lease_leases(self):
        return rpc.LeaseLeasesRequest()

    def raise_alarm(self):
        return rpc.AlarmRequest(action=rpc.AlarmRequest.ACTIVATE, memberID=1, alarm=self._alarm)

    def end_alarm(self):
        action = self.rng.choice([rpc.AlarmRequest.DEACTIVATE, rpc.AlarmRequest.GET])
        return rpc.AlarmRequest(action=action, memberID=1, alarm=self._alarm)
