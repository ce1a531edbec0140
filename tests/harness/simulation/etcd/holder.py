"""A client that keeps leases alive, and lets them end."""

from typing import Any

from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.harness.simulation.etcd.clients import KV, Client
from tests.harness.simulation.etcd.connections import ClientCall
from tests.harness.simulation.etcd.service import LOOK_S
from tests.harness.simulation.plan import VIOLATED_DRIFT
from tests.harness.simulation.world import Violation

_LEASE = "/etcdserverpb.Lease/"
_MOST_STEPS_TO_END = 10
"""In which an overdue lease ends. A new leader adds an election timeout, which takes up to three steps."""


class Holder(Client):
    """Has a lease with keys, keeps it alive for a while, and then lets it end, or ends it."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._number = 0
        self._lease = 0
        self._ttl = 0
        self._since = 0.0
        """When the last request was made that has given the lease its full time."""
        self._keeps_until = 0.0
        self._call: ClientCall | None = None
        self._asked_at = 0.0
        self._revokes = False

    @property
    def is_done(self) -> bool:
        """Whether all leases are gone."""
        return not self._committed.leases

    def go_on(self) -> None:
        """Begin with a new lease."""
        if self.is_finishing:
            return
        self._number += 1
        self._lease = int(self.name[1:]) * 1000 + self._number
        self._revokes = False
        asked_at = self._world.now
        request = rpc.LeaseGrantRequest(ID=self._lease, TTL=self._rng.choice([1, 2, 5]))

        def done(outcome: Any) -> None:
            if isinstance(outcome, rpc.LeaseGrantResponse):
                self._ttl, self._since, self._asked_at = outcome.TTL, asked_at, self._world.now
                self._keeps_until = self._world.now + self._rng.choice([0, 1, 3, 10]) * self._ttl
                self.count("leases")
                self._put()
            else:
                self.after(1, self.go_on)

        self.ask(_LEASE + "LeaseGrant", request, rpc.LeaseGrantResponse, done)

    def _put(self) -> None:
        """Attach a key."""
        value = b"%s.%d" % (self.name.encode(), self._number)
        request = rpc.PutRequest(key=b"e/" + self.name.encode(), value=value, lease=self._lease)
        self.ask(KV + "Put", request, rpc.PutResponse, lambda _: self._keep())

    def _keep(self) -> None:
        """Keep it alive, three times in its full time."""
        lease = self._lease
        self._check()
        if lease in self._committed.ended_leases:
            self.after(1, self.go_on)
        elif self._world.now < self._keeps_until and not self.is_finishing:
            if self._call is None:
                self._connect()
            if self._call is not None:
                self._asked_at = self._world.now
                self._call.send(rpc.LeaseKeepAliveRequest(ID=lease).SerializeToString())
            self._world.after(self._ttl / 3, self._keep)
        elif self._rng.random() < 0.3 and not self._revokes:
            self._revokes = True
            request = rpc.LeaseRevokeRequest(ID=lease)
            self.ask(_LEASE + "LeaseRevoke", request, rpc.LeaseRevokeResponse, lambda _: self._keep())
        else:
            self._world.after(self._ttl / 3, self._keep)

    def _connect(self) -> None:
        member = self._rng.choice(self._members())
        path = _LEASE + "LeaseKeepAlive"
        asked: list[float] = []

        def received(data: bytes) -> None:
            response = rpc.LeaseKeepAliveResponse.FromString(data)
            self._take(response, asked.pop(0))

        def ended(*_: object) -> None:
            if self._call is call:
                self._call = None

        call = self._connections.connect(self, member, path, received, ended)
        send = call.send

        def note_and_send(data: bytes) -> None:
            asked.append(self._world.now)
            send(data)

        call.send = note_and_send  # type: ignore[method-assign]
        self._call = call

    def _take(self, response: rpc.LeaseKeepAliveResponse, asked_at: float) -> None:
        if self._lease != response.ID:
            return
        self.tell(f"lease {response.ID} has {response.TTL} s")
        if response.TTL:
            if self._committed.renewed_leases.get(response.ID, -1.0) < asked_at:
                raise Violation(f"lease {response.ID} is kept alive, and no committed entry has the renewal")
            self._since = max(self._since, asked_at)
            self.count("leases kept alive")
            self._check()
        elif response.ID not in self._committed.ended_leases and self.trusts_clocks:
            raise Violation(f"{self.name} is told that there is no lease {response.ID}, and there is")

    def _check(self) -> None:
        """The lease has not ended early, and does not go on without end."""
        ended_at = self._committed.ended_leases.get(self._lease)
        if ended_at is None and self.is_finishing:
            _, served_since = self._connections.leadership
            begin = max(self._asked_at, self._finishes_at, served_since)
            if self._world.now > begin + self._ttl + 2 * LOOK_S + _MOST_STEPS_TO_END * self._step:
                raise Violation(
                    f"lease {self._lease} of {self._ttl} s has had no request since {begin:.3f}, and goes on"
                )
        # A new leader deducts the log time, which its predecessor has measured on its own clock.
        shortest = self._ttl if self.trusts_clocks else self._ttl / (1 + VIOLATED_DRIFT)
        if ended_at is not None and not self._revokes and ended_at < self._since + shortest:
            lease = f"lease {self._lease} of {self._ttl} s"
            raise Violation(f"{lease} was kept alive at {self._since:.3f} and has ended at {ended_at:.3f}")
