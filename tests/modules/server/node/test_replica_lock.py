"""The replica's lock: one thread at a time holds it, every input is processed, and no thread has to process the inputs
of others for ever."""

import math
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

from raftkv.common.system import clock
from raftkv.server.node.replica_lock import ReplicaLock
from tests.support.long_tests import quick_test
from tests.support.processes import wait_until

pytestmark = quick_test

NEVER = math.inf


class Worker:
    """Records its inputs and the threads that run it, and counts calls that overlap."""

    def __init__(self) -> None:
        self.batches: list[list[int]] = []
        self.threads: list[str] = []
        self.told: list[int] = []
        self.more = 0
        """How many more rounds it asks for."""
        self.wanted_at = NEVER
        self.delays: list[float] = []
        """Each round takes one of these, and sets the deadline so many seconds ahead."""
        self.during: Callable[[], None] = lambda: None
        """Called in each round."""
        self.overlaps = 0
        self._entered = threading.Lock()

    def run_round(self, inputs: list[int], now: float) -> bool:
        if not self._entered.acquire(blocking=False):
            self.overlaps += 1
            return False
        try:
            self.threads.append(threading.current_thread().name)
            self.batches.append(inputs)
            if now >= self.wanted_at:
                self.wanted_at = NEVER
            if self.delays:
                self.wanted_at = now + self.delays.pop(0)
            self.during()
            self.more -= 1
            return self.more > 0
        finally:
            self._entered.release()

    def step(self, inputs: list[int], now: float) -> None:
        assert self._entered.acquire(blocking=False)
        self.told += inputs
        self._entered.release()

    def deadline(self) -> float:
        return self.wanted_at

    def wait_for_rounds(self, count: int) -> None:
        wait_until(lambda: len(self.batches) == count, f"round {count}")

    @property
    def seen(self) -> list[int]:
        return [item for batch in self.batches for item in batch]


class Running:
    """A started lock and its worker."""

    def __init__(self, max_rounds: int = 4) -> None:
        self.worker = Worker()
        self.failures: list[BaseException] = []
        self.lock: ReplicaLock[int] = ReplicaLock(clock.now, self.failures.append, max_rounds)
        self.lock.attach(self.worker)
        self.lock.start()
        wait_until(lambda: self.lock._sleeps_until == NEVER, "the timer has found the queue empty")

    def submit_from_another_thread(self, item: int) -> threading.Thread:
        thread = threading.Thread(target=self.lock.submit, args=(item,), name=f"submitter of {item}")
        thread.start()
        return thread

    @contextmanager
    def busy_with(self, item: int) -> Iterator[None]:
        """Another thread holds the lock, in a round with this input, until the end of the block."""
        gate = Gate()
        self.worker.during = gate
        holder = self.submit_from_another_thread(item)
        assert gate.reached.wait(10)
        self.worker.during = lambda: None
        try:
            yield
        finally:
            gate.open()
            holder.join(10)


class Gate:
    """Blocks the calling thread until it is opened."""

    def __init__(self) -> None:
        self.reached = threading.Event()
        self._open = threading.Event()

    def __call__(self) -> None:
        self.reached.set()
        assert self._open.wait(10), "nobody opened the gate"

    def open(self) -> None:
        self._open.set()


@pytest.fixture
def running() -> Iterator[Running]:
    running = Running()
    yield running
    running.lock.finish(Worker)
    assert running.worker.overlaps == 0, "two threads held the lock at once"


def test_submitting_thread_runs_the_round(running: Running) -> None:
    running.lock.submit(1)
    assert running.worker.batches == [[1]]
    assert running.worker.threads == [threading.current_thread().name]


def test_timer_runs_the_round_of_a_delegated_input(running: Running) -> None:
    running.lock.delegate(1)
    running.worker.wait_for_rounds(1)
    running.lock.delegate(2)
    running.worker.wait_for_rounds(2)
    assert running.worker.batches == [[1], [2]]
    assert running.worker.threads == ["timer"] * 2


