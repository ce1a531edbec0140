"""The checker against examples, against the definition, and against a time limit."""

import itertools
import math
import random
import time
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import pytest

from tests.harness.linearizability import brute_force
from tests.harness.linearizability.checker import check, main
from tests.harness.linearizability.generated import Shape, correct, with_a_lie, with_any_responses
from tests.harness.linearizability.history import Kind, Operation, Outcome, dump
from tests.harness.linearizability.verdict import Violation
from tests.support.long_tests import LONG, long_test


def op(
    client: str,
    interval: tuple[float, float],
    kind: Kind,
    *arguments: bytes,
    result: bytes | bool | None = None,
    outcome: Outcome = Outcome.OK,
    key: bytes = b"x",
) -> Operation:
    start, end = interval
    *expected, value = arguments or (b"",)
    return Operation(
        client, kind, key, start, None if end == math.inf else end, outcome, value, b"".join(expected), result
    )


def read(client: str, interval: tuple[float, float], result: bytes | None, key: bytes = b"x") -> Operation:
    return op(client, interval, Kind.GET, result=result, key=key)


def write(client: str, interval: tuple[float, float], value: bytes, key: bytes = b"x") -> Operation:
    return op(client, interval, Kind.SET, value, key=key)


def lost(client: str, since: float, kind: Kind, *arguments: bytes, gave_up: float = math.inf) -> Operation:
    return op(client, (since, gave_up), kind, *arguments, outcome=Outcome.UNKNOWN)


GOOD = {
    "nothing at all": [],
    "a read of what was written before": [write("a", (0, 1), b"1"), read("b", (2, 3), b"1")],
    "a read during a write sees the new value": [write("a", (0, 3), b"1"), read("b", (1, 2), b"1")],
    "a read during a write sees the old value": [write("a", (0, 3), b"1"), read("b", (1, 2), None)],
    "two writes at once, read in an order that neither clock gives": [
        write("a", (0, 10), b"1"),
        write("b", (1, 9), b"2"),
        read("c", (2, 3), b"2"),
        read("c", (4, 5), b"1"),
    ],
    "a lost write that came late": [
        lost("a", 0, Kind.SET, b"1", gave_up=1),
        read("b", (2, 3), None),
        read("b", (4, 5), b"1"),
    ],
    "a lost write that never came": [lost("a", 0, Kind.SET, b"1"), read("b", (2, 3), None)],
    "a lost delete that came between two reads": [
        write("a", (0, 1), b"1"),
        lost("a", 2, Kind.DELETE),
        read("b", (3, 4), b"1"),
        read("b", (5, 6), None),
    ],
    "a lost compare-and-set on top of a lost write": [
        lost("a", 0, Kind.SET, b"1"),
        lost("b", 1, Kind.COMPARE_AND_SET, b"1", b"2"),
        read("c", (2, 3), b"2"),
    ],
    "a lost write that only a delete noticed": [
        lost("a", 0, Kind.SET, b"1"),
        op("b", (1, 2), Kind.DELETE, result=True),
        op("b", (3, 4), Kind.DELETE, result=False),
    ],
    "a lost delete that is needed later, though it could have made space before": [
        write("a", (0, 2), b"1"),
        op("b", (1, 4), Kind.SET_IF_ABSENT, b"1", result=True),
        lost("c", 3, Kind.DELETE),
        read("a", (5, 6), None),
    ],
    "a refused write that nobody saw": [
        op("a", (0, 1), Kind.SET, b"1", outcome=Outcome.NOT_APPLIED),
        read("b", (2, 3), None),
    ],
    "a lost read, which says nothing": [write("a", (0, 1), b"1"), lost("b", 2, Kind.GET)],
    "set-if-absent, won by one of two": [
        op("a", (0, 3), Kind.SET_IF_ABSENT, b"1", result=False),
        op("b", (1, 2), Kind.SET_IF_ABSENT, b"2", result=True),
        read("a", (4, 5), b"2"),
    ],
    "compare-and-set, done and refused": [
        write("a", (0, 1), b"1"),
        op("a", (2, 3), Kind.COMPARE_AND_SET, b"1", b"2", result=True),
        op("a", (4, 5), Kind.COMPARE_AND_SET, b"1", b"3", result=False),
        read("a", (6, 7), b"2"),
    ],
    "compare-and-set of a missing key with an empty value": [
        op("a", (0, 1), Kind.COMPARE_AND_SET, b"", b"1", result=False),
        write("a", (2, 3), b""),
        op("a", (4, 5), Kind.COMPARE_AND_SET, b"", b"1", result=True),
    ],
    "an end and a beginning at the same time, taken for concurrent": [
        write("a", (0, 1), b"1"),
        read("b", (1, 2), None),
    ],
}

