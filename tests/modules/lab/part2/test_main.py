"""The command `raftkv lab` with the second part."""

import json
from pathlib import Path

import pytest

from raftkv.lab.main import main
from tests.modules.lab.part2.samples import SOLUTION, WRONG
from tests.modules.lab.samples import ONE_PAGE, at_start, edited
from tests.support.long_tests import slow_test

ELECTION = [["election_timeout", 1, 0, 0, None], ["request_vote", 2, 1, 0, None], ["vote_reply", 1, 2, 0, None]]


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("mine.py").write_text(ONE_PAGE)
    Path("solution.py").write_text(SOLUTION)
    Path("clash.py").write_text(edited(*at_start("self.data = 1")))
    Path("broken.py").write_text("class Node(")
    steps = [["wait", 0, 0, 3000, None], *ELECTION, ["write", 1, 0, 0, None]]
    Path("story").write_text(json.dumps({"format": 1, "stage": 5, "size": 3, "steps": steps}))


@pytest.mark.parametrize(
    "source",
    [
        ONE_PAGE,
        ONE_PAGE.replace("    ", "\t").replace("\n", "\r\n"),
        ONE_PAGE.replace("import *", "import (\n    Server, Entry, LEADER)\nfrom raftkv.lab.interface import *"),
        ONE_PAGE + "\n\ndef helper():\n    pass",
    ],
    ids=["plain", "tabs", "imports", "code_after_the_class"],
)
def test_new_keeps_each_line_of_the_solution_and_adds_the_handlers(source, capsys):
    Path("mine.py").write_bytes(source.encode())
    assert main(["new", "more.py", "--from", "mine.py"]) == 0
    assert "check more.py --stage 5" in capsys.readouterr().out
    assert Path("mine.py").read_bytes() == source.encode()
    lines = iter(Path("more.py").read_text().splitlines())
    assert all(line in lines for line in source.splitlines() if "raftkv.lab" not in line)
    assert "def on_install_snapshot" in Path("more.py").read_text()
    assert main(["check", "more.py", "--replay", "story"]) == 0


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("new mine.py --from mine.py", "exists already"),
        ("new more.py --from missing.py", "lab: can't read missing.py"),
        ("new more.py --from solution.py", "has the second part already"),
        ("new more.py --from clash.py", "defines data, which the second part needs"),
        ("new more.py --from broken.py", "is not valid Python"),
        ("check mine.py --from mine.py", "belongs to `new`"),
        ("check mine.py --stage 7", "new more.py --from mine.py"),
        ("check mine.py --replay story", "new more.py --from mine.py"),
        ("check solution.py --stage 8", "from 1 to 7"),
    ],
)
def test_wrong_usage_gives_one_line_and_writes_nothing(line, text, capsys):
    assert main(line.split()) == 2
    [error] = capsys.readouterr().err.splitlines()
    assert text in error
    assert Path("mine.py").read_text() == ONE_PAGE
    assert not Path("more.py").exists()


@slow_test
def test_stage_builds_only_on_the_first_four_and_its_story_becomes_a_page(capsys):
    main(["new", "more.py", "--from", "mine.py"])
    capsys.readouterr()
    assert main(["check", "more.py", "--stage", "7", "--json", "--page", "page.html"]) == 1
    results = [stage["result"] for stage in json.loads(capsys.readouterr().out)["stages"]]
    assert results == [*["passed"] * 4, "not_run", "not_run", "failed"]
    assert "applied entries in its log" in Path("page.html").read_text("utf-8")


@slow_test
@pytest.mark.parametrize(
    ("name", "stage", "cause"),
    [
        ("restart_forgets_the_promise", "5", "ms, it restarts"),
        ("snapshot_shares_the_data", "7", "share a dict with the live data"),
    ],
)
def test_page_has_the_intervals_and_the_hints_of_the_story(name, stage, cause):
    Path("more.py").write_text(WRONG[name])
    assert main(["check", "more.py", "--stage", stage, "--page", "page.html"]) == 1
    assert cause in Path("page.html").read_text("utf-8")


@slow_test
def test_lease_that_fails_stage_4_has_a_story_with_clocks_and_no_pass_for_that_stage(capsys):
    Path("more.py").write_text(WRONG["endless_lease"])
    assert main(["check", "more.py", "--json"]) == 1
    verdict = json.loads(capsys.readouterr().out)
    assert verdict["text"].startswith("Stage 5")
    assert [stage["result"] for stage in verdict["stages"]] == [*["passed"] * 3, *["failed"] * 2, *["not_run"] * 2]