def test_delegating_thread_never_runs_a_round() -> None:
    """Or a slow disk would block the thread that receives the heartbeats."""
    worker = Worker()
    lock: ReplicaLock[int] = ReplicaLock(clock.now, lambda error: pytest.fail(str(error)))  # the timer is not started
    lock.attach(worker)
    lock.delegate(1)
    lock.run_queued()
    assert not worker.batches
    lock.enqueue(2)
    lock.run_queued()
    assert worker.batches == [[1, 2]]
    lock.delegate(3)
    lock.run_queued()
    assert worker.batches == [[1, 2]]


def test_inputs_that_are_submitted_together_share_a_round() -> None:
    worker = Worker()
    lock: ReplicaLock[int] = ReplicaLock(clock.now, lambda error: pytest.fail(str(error)))
    lock.attach(worker)
    lock.submit_together(lambda: [lock.submit(item) for item in (1, 2, 3)])
    lock.submit(4)
    assert worker.batches == [[1, 2, 3], [4]]


def test_input_of_a_thread_that_is_no_event_loop_is_processed_by_the_timer(running: Running) -> None:
    assert not running.lock.is_batching()
    running.lock.enqueue(1)
    wait_until(lambda: running.worker.batches == [[1]], "the input is processed")
    assert running.worker.threads == ["timer"]


def test_delegated_input_is_processed_by_the_thread_that_holds_the_lock(running: Running) -> None:
    with running.busy_with(1):
        running.lock.delegate(2)
        running.lock.delegate(3)
        assert running.worker.batches == [[1]]
    assert running.worker.batches == [[1], [2, 3]]


def test_step_only_runs_no_round(running: Running) -> None:
    running.lock.step_only(1)
    assert (running.worker.told, running.worker.batches) == ([1], [])


def test_step_only_leaves_the_input_to_the_next_holder_if_the_lock_is_taken(running: Running) -> None:
    with running.busy_with(1):
        running.lock.step_only(2)
        assert not running.worker.told
    running.lock.submit(3)
    assert (running.worker.told, running.worker.seen) == ([2], [1, 3])


def test_input_submitted_during_step_only_is_processed(running: Running) -> None:
    step = running.worker.step

    def step_and_submit(inputs: list[int], now: float) -> None:
        step(inputs, now)
        running.submit_from_another_thread(2).join()

    running.worker.step = step_and_submit  # type: ignore[method-assign]
    running.lock.step_only(1)
    running.worker.wait_for_rounds(1)
    assert running.worker.seen == [2]


def test_delegated_input_is_processed_before_the_start_and_after_the_end() -> None:
    worker, last = Worker(), Worker()
    lock: ReplicaLock[int] = ReplicaLock(clock.now, lambda error: pytest.fail(str(error)))
    lock.attach(worker)
    lock.delegate(1)
    lock.start()
    worker.wait_for_rounds(1)
    lock.finish(lambda: last)
    lock.delegate(2)
    assert (worker.seen, last.seen) == ([1], [2])


def test_submitting_thread_empties_the_queue_after_the_end() -> None:
    """There is no timer any more that could process the rest."""
    last = Worker()
    lock: ReplicaLock[int] = ReplicaLock(clock.now, lambda error: pytest.fail(str(error)), max_rounds=2)
    lock.attach(Worker())
    lock.start()
    lock.finish(lambda: last)
    more = iter(range(2, 8))

    def submit_the_next() -> None:
        for item in more:
            lock.submit(item)
            return

    last.during = submit_the_next
    lock.submit(1)
    assert last.seen == [1, 2, 3, 4, 5, 6, 7]


def test_submitting_thread_does_not_wait_for_the_lock(running: Running) -> None:
    with running.busy_with(1):
        running.lock.submit(2)  # returns during the round
        assert running.worker.batches == [[1]]
    assert running.worker.batches == [[1], [2]]
    assert running.worker.threads == ["submitter of 1"] * 2


