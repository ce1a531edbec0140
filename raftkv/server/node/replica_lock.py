"""A lock that lets any thread run the replica: this member's Raft algorithm, storage and state machine. Its holder
processes the inputs of all threads in batches.

This is flat combining. A thread with an input appends it to a queue, and tries to take the lock without waiting. The
thread that gets the lock runs rounds until the queue is empty. Each round processes all inputs that have arrived, with
one write to the disk. Then the thread releases the lock *and checks the queue once more*: a thread whose input arrived
just before the release could not get the lock, so no other thread would process this input.

So the inputs that arrive during a round form the next batch, and no write waits for a batch to fill. A write reaches
the disk without a thread switch, which would cost 35 us.

* One thread, the timer, runs the rounds that are due without an input. A thread that has other work to do (a client's
  connection, a peer's replies) runs a limited number of rounds, and then leaves the rest to the timer.
* While a leader's disk is slow, the timer runs all rounds (`is_timer_only`). The thread switch is then short compared
  with the sync, during which the other threads go on serving reads and receiving the followers' replies.
* After an exception in a round there is never another round, so the node sends nothing that depends on the failed one.
"""

import threading
from collections import deque
from collections.abc import Callable
from typing import Final, Protocol

from raftkv.common.system import timed_waits
from raftkv.common.system.threads import new_thread

_ROUND_WAIT: Final = 0.002
"""How many seconds an event loop with new inputs waits for another thread's rounds. If the loop kept reading instead,
it would wake for each request and compete with the round for the interpreter's lock, which costs a leader a fifth of
its CPU time. The wait is limited so that the loop goes on serving reads during an unusually slow sync."""
_LONGEST_SLEEP: Final = 60.0
"""Upper limit for one wait, in seconds: the operating system rejects very long timeouts."""


class InputProcessor[Input](Protocol):
    """Processes the inputs, while the lock is held (`Rounds` in rounds.py)."""

    def run_round(self, inputs: list[Input], now: float, /) -> bool:
        """Process the inputs, and carry out the results: disk writes, messages and responses. Returns whether another
        round is due at once."""

    def step(self, inputs: list[Input], now: float, /) -> None:
        """Process the inputs, but leave the results to the next round."""

    def deadline(self) -> float:
        """When the next round is due even without an input, in seconds of the same clock as `now`."""


def _take_all[Input](arrived: deque[Input]) -> list[Input]:
    """Empty the queue. Inputs that arrive meanwhile stay in it."""
    return [arrived.popleft() for _ in range(len(arrived))]