BAD = {
    "a stale read": [write("a", (0, 1), b"1"), write("a", (2, 3), b"2"), read("b", (4, 5), b"1")],
    "an acknowledged write that is gone": [write("a", (0, 1), b"1"), read("b", (2, 3), None)],
    "a value from nowhere": [write("a", (0, 1), b"1"), read("b", (2, 3), b"7")],
    "a read before the write began": [read("b", (0, 1), b"1"), write("a", (2, 3), b"1")],
    "two reads that turn a write back": [
        write("a", (0, 10), b"1"),
        read("b", (1, 2), b"1"),
        read("c", (3, 4), None),
    ],
    "a lost write seen, then unseen": [
        lost("a", 0, Kind.SET, b"1"),
        read("b", (2, 3), b"1"),
        read("b", (4, 5), None),
    ],
    "a lost write that came twice": [
        lost("a", 0, Kind.SET, b"1"),
        read("b", (1, 2), b"1"),
        write("b", (3, 4), b"2"),
        read("b", (5, 6), b"1"),
    ],
    "a lost write seen before it began": [read("b", (0, 1), b"1"), lost("a", 2, Kind.SET, b"1")],
    "a refused write that was seen": [
        op("a", (0, 1), Kind.SET, b"1", outcome=Outcome.NOT_APPLIED),
        read("b", (2, 3), b"1"),
    ],
    "set-if-absent, won twice": [
        op("a", (0, 1), Kind.SET_IF_ABSENT, b"1", result=True),
        op("b", (2, 3), Kind.SET_IF_ABSENT, b"2", result=True),
    ],
    "a delete of nothing that found something": [
        op("a", (0, 1), Kind.DELETE, result=True),
        lost("b", 2, Kind.SET, b"1"),
    ],
    "compare-and-set, done twice": [
        write("a", (0, 1), b"1"),
        op("a", (2, 5), Kind.COMPARE_AND_SET, b"1", b"2", result=True),
        op("b", (2, 5), Kind.COMPARE_AND_SET, b"1", b"3", result=True),
    ],
    "a retry applied twice": [
        write("a", (0, 1), b"1"),
        op("a", (2, 3), Kind.DELETE, result=True),
        op("b", (4, 5), Kind.SET_IF_ABSENT, b"2", result=True),
        read("b", (6, 7), None),
    ],
}


@pytest.mark.parametrize("name", GOOD)
def test_linearizable_history_is_accepted(name: str) -> None:
    assert brute_force.is_linearizable(GOOD[name])
    assert check(GOOD[name]).linearizable


@pytest.mark.parametrize("name", BAD)
def test_history_that_is_not_linearizable_is_refused(name: str) -> None:
    assert not brute_force.is_linearizable(BAD[name])
    verdict = check(BAD[name])
    assert not verdict.linearizable
    assert len(verdict.violations) == 1
    assert_explained(verdict.violations[0], BAD[name])


