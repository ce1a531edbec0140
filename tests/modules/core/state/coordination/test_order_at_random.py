"""A model checks the order of jobs and their single effects, while workers and leaders crash.

The model is a list of the jobs in the order of their puts. Workers use the client's own `acking` operation, in a
session. A worker that has crashed, or has lost its lease, may still send its transaction at any later time. After a
leader's crash, the new leader has loaded a snapshot, and gets the last write again. A second member applies the same
log without ever loading one, and has to agree on each result.
"""

import random
from dataclasses import dataclass
from types import SimpleNamespace

import pytest

from raftkv.client.coordination.queues.jobs import AckJob
from raftkv.client.coordination.queues.queue import job_put
from raftkv.client.keys.transactions import Delete, Put, PutJob, transaction_request
from raftkv.common.protocol.operations import Code, Operation, Status, encode_arguments, encode_operations
from raftkv.common.protocol.queue_keys import CONTROL, FAILED, JOBS, PRIORITY, TAKEN, Order, decode_job
from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.common.protocol.versions import ORDER_VERSION
from raftkv.core.state.entries import UNCHECKED, proposal_of
from raftkv.server.services.observation.job_list import first_jobs
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.long_tests import slow_test
from tests.support.machines import digest_of
from tests.support.workers import NAME, Workplace, operation

KEYS = [b"anna", b"ben", b"carl", b""]


@dataclass(eq=False)
class Job:
    id: bytes
    key: bytes
    priority: int = 0
    is_delayed: bool = False
    lease: int = 0
    revision: int = 0
    """Of its put. The jobs of one transaction share it."""


