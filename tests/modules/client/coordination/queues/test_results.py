"""`keep`, `wait` and `backoff`, on real nodes."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from uuid import uuid4

import pytest

from raftkv import Absent, AsyncClient, Client, Error, JobStatus, Put, WrongType, WrongValue
from raftkv.client.store import RemoteStore
from raftkv.client.watches.feed import Feed
from tests.modules.client.coordination.queues.test_exactly_once import work_once
from tests.modules.client.coordination.queues.test_waiting_for_space import fill
from tests.support.long_tests import slow_test
from tests.support.processes import Cluster, wait_until


@pytest.fixture
def name():
    return uuid4().hex


@pytest.fixture
def queue(client, name):
    return client.queue(name, ttl=600, keep=3600)


@pytest.fixture
def reads(monkeypatch):
    """Gets an item whenever a client has read the state of a job."""

    async def count(*arguments):
        found = await jobs(*arguments)
        reads.append(found)
        return found

    reads = []
    jobs = RemoteStore.jobs
    monkeypatch.setattr(RemoteStore, "jobs", count)
    return reads


@pytest.fixture
def begin_wait(reads):
    """Begins `queue.wait` in a thread, and returns its future once the call has found its job."""

    def begin(queue, id):
        future = threads.submit(queue.wait, id, 60)
        wait_until(lambda: reads, "the wait has begun")
        return future

    with ThreadPoolExecutor() as threads:
        yield begin


@pytest.mark.parametrize("value", [{"sum": [3]}, None, 0, ""])
def test_result_is_kept_with_the_acknowledgement(client, name, queue, value):
    def handle(job):
        stop.set()
        tokens.append(job.token)
        return value

    tokens = []
    id = queue.put(1)
    queue.work(handle, stop=(stop := threading.Event()))
    assert queue.job(id) == client.queue(name).wait(id, 0) == JobStatus(id, "done", 1, result=value)
    [entry] = client.range(prefix=f"{name}/")
    assert entry.created_revision == tokens[0] + 1
    assert 3500 < client.ttl(entry.key) <= 3600
    assert name.encode() not in client.queues()


def finish_with(queue, result):
    """Let `work` finish one job with this result, and return the job's state."""
    stop = threading.Event()
    id = queue.put("job")
    queue.work(lambda _: stop.set() or result, stop=stop)
    return queue.job(id)


def test_group_keeps_the_results_of_prefetched_jobs(client, name):
    def handle(job):
        if len(seen) == 39:
            stop.set()
        seen.append(job.id)
        return job.value * 2

    seen = []
    queues = [client.queue(f"{name}/{number}") for number in range(2)]
    client.transaction(then=[queues[number % 2].putting(number, id=str(number)) for number in range(40)])
    group = client.queue_group([f"{name}/0", f"{name}/1"], keep=timedelta(hours=1))
    group.work(handle, stop=(stop := threading.Event()), prefetch=8)
    assert [queues[number % 2].wait(str(number), 30).result for number in range(40)] == [*range(0, 80, 2)]


def test_job_that_the_program_acknowledges_is_done_without_a_value(client, name, queue):
    ids = [queue.put(number) for number in range(5)]
    queue.take().ack()
    with queue.take():
        pass
    client.transaction(then=[Put(f"{name}-effect", "1"), queue.take().acking()])
    client.transaction(Absent(f"{name}-effect"), otherwise=queue.take().acking())
    work_once(queue, lambda job: job.ack() or "too late")
    assert [*map(queue.job, ids)] == [JobStatus(id, "done", 1) for id in ids]
    assert all(client.ttl(key) for key in client.keys(f"{name}/"))


@pytest.mark.parametrize(
    ("result", "reason"),
    [(object(), "can't be encoded"), ("x" * (1 << 20), "at most"), ("x" * (40 << 20), "MAX_VALUE_BYTES")],
    ids=["unencodable", "large", "huge"],
)
def test_job_whose_result_cannot_be_kept_is_done_with_the_reason(queue, result, reason):
    status = finish_with(queue, result)
    assert (status.state, status.attempts, status.result) == ("done", 1, None)
    assert reason in status.result_error


