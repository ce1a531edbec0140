"""The option `--shard`."""

import os
import re
import sys

from tests.support.processes import ROOT, run


def test_new_file_moves_no_test_to_another_shard(tmp_path):
    def add(name):
        (tmp_path / f"test_{name}.py").write_text("def test_nothing(): ...")

    def first_shard():
        command = [sys.executable, "-m", "pytest", "-p", "tests.support.tiers", "--collect-only", "-q", "--shard=1/3"]
        done = run(command, tmp_path, 120, env={**os.environ, "PYTHONPATH": str(ROOT)})
        return {*re.findall(r"^test_(\w)\.py::", done.stdout, re.M)}

    for name in "bcdefghijk":
        add(name)
    before = first_shard()
    add("a")
    assert before
    assert first_shard() - {"a"} == before