def assert_explained(violation: Violation, history: Sequence[Operation]) -> None:
    """Check everything that a violation claims against the definition. `history` is that of the violation's key."""
    prefix, culprit, order = violation.prefix, violation.culprit, violation.linearization
    assert culprit.took_effect_by == brute_force.impossible_from(history)
    assert not brute_force.is_linearizable(prefix)
    assert all(op.invoked_at <= culprit.took_effect_by for op in prefix)
    others = [op for op in prefix if op is not culprit]
    assert len(others) == len(prefix) - 1
    # The order contains every response except the culprit's, respects the times, and gives these responses.
    assert {op for op in others if op.outcome is Outcome.OK} <= set(order)
    assert not any(later.took_effect_by < earlier.invoked_at for earlier, later in itertools.combinations(order, 2))
    store: dict[bytes, bytes] = {}
    for op in order:
        response = brute_force.carry_out(op, store)
        assert op.outcome is Outcome.UNKNOWN or response == op.result
    values = {None, *(op.value for op in history), *(op.expected for op in history)}
    assert violation.all_tried
    assert set(violation.possible) == {
        value
        for value in values
        if brute_force.is_linearizable([*others, replace(culprit, kind=Kind.GET, result=value)])
    }


@pytest.mark.parametrize("history", [*GOOD.values(), *BAD.values()])
def test_operations_on_other_keys_make_no_difference(history: Sequence[Operation]) -> None:
    elsewhere = [replace(op, key=b"y") for op in GOOD["two writes at once, read in an order that neither clock gives"]]
    verdict = check([*history, *elsewhere])
    assert verdict.linearizable == check(history).linearizable
    assert all(violation.key == b"x" for violation in verdict.violations)


def small_history(seed: int) -> list[Operation]:
    rng = random.Random(seed)
    shape = Shape(
        operations=rng.randrange(1, 9),
        clients=rng.choice([2, 3, 8]),
        keys=rng.choice([1, 1, 1, 2]),
        values=rng.choice([1, 2, 3]),
        unknown=rng.choice([0, 0.2, 0.5]),
        not_applied=0.05,
    )
    history = correct(rng, shape)
    history = rng.choice([history, with_a_lie(rng, history, shape), with_any_responses(rng, history, shape)])
    rng.shuffle(history)
    return history


@pytest.mark.parametrize(
    "seeds", [pytest.param(range(i, i + 500), id=f"seeds{i}-{i + 499}") for i in range(0, 4000 if LONG else 500, 500)]
)
def test_checker_agrees_with_the_definition(seeds: range) -> None:
    verdicts = []
    for seed in seeds:
        history = small_history(seed)
        verdict = check(history)
        replay = f"seed {seed}; replay: python -m pytest tests/linearizability -k 'seeds{seeds[0]}-{seeds[-1]}'"
        assert verdict.linearizable == brute_force.is_linearizable(history), replay
        for violation in verdict.violations:
            assert_explained(violation, [op for op in history if op.key == violation.key])
        verdicts.append(verdict.linearizable)
    assert 0.2 < sum(verdicts) / len(verdicts) < 0.8, "one verdict is hardly tested"


def transaction(
    client: str,
    interval: tuple[float, float],
    found: dict[bytes, bytes | None],
    written: dict[bytes, bytes | None],
    outcome: Outcome = Outcome.OK,
) -> Operation:
    start, end = interval
    return Operation(
        client, Kind.TRANSACTION, b"", start, end, outcome, found=tuple(found.items()), written=tuple(written.items())
    )


def test_transaction_is_seen_as_a_whole_or_not_at_all() -> None:
    both = transaction("a", (0, 10), {b"x": None}, {b"x": b"1", b"y": b"1"})
    assert check([both, read("b", (1, 2), b"1"), read("b", (3, 4), b"1", b"y")]).linearizable
    [violation] = check([both, read("b", (1, 2), b"1"), read("b", (3, 4), None, b"y")]).violations
    assert violation.key == b"x, y"
    assert "contradicts what the others did and saw" in str(violation)