@pytest.mark.parametrize("is_large", [False, True])
def test_result_survives_an_interrupt_of_the_loop(client, name, queue, is_large):
    def handle(job):
        if job.value == "second":
            raise KeyboardInterrupt
        return "x" * (2 << 20 if is_large else 1) if job.value == "first" else None

    client.transaction(
        then=[queue.putting(value, id=id) for id, value in zip("abcd", ["warm", "first", "second", 0], strict=True)]
    )
    with pytest.raises(KeyboardInterrupt):
        queue.work(handle, prefetch=4)
    status = queue.wait("b", 30)
    assert (status.state, status.result) == ("done", None if is_large else "x")
    assert bool(status.result_error) == is_large


def test_acking_needs_no_space_of_the_reserve_for_results(client, name, queue):
    id = queue.put(1)
    job = queue.take()
    client.set_quota(f"{name}/", 65_700)
    fill(client, name, reserve=1)
    assert client.transaction(then=job.acking())
    assert queue.job(id).state == "done"


def test_full_quota_keeps_results_within_its_reserve(client, name, queue):
    ids = [queue.put(size) for size in (100_000, 500_000)]
    client.set_quota(f"{name}/", 65_700)
    fill(client, name, reserve=0)
    for _ in ids:
        stop = threading.Event()
        queue.work(lambda job, stop=stop: stop.set() or "x" * job.value, stop=stop)
    small, large = map(queue.job, ids)
    assert len(small.result) == 100_000
    assert (large.state, large.result) == ("done", None)
    assert "no space" in large.result_error


def test_result_has_the_codec_of_its_queue(client, name):
    status = finish_with(client.queue(name, "text", keep=60), "not JSON")
    assert status.result == "not JSON"
    assert client.queue(name).job(status.id).result == b"not JSON"


def test_reused_id_never_shows_the_earlier_result(client, name, queue):
    id = finish_with(queue, "first").id
    client.transaction(then=queue.putting(2, id=id))
    assert queue.job(id) == JobStatus(id, "waiting", 0)
    with pytest.raises(TimeoutError):
        queue.wait(id, 0)
    client.queue(name).take().ack()
    assert queue.wait(id) is None


def test_result_hides_an_earlier_failure_of_its_id(queue):
    queue.put(1, id="a")
    queue.take().fail("first")
    queue.put(2, id="a")
    queue.take().ack()
    assert queue.job("a").state == "done"


def test_id_that_has_failed_twice_shows_the_later_failure(queue):
    for id in "a", "a~1":
        queue.put(1, id=id)
        queue.take().fail(f"first of {id}")
    assert queue.job("a").failure.message == "first of a"
    queue.put(2, id="a", ordering_key="anna")
    queue.take().fail("second")
    for status in queue.job("a"), queue.wait("a"):
        assert (status.failure.message, status.ordering_key, queue.failed[status.id]) == ("second", "anna", 2)


@pytest.mark.parametrize("ending", ["acknowledged", "cancelled"])
def test_wait_does_not_take_an_earlier_failure_for_the_end_of_its_job(client, name, begin_wait, monkeypatch, ending):
    def note_events(feed):
        popped = pop_all(feed)
        events.extend(popped)
        return popped

    events = []
    pop_all = Feed.pop_all
    monkeypatch.setattr(Feed, "pop_all", note_events)
    queue = client.queue(name)
    queue.put(1, id="a")
    queue.take().fail("first")
    queue.put(2, id="a")
    waiting = begin_wait(queue, "a")
    wait_until(lambda: any(event.kind == "put" for event in events), "the wait watches the job")
    if ending == "acknowledged":
        queue.take().ack()
    else:
        queue.cancel("a")
    assert waiting.result() is None


def test_wait_reads_again_only_when_the_job_has_ended(queue, begin_wait, reads):
    id = queue.put(1)
    waiting = begin_wait(queue, id)
    queue.take().release()
    queue.take().ack()
    assert waiting.result() == JobStatus(id, "done", 2)
    assert len(reads) == 2


