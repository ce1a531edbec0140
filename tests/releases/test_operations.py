"""Released operations never change, and no new one claims a released version: members would diverge.

operations.json is the table of the latest of FROZEN_MACHINES, as released_machine.py prints it. A test
compares the two, so a new row can't join the file.
"""

import json
import random
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from raftkv.common.protocol.operations import OPERATIONS, Code, Operation, encode_operations
from raftkv.common.protocol.versions import DEADLINES_VERSION, GROUPS_VERSION
from raftkv.core.raft.types import EntryKind
from raftkv.core.state.deadlines.clock import ClockEntry
from raftkv.core.state.entries import UNCHECKED, group_of, operations_in_group, proposal_of
from raftkv.core.state.term_settings import encode_settings, encode_version
from tests.modules.core.state import test_quotas
from tests.modules.core.state.coordination.test_rows import draw_operation
from tests.releases import released_machine
from tests.support.long_tests import quick_test, slow_variants
from tests.support.releases import FROZEN_MACHINES, program_of
from tests.support.request_machine import SETTINGS
from tests.support.workers import Workplace

RELEASED = json.loads(Path(__file__).with_name("operations.json").read_text())
VERSION = max(FROZEN_MACHINES)


@quick_test
def test_released_versions_have_exactly_their_operations():
    claimed = {name: row for name, row in released_machine.table().items() if row[1] <= VERSION}
    assert claimed == RELEASED, f"a new operation needs version={VERSION + 1}, and a released one must not change"


def random_log(version, limit):
    draw, machine = random.Random(limit), Workplace(version, max_state_bytes=limit)
    yield EntryKind.SETTINGS, encode_settings(replace(SETTINGS, max_state_bytes=limit)).hex()
    yield EntryKind.SETTINGS, encode_version(version).hex()
    wrong_ms = 0
    for step in range(1500):
        if version >= DEADLINES_VERSION and draw.random() < 0.1:
            if draw.random() < 0.3:
                wrong_ms = draw.choice([0, 0, -3000, -90_000, -(10**9), -(10**6) * step])
                machine.enter(EntryKind.NO_OP, b"")
                yield EntryKind.NO_OP, ""
            wall_ms = 10**12 + 150 * step + wrong_ms
            payload = ClockEntry(draw.choice([None, (wall_ms, wall_ms + 20), (wall_ms - 5000, wall_ms)])).encode()
            machine.enter(EntryKind.SETTINGS, payload)
            yield EntryKind.SETTINGS, payload.hex()
        batch = [draw_operation(draw, machine) for _ in range(draw.randint(1, 3))]
        if draw.random() < 0.4:
            values = draw.choices([b"", b"1", b"99", b"x", bytes(8)], k=2)
            batch.append(Operation(Code(draw.randint(Code.SET, Code.INCREMENT)), batch[0].key, *values))
        if draw.random() < 0.3:
            batch.append(test_quotas.draw_operation(draw))
        batch = [each for each in batch if OPERATIONS[each.code].version <= version]
        proposal = proposal_of(encode_operations(batch, 0, 0), UNCHECKED)
        parts = [proposal_of(encode_operations([each], 0, 0), UNCHECKED) for each in batch]
        if version >= GROUPS_VERSION and len(parts) > 1 and all(map(operations_in_group, parts)):
            proposal = group_of(parts)
        machine.enter(proposal.kind, proposal.payload)
        yield proposal.kind, proposal.payload.hex()


def released_machine_in(release):
    """Copy released_machine.py into an unpacked release, with imports that work there. Returns the copy."""
    source = Path(released_machine.__file__).read_text("utf-8")
    if not (release / "raftkv/core").exists():  # the machines up to version 10
        source = source.replace("raftkv.core.", "raftkv.").replace("raftkv.common.", "raftkv.")
    copy = release / "released_machine.py"
    copy.write_text(source, "utf-8")
    return copy


@slow_variants
@pytest.mark.parametrize("limit", [0, 2500])
@pytest.mark.parametrize("version", sorted(FROZEN_MACHINES, reverse=True))
def test_release_has_this_table_and_the_same_effects(version, limit, tmp_path):
    entries = [*random_log(version, limit)]
    release = program_of(FROZEN_MACHINES[version], tmp_path).parent
    command = [sys.executable, released_machine_in(release)]
    released = json.loads(subprocess.check_output(command, input=json.dumps(entries).encode()))
    assert released["table"] == {name: row for name, row in RELEASED.items() if row[1] <= version}
    for entry, now, then in zip(entries, released_machine.outcomes(entries), released["outcomes"], strict=True):
        assert now == then, entry
