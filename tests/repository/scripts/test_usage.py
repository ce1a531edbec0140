"""Arguments of the scripts, and what each does without an environment."""

import sys
from pathlib import Path

import pytest

from tests.repository.scripts.conftest import assert_one_line
from tests.support.copies import copy_project
from tests.support.long_tests import quick_test, slow_test
from tests.support.processes import run

pytestmark = quick_test


@pytest.mark.parametrize(
    "words",
    [
        *(["start_cluster.sh", n] for n in ("", "0", "-1", "x", "1.5", "100", "3 3")),
        ["start_cluster.sh", "3", "3"],
        ["node.sh"],
        ["node.sh", "kill"],
        ["node.sh", "end", "1"],
        ["node.sh", "kill", "x"],
        ["node.sh", "kill", "1", "2"],
        ["stop_cluster.sh", "1"],
        ["generate.sh", "--chekc"],
    ],
    ids=" ".join,
)
def test_wrong_arguments_get_one_line_and_status_2_and_change_nothing(untouched: Path, words: list[str]) -> None:
    script, *arguments = words
    done = run([str(untouched / "scripts" / script), *arguments], untouched)
    assert_one_line(done, 2, f"({script} --help says more)")
    assert not (untouched / ".venv").exists()


@pytest.mark.parametrize("name", ["start_cluster.sh", "stop_cluster.sh", "node.sh", "test.sh", "generate.sh"])
def test_help_needs_nothing_installed(untouched: Path, name: str) -> None:
    done = run([str(untouched / "scripts" / name), "--help"], untouched)
    assert done.status == 0
    assert f"scripts/{name}" in done.stdout
    assert not (untouched / ".venv").exists()


@slow_test
def test_help_of_screenshots_takes_no_pictures(untouched: Path) -> None:
    done = run([sys.executable, str(untouched / "scripts/screenshots.py"), "--help"], untouched)
    assert done.status == 0
    assert done.stdout.startswith("usage:")


@slow_test
@pytest.mark.parametrize("name", ["raft.proto", "raftkv/wire/raft_pb2.py", "raftkv/wire/raft_pb2_grpc.pyi"])
def test_generated_code_that_does_not_match_the_proto_file_is_noticed(tmp_path: Path, name: str) -> None:
    clone = copy_project(tmp_path / "a clone")
    with (clone / name).open("a") as file:
        file.write("\n")
    done = run([str(clone / "scripts/generate.sh"), "--check"], tmp_path)
    assert_one_line(done, 1, "run scripts/generate.sh")