def test_transaction_with_an_unknown_outcome_can_take_effect_before_it_is_read() -> None:
    """It has to come before the write of x, though only the read of y shows that it happened."""
    unknown = transaction("a", (0, 1), {}, {b"x": b"1", b"y": b"1"}, Outcome.UNKNOWN)
    others = [write("b", (2, 3), b"2"), read("b", (4, 5), b"1", b"y"), read("b", (6, 7), b"2")]
    assert check([unknown, *others]).linearizable
    assert not check([unknown, *others, read("b", (8, 9), b"1")]).linearizable


def test_unknown_transactions_that_nothing_needs_are_not_tried() -> None:
    history = [transaction("a", (0, 1), {}, {b"x": b"%d" % n, b"y": b"%d" % n}, Outcome.UNKNOWN) for n in range(20)]
    history += [transaction("b", (n + 2, n + 2.5), {b"x": b"%d" % n}, {b"y": None}) for n in reversed(range(20))]
    assert check(history, max_configurations=100).linearizable
    history.append(transaction("b", (30, 31), {b"x": b"0"}, {}))
    assert check(history, max_configurations=100).violations


def test_checker_agrees_with_the_definition_for_transactions() -> None:
    verdicts = []
    for seed in range(2000 if LONG else 200):
        rng = random.Random(f"transactions/{seed}")
        shape = Shape(
            operations=rng.randrange(2, 8),
            keys=rng.choice([2, 3]),
            values=rng.choice([1, 2, 3]),
            unknown=rng.choice([0, 0.3, 0.5]),
            not_applied=0.05,
            transactions=0.6,
        )
        history = correct(rng, shape)
        history = rng.choice([history, with_a_lie(rng, history, shape), with_any_responses(rng, history, shape)])
        verdict = check(history)
        assert verdict.linearizable == brute_force.is_linearizable(history), f"seed {seed}"
        for violation in verdict.violations:
            keys = set(violation.key.split(b", "))
            assert violation.culprit.took_effect_by == brute_force.impossible_from(
                [op for op in history if keys & set(op.keys)]
            )
        verdicts.append(verdict.linearizable)
    assert 0.2 < sum(verdicts) / len(verdicts) < 0.8, "one verdict is hardly tested"


@pytest.mark.parametrize("seed", range(10 if LONG else 1))
def test_long_histories_with_transactions_are_accepted(seed: int) -> None:
    shape = Shape(operations=1000, clients=8, keys=4, values=0, unknown=0.02, transactions=0.5)
    history = correct(random.Random(seed), shape)
    assert check(history).linearizable, f"seed {seed}"


@pytest.mark.parametrize("seed", range(20 if LONG else 2))
@pytest.mark.parametrize("unknown", [0, 0.1])
def test_long_histories_of_a_correct_store_are_accepted(seed: int, unknown: float) -> None:
    rng = random.Random(seed)
    shape = Shape(operations=400, clients=8, keys=2, values=rng.choice([0, 3]), unknown=unknown)
    history = correct(rng, shape)
    assert check(history).linearizable, f"seed {seed}"


