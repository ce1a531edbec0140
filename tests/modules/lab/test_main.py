"""The command `raftkv lab`."""

import json
import sys
from pathlib import Path

import pytest

from raftkv.lab.main import main
from tests.modules.lab.samples import ONE_PAGE, WRONG
from tests.support.processes import run

STORY = '{"format": 1, "stage": 1, "size": 3, "steps": [["election_timeout", 1, 0, 0, null]]}'


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("mine.py").write_text(ONE_PAGE)
    Path("other.py").write_text(WRONG["votes_twice"])
    Path("story").write_text(STORY)
    Path("damaged").write_text(STORY.replace("1, 0, 0", "9, 0, 0"))


def test_skeleton_fails_and_a_solution_passes(tmp_path):
    for line, status, text in (
        ("new new.py", 0, "raftkv lab check new.py --stage 1"),
        ("check new.py", 1, "none is elected"),
        ("check mine.py --stage 1", 0, "No mistake found in stage 1 (elections).\n"),
    ):
        done = run([sys.executable, "-m", "raftkv", "lab", *line.split()], tmp_path, 120)
        assert (done.status, done.stderr) == (status, "")
        assert text in done.stdout


def test_story_is_saved_shown_and_replayed_on_changed_code():
    Path("wrong.py").write_text(WRONG["votes_twice"])
    assert main(["check", "wrong.py", "--save", "saved", "--page", "page.html"]) == 1
    assert "leads term 1 with 1 of 3 votes" in Path("page.html").read_text("utf-8")
    assert main(["check", "wrong.py", "--replay", "saved", "--save", "saved", "--page", "page.html"]) == 1
    assert main(["check", "mine.py", "--replay", "saved"]) == 0


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("", "required"),
        ("new mine.py", "exists already"),
        ("new no/new.py", "can't write"),
        ("new new.py --stage 1", "takes no options"),
        ("check missing.py", "can't read"),
        ("check .", "can't read"),
        ("check mine.py --stage 5", "from 1 to 4"),
        ("check mine.py --replay mine.py", "is not a story"),
        ("check mine.py --replay damaged", "is not a story"),
        ("check mine.py --page ./mine.py", "would overwrite your solution"),
        ("check other.py --page mine.py", "is no story of the lab"),
        ("check other.py --save mine.py", "is no story of the lab"),
        ("check mine.py --save both --page ./both", "two different files"),
        ("check mine.py --replay story --seed 0", "takes no --seed"),
        ("check story", "after --replay"),
    ],
)
def test_wrong_usage_gives_one_line_and_keeps_the_solution(line, text, capsys):
    assert main(line.split()) == 2
    [error] = capsys.readouterr().err.splitlines()
    assert text in error
    assert Path("mine.py").read_text() == ONE_PAGE


@pytest.mark.parametrize(("encoding", "newline"), [("utf-8-sig", "\r\n"), ("utf-16", "\r\n"), ("cp1252", "\r")])
def test_solution_may_have_any_encoding_and_line_ends(encoding, newline):
    Path("mine.py").write_text("# größer…\n" + ONE_PAGE, encoding, newline=newline)
    assert main(["check", "mine.py", "--replay", "story"]) == 0


def test_json_has_a_result_for_each_stage_whatever_the_solution_prints(capsys):
    Path("mine.py").write_text("import pprint; pprint.pp('noise')\n" + WRONG["entries_sent_once"])
    assert main(["check", "mine.py", "--json"]) == 1
    result = json.loads(capsys.readouterr().out)
    assert [stage["result"] for stage in result["stages"]] == ["passed", "failed", "not_run", "not_run"]
    assert "(Progress, " in result["rule"]


def test_seed_selects_the_runs(capsys):
    stories = []
    for seed in "11234":
        assert main(["check", "other.py", "--seed", seed]) == 1
        stories.append(capsys.readouterr().out)
    assert stories[0] == stories[1]
    assert len(set(stories)) > 1