def test_inputs_that_arrive_during_a_round_form_the_next_batch(running: Running) -> None:
    with running.busy_with(0):
        for item in range(1, 6):
            running.lock.submit(item)
    assert running.worker.batches == [[0], [1, 2, 3, 4, 5]]


def test_time_of_a_round_is_not_before_its_inputs() -> None:
    """The process may be suspended between any two statements. If the clock were read first, a read that arrives during
    the suspension would be served under a lease that has expired."""
    arrived: list[float] = []
    rounds: list[tuple[list[int], float]] = []

    class Reader:
        def run_round(self, inputs: list[int], now: float) -> bool:
            rounds.append((inputs, now))
            return False

        def step(self, inputs: list[int], now: float) -> None: ...

        def deadline(self) -> float:
            return NEVER

    def now_then_suspended() -> float:
        now = clock.now()
        if not arrived:  # after the suspension, the time that is returned is an old one
            arrived.append(clock.now())
            lock.submit(2)
        return now

    lock: ReplicaLock[int] = ReplicaLock(now_then_suspended, lambda error: None)
    lock.attach(Reader())
    lock.submit(1)
    assert [inputs for inputs, _ in rounds] == [[1], [2]]
    assert rounds[1][1] >= arrived[0]


def test_input_submitted_within_a_round_is_processed_in_the_next(running: Running) -> None:
    """As when a call to a peer fails at once, in the thread that sends it."""
    running.worker.during = lambda: running.lock.submit(2) if running.worker.seen == [1] else None
    running.lock.submit(1)
    assert running.worker.batches == [[1], [2]]


@pytest.mark.parametrize("max_rounds", [1, 4])
def test_no_input_of_many_threads_is_missed(max_rounds: int) -> None:
    """There is no deadline here, so an input that is missed once stays in the queue."""
    running = Running(max_rounds)
    threads, each = 8, 1500
    start = threading.Barrier(threads)

    def submit_many(first: int) -> None:
        start.wait()
        for item in range(first, first + each):
            running.lock.submit(item)

    submitters = [threading.Thread(target=submit_many, args=(k * each,)) for k in range(threads)]
    for thread in submitters:
        thread.start()
    for thread in submitters:
        thread.join()
    wait_until(lambda: len(running.worker.seen) == threads * each, "every input is taken")
    assert sorted(running.worker.seen) == list(range(threads * each))
    assert running.worker.overlaps == 0
    running.lock.finish(Worker)


class LockWithAVisitor:
    """Calls `visit` just before it is released: after the holder's last look into the queue."""

    def __init__(self, visit: Callable[[], None]) -> None:
        self._visit = visit
        self._lock = threading.Lock()

    def acquire(self, blocking: bool = True) -> bool:
        return self._lock.acquire(blocking)

    def release(self) -> None:
        self._visit()
        self._lock.release()


@pytest.mark.parametrize("holder", ["submitter", "timer", "stepper"])
def test_input_that_arrives_just_before_the_release_is_processed(holder: str) -> None:
    running = Running()
    visits = [2]

    def visit() -> None:
        has_worked = running.worker.threads == ["timer" if holder == "timer" else "submitter of 1"]
        if visits and (running.worker.told if holder == "stepper" else has_worked):
            running.submit_from_another_thread(visits.pop()).join(10)

    running.lock._lock = visited = LockWithAVisitor(visit)  # type: ignore[assignment]
    if holder == "timer":
        running.worker.wanted_at = clock.now()
        running.lock._wake.set()
    elif holder == "stepper":
        running.lock.step_only(1)
    else:
        running.submit_from_another_thread(1)
    wait_until(lambda: 2 in running.worker.seen, "the input that came last")
    running.lock._lock = visited._lock  # its holder may not have released it yet
    running.lock.finish(Worker)


def test_timer_takes_over_after_a_few_rounds(running: Running) -> None:
    running.worker.more = 50
    running.lock.submit(1)
    assert running.worker.threads[:4] == [threading.current_thread().name] * 4
    wait_until(lambda: len(running.worker.batches) == 50, "the timer runs the rest")
    assert set(running.worker.threads[4:]) == {"timer"}


