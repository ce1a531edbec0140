"""Which memory limit a node finds, and what the manual says that it then holds."""

import re
import sys

import pytest

from raftkv.server.config.budget import Budget, Memory, disk_budget, memory_budget
from raftkv.server.config.fields import GIB, MIB
from raftkv.server.node.sizing.memory import Ulimits, measure_memory, read_ulimits
from raftkv.tools.deploy.rendering.node_settings import MIN_MEMORY, limits_for
from tests.support.platforms import needs_linux
from tests.support.processes import ROOT, run


@pytest.mark.parametrize(
    ("line", "name", "text"),
    [
        ("0::/a/b", "proc/meminfo", "MemTotal:       4 kB\nMemFree:        1 kB"),
        ("0::/a/b", "sys/fs/cgroup/a/memory.high", "4096"),
        ("4:memory:/a", "sys/fs/cgroup/memory/memory.stat", "cache 1\nhierarchical_memory_limit 4096\nrss 2"),
        ("4:cpu,memory:/a", "sys/fs/cgroup/cpu,memory/a/memory.limit_in_bytes", "4096"),
        ("4:memory,cpu:/a", "sys/fs/cgroup/memory/a/memory.limit_in_bytes", "4096"),
    ],
)
def test_the_smallest_limit_counts_wherever_it_is_shown(tmp_path, line, name, text):
    files = {
        "proc/self/cgroup": line,
        "proc/meminfo": "MemTotal: unreadable",
        "sys/fs/cgroup/a/b/memory.max": "8192",
        "sys/fs/cgroup/a/b/memory.high": "max",
        name: text,
    }
    for path, content in files.items():
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text(f"{content}\n")
    assert measure_memory(tmp_path).limit == 4096


@needs_linux
def test_unlimited_counts_as_no_limit(monkeypatch):
    import resource  # Windows lacks it

    monkeypatch.setattr(resource, "getrlimit", lambda kind: (resource.RLIM_INFINITY, resource.RLIM_INFINITY))
    assert read_ulimits() == Ulimits(memory=0, stack=0)


@needs_linux
@pytest.mark.parametrize(
    ("flag", "limit", "stack", "usable", "advice"),
    [
        ("-d", 1024, 8, 512, ""),
        ("-v", 1024, 256, 512, ""),
        ("-v", 400, 1, 336, ""),
        ("-d", 768, 8, 256, ""),
        ("-d", 400, 8, 256, "786432 KiB"),
        ("-d", 200, 8, 200, "786432 KiB"),
    ],
)
def test_ulimit_counts_as_a_limit_that_includes_the_stacks(flag, limit, stack, usable, advice):
    program = "from raftkv.server.node.sizing import memory; print(memory.memory_limit(), memory.ulimit_warning())"
    limits = f"ulimit {flag} {limit << 10} && ulimit -s {stack << 10}"
    done = run(["sh", "-c", f'{limits} && exec "$@"', "sh", sys.executable, "-c", program], ROOT)
    found, _, warning = done.stdout.strip().partition(" ")
    assert (int(found), warning.rpartition("raise the limit to ")[2]) == (usable * MIB, advice)


def test_a_small_machine_leaves_memory_to_its_system_even_with_a_limit_just_below_its_size():
    machine = memory_budget(Memory(460 * MIB, 460 * MIB))
    assert machine < 0.7 * memory_budget(Memory(460 * MIB, 8 * GIB))
    assert memory_budget(Memory(450 * MIB, 460 * MIB)) == machine
    assert memory_budget(Memory(2 * GIB, 2 * GIB)) == memory_budget(Memory(2 * GIB, 8 * GIB))


def test_the_manual_says_how_much_the_store_holds():
    def held(memory, space):
        return min(Budget(memory_budget(memory), disk_budget(space, 0)).state_limit(), 2 * GIB) // MIB

    table = (ROOT / "docs/operating/sizing.md").read_text("utf-8").partition("\n## ")[0]
    rows = [line.replace(",", "").strip("| ").split(" | ") for line in re.findall(r"^\| \d.*", table, re.M)]
    assert len(rows) > 3
    for size, space, *figures in rows:
        memory = int(size) * MIB
        reported = int(0.9 * memory)
        expected = [
            held(Memory(memory), int(space) * MIB),
            held(Memory(reported, reported), int(space) * MIB) if memory >= 512 * MIB else "too small",
            limits_for(memory).state // MIB if memory >= MIN_MEMORY else "too small",
        ]
        assert figures == [*map(str, expected)]
        assert limits_for(memory).disk <= int(space) * MIB
