"""Random logs for the state machine."""

import random
from dataclasses import replace

from raftkv.common.protocol.operations import Batch, Code, Operation, encode_batch
from raftkv.core.raft.types import Entry, EntryKind
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.term_settings import TermSettings, encode_settings
from tests.support.state_driver import CLOSE, OPEN, SETTINGS


def random_log(seed: int, entries: int) -> list[Entry]:
    """A log in which everything happens often: few keys, few numbers, low limits, garbage, time in jumps."""
    rng = random.Random(seed)
    log: list[Entry] = []
    machine = StateMachine()  # only to learn the ids of sessions
    sessions = [0, 1]
    term, time_ms = 1, 0
    for index in range(1, entries + 1):
        time_ms += rng.choice([0, 1, 1, 5, 40]) if rng.random() < 0.9 else rng.randrange(-50, 200)
        kind, payload = _random_proposal(rng, sessions)
        if kind is EntryKind.NO_OP:
            term += rng.randrange(2)
        log.append(Entry(index, term, kind, payload, max(0, time_ms)))
        sessions += [result.value for result in machine.apply(log[-1]) if result.value]
        del sessions[2:-6]
    return log


def _random_proposal(rng: random.Random, sessions: list[int]) -> tuple[EntryKind, bytes]:
    chance = rng.random()
    if chance < 0.05:
        limits = (rng.randrange(1, 6), rng.choice([20, 100, 2000]), rng.randrange(1, 8), rng.choice([0, 161, 323, 484]))
        return EntryKind.NO_OP, rng.choice([b"", encode_settings(TermSettings(rng.randbytes(16), *limits))])
    if chance < 0.1:
        texts = [b"SET a it's b", b"DEL a", b"SETNX b 1", b"CAS a 1 2", b"CAS a", b"SET \xff"]
        return EntryKind.TEXT, rng.choice(texts)
    if chance < 0.15:
        return rng.choice(list(EntryKind)), rng.randbytes(rng.randrange(50))
    if chance < 0.2:
        return EntryKind.BATCH, encode_batch(Batch([Operation(Code.OPEN_SESSION)] * rng.randrange(1, 3)))
    session = rng.choice(sessions[-3:] if rng.random() < 0.8 else sessions)
    codes = [*Code][:6] if rng.random() < 0.1 else [*Code][:4]
    operations = [
        Operation(rng.choice(codes), rng.choice([b"a", b"b", b"c"]), rng.choice([b"", b"1"]), b"1", rng.randrange(12))
        for _ in range(rng.randrange(6))
    ]
    lowest_pending = rng.randrange(12) if rng.random() < 0.1 else 0
    return EntryKind.BATCH, encode_batch(Batch(operations, session, lowest_pending))


MAX_PENDING_WRITES = 12
OTHER_CODES = [Code.DELETE, Code.DELETE, Code.SET_IF_ABSENT, Code.COMPARE_AND_SET, Code.OPEN_SESSION]


class Writer:
    """A client with one session, as the log shows it."""

    def __init__(self, rng: random.Random, session: int) -> None:
        self.session = session
        self._rng = rng
        self._next = 1
        self._mark = 1

    def batch(self) -> Batch:
        rng = self._rng
        numbers = self._numbers(rng.randrange(1, 7))
        self._next = max(self._next, max(numbers) + 1)
        operations = [self._operation(number) for number in numbers]
        if rng.random() < 0.02:
            operations[rng.randrange(len(operations))] = CLOSE._replace(sequence=rng.choice([0, *numbers]))
        if rng.random() < 0.7:
            self._mark = rng.randrange(max(self._mark, self._next - 9), self._next + 1)
        return Batch(operations, self.session, self._mark if rng.random() < 0.9 else rng.randrange(self._next))

    def _numbers(self, count: int) -> list[int]:
        """Mostly the next ones, in a row."""
        rng = self._rng
        row = list(range(self._next, self._next + count))
        match rng.randrange(16):
            case 0:  # a retry, in part perhaps
                first = max(1, self._next - rng.randrange(1, 9))
                return list(range(first, first + count))
            case 1:  # a gap before
                return [number + 1 for number in row]
            case 2:  # a gap within, or twice the same
                return sorted(rng.choices(row, k=count))
            case 3:
                rng.shuffle(row)
            case 4 if rng.random() < 0.3:  # far ahead
                return [number + rng.randrange(MAX_PENDING_WRITES) for number in row]
        return row

    def _operation(self, number: int) -> Operation:
        rng = self._rng
        code = Code.SET if rng.random() < 0.93 else rng.choice(OTHER_CODES)
        return Operation(code, rng.choice([b"a", b"b", b"cc", b"d", b""]), rng.choice([b"", b"1", b"22"]), b"1", number)


def log_of_writers(seed: int, entries: int) -> list[Entry]:
    """Three sessions at a time, and leaders with different limits on the state."""
    rng = random.Random(seed)
    machine = StateMachine()  # only to learn the ids of sessions
    settings = replace(SETTINGS, max_unanswered=MAX_PENDING_WRITES)
    log = [Entry(1, 1, EntryKind.NO_OP, encode_settings(settings))]
    machine.apply(log[0])
    writers: list[Writer] = []
    for index in range(2, entries + 1):
        kind, batch = EntryKind.BATCH, Batch([OPEN])
        if rng.random() < 0.02:
            limit = rng.choice([0, 0, 330, 500, 660])
            log.append(Entry(index, 1, EntryKind.NO_OP, encode_settings(replace(settings, max_state_bytes=limit))))
        elif len(writers) < 3 or rng.random() < 0.02:
            log.append(Entry(index, 1, kind, encode_batch(batch)))
        else:
            batch = rng.choice(writers[-3:]).batch()
            log.append(Entry(index, 1, kind, encode_batch(batch)))
        results = machine.apply(log[-1])
        writers += [Writer(rng, result.value) for result in results if result.value]
        if CLOSE.code in [operation.code for operation in batch.operations]:
            writers = [writer for writer in writers if writer.session in machine._sessions]
    return log