def test_timer_takes_over_while_inputs_keep_arriving(running: Running) -> None:
    def submit_another() -> None:
        if len(running.worker.batches) < 50:
            running.lock.submit(len(running.worker.batches))

    running.worker.during = submit_another
    running.lock.submit(0)
    running.worker.wait_for_rounds(50)
    assert running.worker.threads.count(threading.current_thread().name) <= 4


def test_timer_runs_all_remaining_rounds_without_further_inputs(running: Running) -> None:
    for rounds in range(1, 12):
        with running.lock._lock:  # the previous round may not have ended yet
            running.worker.more = rounds
        running.lock.submit(rounds)
        running.worker.wait_for_rounds(sum(range(rounds + 1)))


def test_timer_runs_a_round_at_the_deadline(running: Running) -> None:
    running.worker.delays, due = [0.05], clock.now() + 0.05
    running.lock.submit(1)  # the timer learns the deadline
    wait_until(lambda: len(running.worker.batches) == 2, "the timer's round")
    assert clock.now() >= due
    assert running.worker.batches == [[1], []]
    assert running.worker.threads[1] == "timer"


def test_earlier_deadline_wakes_the_timer(running: Running) -> None:
    running.worker.delays = [30, 0.05]
    running.lock.submit(1)
    running.lock.submit(2)
    wait_until(lambda: len(running.worker.batches) == 3, "the timer's round", seconds=5)


@pytest.mark.parametrize("by_the_timer", [False, True])
def test_no_round_follows_an_exception(by_the_timer: bool) -> None:
    running = Running()

    def fail() -> None:
        if not by_the_timer or threading.current_thread().name == "timer":
            raise OSError("the disk is gone")

    running.worker.delays, running.worker.during = [0.03], fail
    running.lock.submit(1)
    wait_until(lambda: running.failures, "the failure is reported")
    rounds = len(running.worker.batches)
    running.worker.during = lambda: None
    running.lock.submit(2)
    running.lock.submit(3)
    running.lock.step_only(4)
    assert (len(running.worker.batches), running.worker.told) == (rounds, [])
    assert [str(error) for error in running.failures] == ["the disk is gone"]
    running.lock.finish(Worker)


def test_last_worker_processes_inputs_after_the_end(running: Running) -> None:
    running.lock.submit(1)
    last = Worker()
    running.lock.finish(lambda: last)
    running.lock.submit(2)
    assert (running.worker.seen, last.seen) == ([1], [2])


def test_finish_waits_for_the_current_round_and_leaves_the_queue_empty(running: Running) -> None:
    gate = Gate()
    running.worker.during = gate
    holder = running.submit_from_another_thread(1)
    assert gate.reached.wait(10)
    last = Worker()
    ending = threading.Thread(target=running.lock.finish, args=(lambda: last,))
    ending.start()
    running.lock.submit(2)
    assert ending.is_alive()
    gate.open()
    ending.join(10)
    holder.join(10)
    assert sorted(running.worker.seen + last.seen) == [1, 2]


def test_event_loop_goes_on_while_another_threads_round_hangs(running: Running) -> None:
    running.lock.run_queued()
    with running.busy_with(1):
        running.lock.enqueue(2)
        running.lock.run_queued()
        assert running.worker.batches == [[1]]
    assert running.worker.batches == [[1], [2]]


def test_timer_alone_processes_all_inputs_in_order_if_the_others_must_not_wait():
    running = Running()
    lock, worker = running.lock, running.worker
    lock.is_timer_only = True
    lock.run_queued()
    for item, submit in enumerate([lock.submit, lock.enqueue, lock.step_only, lock.delegate] * 5):
        submit(item)
        lock.run_queued()
        worker.wait_for_rounds(item + 1)
    assert (worker.seen, set(worker.threads)) == ([*range(20)], {"timer"})
    last = Worker()
    lock.finish(lambda: last)
    lock.submit(20)
    assert last.seen == [20]