class World:
    def __init__(self, seed):
        self.draw = random.Random(seed)
        self.leader = Workplace(ORDER_VERSION)
        self.follower = Workplace(ORDER_VERSION)
        self.session, _ = (each.run(Operation(Code.OPEN_SESSION))[0].value for each in (self.leader, self.follower))
        self.sequence = 0
        self.jobs = []
        self.failed = []
        self.workers = []
        """(job, lease, revision) of each take, even if its worker has lost the job."""
        self.done = []
        self.is_paused = False

    def write(self, operation):
        self.sequence += 1
        batch = encode_operations([operation._replace(sequence=self.sequence)], self.session, self.sequence)
        proposal = proposal_of(batch, UNCHECKED)
        result = self._enter(proposal)
        if self.draw.random() < 0.05:
            self.leader = self.leader.restored()
            assert self._enter(proposal) == result
        return result

    def _enter(self, proposal):
        [result], [other] = (each.enter(proposal.kind, proposal.payload) for each in (self.leader, self.follower))
        assert (result, result.response) == (other, other.response)
        return result

    def transact(self, operations, comparisons=()):
        request, _ = transaction_request((), operations, ())
        request.compare.extend(comparisons)
        return self.write(request_operation(RequestKind.TXN, request)).status is Status.DONE

    def free(self):
        first = {job.key: job for job in reversed(self.jobs)}
        return [
            job for job in self.jobs if not (job.lease or job.is_delayed) and (not job.key or first[job.key] is job)
        ]

    def new_job(self):
        id = b"%06d-%d" % (self.draw.randrange(10**6), self.sequence)
        return Job(id, self.draw.choice(KEYS), self.draw.choice([0, 0, 0, 3]), revision=self.sequence)

    # ---- the steps

    def put(self):
        self.jobs.append(job := self.new_job())
        job.is_delayed = self.draw.random() < 0.2
        self.write(Operation(*encode_arguments(job_put(NAME, job.id, b"", job.is_delayed, job.priority, 0, job.key))))

    def put_together(self):
        self.jobs += (jobs := [self.new_job() for _ in range(3)])
        orders = [Order(job.key) if job.key else None for job in jobs]
        pairs = zip(jobs, orders, strict=True)
        self.transact([PutJob(NAME, job.id.decode(), b"", None, job.priority, None, order) for job, order in pairs])

    def take(self):
        free = [] if self.is_paused else self.free()
        expected = min(free, key=lambda job: (-job.priority, job.revision, job.id), default=None)
        result = self.write(operation(Code.TAKE_JOB, lease=(lease := 1 + self.sequence), ttl=10))
        assert (result.response and decode_job(result.response).id) == (expected and expected.id)
        if expected:
            expected.lease = lease
            self.workers.append((expected, lease, result.value))

    def finish(self):
        if not self.workers:
            return
        job, lease, revision = self.workers.pop(self.draw.randrange(len(self.workers)))
        hold = NAME + TAKEN + job.id
        acking = AckJob(SimpleNamespace(key_under=lambda part: NAME + part + job.id), keep=0)
        is_held = [rpc.Compare(key=hold, target=rpc.Compare.CREATE, create_revision=revision)]
        is_held.append(rpc.Compare(key=hold, target=rpc.Compare.LEASE, lease=lease))
        assert self.transact([Put(b"effects/" + job.id, ""), acking], is_held) == (job.lease == lease)
        if job.lease == lease:
            assert not job.key or job is next(each for each in self.jobs if each.key == job.key)
            self.jobs.remove(job)
            self.done.append(job.id)
            job.lease = 0

    def crash_worker(self):
        if running := [job for job in self.jobs if job.lease]:
            job = self.draw.choice(running)
            self.write(request_operation(RequestKind.LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=job.lease)))
            job.lease = 0

    def fail(self):
        if held := [each for each in self.workers if each[0].lease == each[1]]:
            job, lease, revision = self.draw.choice(held)
            is_final = self.draw.random() < 0.5
            arguments = {"lease": lease, "revision": revision, "delay": 1, "counts": 1, "sets_aside": is_final}
            self.write(operation(Code.RETURN_JOB, tail=job.id, **arguments))
            job.lease = 0
            job.is_delayed = not is_final
            if is_final:
                self.jobs.remove(job)
                self.failed.append(job)

    def end_delay(self):
        if delayed := [job for job in self.jobs if job.is_delayed]:
            job = self.draw.choice(delayed)
            self.write(Operation(Code.DELETE, NAME + TAKEN + job.id))
            job.is_delayed = False

    def cancel(self):
        if unheld := [job for job in self.jobs if not job.lease]:
            self.jobs.remove(job := self.draw.choice(unheld))
            self.transact([Delete(NAME + part + job.id) for part in (JOBS, TAKEN, PRIORITY)])

    def retry(self):
        if self.failed:
            job = self.failed.pop(self.draw.randrange(len(self.failed)))
            self.jobs.append(Job(job.id, job.key, revision=self.sequence))
            self.transact([Put(NAME + JOBS + job.id, ""), Delete(NAME + FAILED + job.id)])

    def pause_or_resume(self):
        self.is_paused = not self.is_paused and self.draw.random() < 0.3
        self.write(operation(Code.PAUSE_QUEUE, pauses=self.is_paused))

    def check(self):
        for machine in self.leader, self.follower:
            assert machine.jobs.free(NAME) == (0 if self.is_paused else len(self.free()))
            assert sorted(job.id for job in first_jobs(machine, NAME, 1000, 0)) == sorted(job.id for job in self.jobs)
        control = [key for key in self.leader.all_keys() if CONTROL in key]
        assert len(control) == self.is_paused + sum(bool(job.key) for job in self.jobs + self.failed)


STEPS = [World.put] * 3 + [World.take] * 8 + [World.finish] * 6 + [World.end_delay] * 2
STEPS += [World.put_together, World.crash_worker, World.fail, World.cancel, World.retry, World.pause_or_resume]


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=slow_test) for seed in range(2, 20))])
def test_each_job_takes_effect_once_and_in_order(seed):
    world = World(seed)
    for _ in range(600):
        world.draw.choice(STEPS)(world)
        world.check()
    assert len(world.done) > 30
    assert digest_of(world.leader) == digest_of(world.follower)
    request = rpc.RangeRequest(key=b"effects/", range_end=b"effects0")
    [result] = world.leader.run(
        request_operation(RequestKind.TXN, rpc.TxnRequest(success=[{"request_range": request}]))
    )
    effects = {each.key: each.version for each in result.response.responses[0].response_range.kvs}
    assert effects == {b"effects/" + id: 1 for id in world.done}
