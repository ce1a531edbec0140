"""The targets of scripts/fuzz.py hold for their examples, and for seeded mutations of them."""

import importlib
import random
import re

import pytest

from tests.harness.fuzz import TARGETS, files
from tests.support.long_tests import LONG, quick_test, slow_variants

pytestmark = quick_test


def mutated(rng, data):
    changed = bytearray(data)
    for _ in range(rng.randint(1, 3)):
        at, source = rng.randrange(len(changed) + 1), rng.randrange(len(data))
        new = rng.choice([b"", b"\0", b"\xff", rng.randbytes(1), data[source : source + rng.randrange(20)]])
        changed[at : at + rng.choice([0, 1, len(new), 8])] = new
    return bytes(changed)


@pytest.mark.parametrize("name", TARGETS)
@pytest.mark.parametrize("seed", range(10 if LONG else 1))
@slow_variants
def test_mutated_examples_pass(name, seed):
    target, rng = importlib.import_module(TARGETS[name]), random.Random(seed)
    examples = target.examples()
    for data in [*examples, *(mutated(rng, rng.choice(examples)) for _ in range(500))]:
        target.check(data)


@pytest.mark.parametrize(
    "other", [b"null", b"-1", b"1.5", b'"x"', b"[]", b"{}", b"[[]]", pytest.param(b"[" * 5000, id="deep")]
)
def test_json_value_of_another_type_is_refused_or_usable(other):
    values = re.compile(rb'(?<=[ \[])(?=(\d+|"[^"]*"|\[[^][]*\]|\{[^{}]*\})[],}])')
    places = [(data, found.span(1)) for data in files.examples() for found in values.finditer(data)]
    assert len(places) > 50
    for data, (begin, end) in places:
        files.check(data[:begin] + other + data[end:])