@pytest.mark.parametrize("seed", range(20 if LONG else 2))
@pytest.mark.parametrize("unknown", [0, 0.1])
def test_single_stale_read_in_a_long_history_is_found(seed: int, unknown: float) -> None:
    rng = random.Random(seed)
    history = correct(rng, Shape(operations=400, clients=8, keys=2, values=0, unknown=unknown, writes=0.5))
    reads = [i for i, op in enumerate(history) if op.kind is Kind.GET and op.outcome is Outcome.OK]
    i = rng.choice(reads[len(reads) // 2 :])
    old = next(op for op in history if op.kind is Kind.SET and op.outcome is Outcome.OK and op.key == history[i].key)
    history[i] = replace(history[i], result=old.value)
    [violation] = check(history).violations
    assert violation.culprit == history[i], f"seed {seed}"


TARGET_SECONDS = 10.0
"""CPU time of this process, so that a busy machine makes no difference."""

LARGE = Shape(operations=20_000, clients=16, keys=10, values=0, unknown=0.02, writes=0.5)


@long_test
def test_20_000_operations_on_10_keys_by_16_clients_take_less_than_10_seconds() -> None:
    history = correct(random.Random(1), LARGE)
    started = time.process_time()
    assert check(history).linearizable
    assert time.process_time() - started < TARGET_SECONDS


@long_test
def test_a_violation_among_20_000_operations_is_found_as_quickly() -> None:
    history = correct(random.Random(1), LARGE)
    i = max(i for i, op in enumerate(history) if op.kind is Kind.GET and op.result is not None)
    history[i] = replace(history[i], result=b"of nobody")
    started = time.process_time()
    [violation] = check(history).violations
    assert time.process_time() - started < TARGET_SECONDS
    assert violation.culprit == history[i]


def test_many_writes_without_a_response_do_not_slow_down_the_checker() -> None:
    """Each one doubles the number of possible sets of applied operations."""
    lost_writes = [lost(f"c{i}", i, Kind.SET, b"%d" % (i % 20)) for i in range(200)]
    reads = [read("r", (1000 + i, 1000.5 + i), b"%d" % (i % 20)) for i in range(200)]
    verdict = check([*lost_writes, *reads])
    assert verdict.linearizable
    assert verdict.configurations < 1000
    verdict = check([*lost_writes, *reads, read("r", (2000, 2001), b"7"), read("r", (2002, 2003), b"8")])
    assert not verdict.linearizable


def test_an_undecided_history_is_not_linearizable() -> None:
    history = correct(random.Random(1), Shape(operations=50))
    verdict = check(history, max_configurations=10)
    assert not verdict.linearizable
    assert list(verdict.undecided) == [b"k0"]
    assert "UNDECIDED" in str(verdict)


def test_a_violation_is_reported_beside_an_undecided_key() -> None:
    history = correct(random.Random(1), Shape(operations=50))
    verdict = check([*BAD["a stale read"], *history], max_configurations=10)
    assert [violation.key for violation in verdict.violations] == [b"x"]
    assert list(verdict.undecided) == [b"k0"]


def test_a_violation_shows_the_impossible_operation_and_the_possible_values() -> None:
    text = str(check(BAD["a stale read"]))
    assert 'key "x" is not linearizable: `b get "x" -> "1"`, but it can only have found "2"' in text
    assert text.splitlines()[-1].endswith('b get "x" -> "1"  <-- impossible')


def test_a_violation_shows_some_of_many_possible_values() -> None:
    history = [*(lost(f"c{i}", i, Kind.SET, b"%d" % i) for i in range(20)), read("r", (30, 31), b"x")]
    [violation] = check(history).violations
    assert not violation.all_tried
    assert violation.possible[:2] == [None, b"19"]
    assert 'but it can have found, among others, nothing or "19" or "18"' in str(violation)


class TestCommand:
    def test_command_says_that_a_history_is_linearizable(
        self, tmp_path: Path, capsys: pytest.CaptureFixture[str]
    ) -> None:
        dump(GOOD["a read of what was written before"], tmp_path / "history.jsonl")
        assert main([str(tmp_path / "history.jsonl")]) == 0
        assert capsys.readouterr().out.startswith("linearizable: 2 operations on 1 keys\n")

    def test_command_describes_and_draws_a_violation(self, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
        dump(BAD["a stale read"], tmp_path / "history.jsonl")
        assert main([str(tmp_path / "history.jsonl"), "--html", str(tmp_path / "picture.html")]) == 1
        assert "NOT LINEARIZABLE" in capsys.readouterr().out
        assert "<svg" in (tmp_path / "picture.html").read_text(encoding="utf-8")

    @pytest.mark.parametrize("content", ["garbage\n", '{"client": "a"}\n', "[]\n", None])
    def test_invalid_file_is_refused_in_one_line(
        self, tmp_path: Path, capsys: pytest.CaptureFixture[str], content: str | None
    ) -> None:
        path = tmp_path / "history.jsonl"
        if content is not None:
            path.write_text(content, encoding="utf-8")
        assert main([str(path)]) == 2
        error = capsys.readouterr().err
        assert len(error.splitlines()) == 1
        assert str(path) in error