def test_wait_returns_a_failure_with_its_reason(queue, begin_wait):
    id = queue.put(1)
    waiting = begin_wait(queue, id)
    queue.take().fail("no such account")
    assert waiting.result().failure.message == "no such account"
    assert queue.wait(id).failure.message == "no such account"


@pytest.mark.parametrize(("force", "state"), [(False, None), (True, "failed")])
def test_wait_ends_when_its_job_is_cancelled(queue, begin_wait, force, state):
    waiting = begin_wait(queue, id := queue.put(1))
    queue.cancel(id, force=force)
    assert getattr(waiting.result(), "state", None) == state


def test_wait_ends_when_its_client_is_closed(addresses, name, begin_wait):
    client = Client(addresses)
    waiting = begin_wait(client.queue(name), client.queue(name).put(1))
    client.close()
    assert waiting.exception().code == "CANCELLED"


def test_timeout_leaves_the_job(queue):
    with pytest.raises(TimeoutError, match=r"after 0\.05 s") as raised:
        queue.wait(id := queue.put(1), timeout=0.05)
    assert isinstance(raised.value, Error)
    assert queue.job(id).state == "waiting"


async def test_results_with_asyncio(addresses, name):
    async def handle(job):
        stop.set()
        return sum(job.value)

    async with AsyncClient(addresses) as client:
        queue = client.queue(name, keep=60)
        assert await queue.wait("no such job") is None
        id = await queue.put([1, 2])
        with pytest.raises(TimeoutError):
            await queue.wait(id, timeout=0.05)
        status, _ = await asyncio.gather(queue.wait(id), queue.work(handle, stop=(stop := asyncio.Event())))
        assert status == await queue.job(id) == JobStatus(id, "done", 1, result=3)


@slow_test
def test_wait_outlasts_an_outage_but_not_its_timeout(tmp_path, begin_wait):
    with Cluster(tmp_path, 1) as cluster:
        cluster.start()
        cluster.leader()
        with Client(cluster.addresses, timeout=1) as impatient, Client(cluster.addresses, timeout=60) as client:
            id = client.queue("q").put(1)
            waiting = begin_wait(impatient.queue("q"), id)
            cluster.kill()
            with pytest.raises(TimeoutError):
                client.queue("q").wait(id, timeout=1)
            cluster.start()
            client.queue("q", keep=60).take().ack()
            assert waiting.result().state == "done"


@pytest.mark.parametrize("ending", ["work", "with"])
@pytest.mark.parametrize(("attempt", "seconds"), [(1, 500), (2, 6000), (4, 6000)])
def test_backoff_chooses_the_delay_and_repeats_the_last(client, name, ending, attempt, seconds):
    queue = client.queue(name, backoff=[500, timedelta(minutes=100)])
    id = queue.put(1)
    for _ in range(attempt - 1):
        queue.take().release()
    if ending == "work":
        work_once(queue, lambda job: 1 / 0)
    else:
        with pytest.raises(ZeroDivisionError), queue.take():
            raise ZeroDivisionError
    assert (queue.job(id).due - datetime.now(UTC)).total_seconds() == pytest.approx(seconds, abs=60)


def test_queue_objects_with_other_options_are_not_shared(client, name):
    plain = client.queue(name)
    assert finish_with(client.queue(name, keep=60), 1).result == 1
    assert finish_with(client.queue(name), 1) is finish_with(plain, 1) is None


@pytest.mark.parametrize(
    ("options", "error"),
    [
        *[({"keep": keep}, WrongValue) for keep in (0, -1, float("inf"))],
        *[({"keep": keep}, WrongType) for keep in (True, "60")],
        *[({"backoff": backoff}, WrongValue) for backoff in ([], [1, -1], [float("nan")])],
        *[({"backoff": backoff}, WrongType) for backoff in (5, "5", b"5", [None], {1, 2})],
    ],
)
def test_invalid_option_is_refused(client, options, error):
    with pytest.raises(error, match=next(iter(options))):
        client.queue("q", **options)


def test_negative_delay_is_refused_with_the_right_range(queue):
    queue.put(1)
    job = queue.take()
    with pytest.raises(WrongValue, match="delay must be 0 or more seconds, not -1"):
        job.release(-1)