class ReplicaLock[Input]:
    def __init__(self, clock: Callable[[], float], fail: Callable[[BaseException], None], max_rounds: int = 4) -> None:
        """`fail` is called once, by the thread whose round raised, and has to stop the node. A thread other than the
        timer runs at most `max_rounds` rounds at a time."""
        self._clock = clock
        self._fail = fail
        self._max_rounds = max_rounds
        self._queue: deque[Input] = deque()
        self._to_step: deque[Input] = deque()
        """Inputs of `step_only`."""
        self._loops: dict[int, bool] = {}
        """Thread id of each event loop that will call `run_queued` -> whether that loop has queued an input. Each
        thread changes only its own item."""
        self._lock = threading.Lock()
        self._unfinished = False
        """Another round is due at once. Written by the holder."""
        self._failed = False
        """A round has raised an exception. No round runs after it."""
        self._wake = timed_waits.event()
        self._sleeps_until = 0.0
        """When the timer will wake up; 0 while it is awake."""
        self._stopping = False
        self.is_timer_only = False
        """Whether all other threads leave their inputs to the timer, as in `delegate`. Written by the holder."""
        self._timer = new_thread("timer", self._run_timer)

    def attach(self, worker: InputProcessor[Input]) -> None:
        """Let this worker process the inputs. Call this before the first input."""
        self._worker = worker
        self._deadline = worker.deadline()

    def start(self) -> None:
        """Start the timer. Inputs may be submitted earlier."""
        self._timer.start()

    def submit(self, item: Input) -> None:
        """Queue an input, and process the queue if no other thread does. Safe from any thread; never waits for the
        lock."""
        self._queue.append(item)
        self._try_run()

    def submit_together(self, work: Callable[[], None]) -> None:
        """Call `work`, and process the inputs that it submits in one round. `work` must not wait."""
        has_lock = self._lock.acquire(blocking=False)  # while any thread has the lock, `submit` only queues
        try:
            work()
        finally:
            if has_lock:
                self._lock.release()
            self._try_run()

    def enqueue(self, item: Input) -> None:
        """Queue an input. An event loop processes it when it has read all that has arrived, together with the other
        inputs. Any other thread delegates it, so the caller may hold locks, and never waits for the disk."""
        me = threading.get_ident()
        if me in self._loops:
            self._queue.append(item)
            self._loops[me] = True
        else:
            self.delegate(item)

    def is_batching(self) -> bool:
        """Whether this thread is an event loop that will call `run_queued` before it waits."""
        return threading.get_ident() in self._loops

    def run_queued(self) -> None:
        """Process the queue if this thread has added to it. Only for event loops: the first call is a promise to call
        this again before each wait."""
        me = threading.get_ident()
        if self._loops.get(me):
            # This thread stops counting as an event loop meanwhile, since no further call would process what the
            # callbacks of these rounds enqueue.
            del self._loops[me]
            lock = self._lock
            has_lock = not self.is_timer_only and (lock.acquire(False) or timed_waits.acquire(lock, _ROUND_WAIT))
            if not has_lock or self._run_and_release():
                self._try_run()
        self._loops[me] = False

    def step_only(self, item: Input) -> None:
        """Submit an input whose results can wait for the next round. This thread processes it now if the lock is free;
        otherwise the next thread that gets the lock does."""
        if self.is_timer_only:
            self.delegate(item)
            return
        self._to_step.append(item)
        if self._lock.acquire(blocking=False) and self._run_and_release():
            self._try_run()

    def delegate(self, item: Input) -> None:
        """Queue an input for another thread: the one that holds the lock, or else the timer. This is for threads that
        must not wait for the disk. No input is missed, because the holder checks the queue after it has released the
        lock, and the timer checks it before it sleeps."""
        self._queue.append(item)
        self._try_run(delegates=True)

    def finish(self, last_worker: Callable[[], InputProcessor[Input]]) -> None:
        """Stop the timer, wait for the end of the current round, and let another worker process all later inputs.
        `last_worker` creates this worker, and is called with the lock held."""
        self._stopping = True
        self._wake.set()
        if self._timer.is_alive():
            self._timer.join()
        with self._lock:
            self.attach(last_worker())
            self._unfinished = False
        self._try_run()

    # ---- holding the lock --------------------------------------------------------------------------------------------

    def take(self, is_wanted: Callable[[Input], bool]) -> list[Input]:
        """Remove and return the queued inputs for which `is_wanted` is true. Only for the worker, during a round."""
        taken: list[Input] = []
        others: list[Input] = []
        for item in _take_all(self._queue):
            (taken if is_wanted(item) else others).append(item)
        self._queue.extendleft(reversed(others))
        return taken

    def _try_run(self, delegates: bool = False) -> None:
        """Process the queue if no other thread does, or wake the timer to do so if this thread `delegates`. Safe from
        any thread; never waits for the lock."""
        if (delegates or self.is_timer_only) and not self._stopping:  # the timer of a stopping node may have ended
            if not self._lock.locked():
                self._wake.set()
            return
        while self._queue and not self._failed and self._lock.acquire(blocking=False):
            if not self._run_and_release():
                return

    def _run_and_release(self) -> bool:
        """Run rounds with the lock held, and release it. Returns whether the caller has to check the queue once more;
        if not, the timer does."""
        try:
            rounds = 0
            if self._to_step and not self._failed:
                self._worker.step(_take_all(self._to_step), self._clock())
            while not self._failed and rounds < self._max_rounds:
                is_due = self._queue or self._unfinished or (not rounds and self._clock() >= self._deadline)
                if not is_due:
                    break
                self._unfinished = self._worker.run_round(_take_all(self._queue), self._clock())
                rounds += 1
            self._deadline = deadline = self._worker.deadline()
            handed_over = self._unfinished or bool(self._queue)
        except BaseException as error:
            self._failed = True
            self._fail(error)
            return False
        finally:
            self._lock.release()
        if handed_over or deadline < self._sleeps_until:
            self._wake.set()
        return not handed_over or self._stopping  # the timer of a stopping node may have ended

    # ---- the timer ---------------------------------------------------------------------------------------------------

    def _run_timer(self) -> None:
        """The timer's thread. It may wait for the lock, since it has no other work."""
        while True:
            self._sleep()
            if self._stopping or self._failed:
                return
            self._lock.acquire()
            self._run_and_release()

    def _sleep(self) -> None:
        """Sleep until the deadline, or until another thread sets `_wake`. No wake-up is lost: the holder writes
        `_deadline` before it reads `_sleeps_until`, and this thread writes `_sleeps_until` before it reads
        `_deadline`."""
        self._sleeps_until = self._clock() + _LONGEST_SLEEP
        if not (self._queue or self._unfinished):
            self._sleeps_until = self._deadline
            self._wake.wait(min(max(self._deadline - self._clock(), 0.0), _LONGEST_SLEEP))
        self._wake.clear()
        self._sleeps_until = 0.0
