"""The lab's editor on the site."""

import json
import re
import shutil

import pytest

from raftkv.lab.part2.skeleton import extended
from raftkv.lab.verdict import check
from tests.harness.browser.controls import click, wait_for_text
from tests.harness.browser.lab import EDITOR, build, verdict, write
from tests.harness.browser.playground import static_server
from tests.modules.lab.part2 import samples as part2
from tests.modules.lab.samples import ONE_PAGE, WRONG, at_start, before, edited
from tests.support.long_tests import long_test

pytestmark = [long_test, pytest.mark.timeout(900)]
TIMEOUT = "self.role = CANDIDATE"
MARKS = "#stages button:not([hidden]) .progress"
CONTROL, SHIFT = 2, 8


@pytest.fixture(scope="module")
def site(browser, tmp_path_factory):
    if not shutil.which("npm"):
        pytest.skip("npm is not installed")
    directory = tmp_path_factory.mktemp("site")
    build(directory / "whole")
    shutil.copytree(directory / "whole", directory / "incomplete", ignore=shutil.ignore_patterns("*.wasm"))
    with static_server(directory) as (address, _):
        yield address


@pytest.fixture(scope="module")
def page(browser, site):
    page = browser.page(width=1366, height=700)
    page.open(site + "whole/lab/")
    yield page
    page.close()
    assert page.errors == []


def each(page, selector, value="textContent"):
    return page.run(f"[...document.querySelectorAll({selector!r})].map((each) => each.{value})")


def test_skeleton_is_highlighted_and_checked_from_the_keyboard(page):
    wait_for_text(page, "#source .ace_keyword", "from")
    page.run(f"{EDITOR}.focus()")
    page.press("Enter", CONTROL)
    page.wait_for("document.body.dataset.state === 'failed'", 600)
    wait_for_text(page, "#verdict", "none is elected")


def test_correct_solution_passes_all_stages(page):
    assert verdict(page, ONE_PAGE, 4).endswith("3 (crashes), 4 (reads).")
    assert each(page, MARKS, "title") == ["passed"] * 4
    wait_for_text(page, "#finished:not([hidden])", "lab run mine.py")


def test_pass_leads_to_the_next_task_and_the_marks_survive_a_reload(page, site):
    verdict(page, WRONG["entries_sent_once"])
    click(page, "Next stage", "button")
    wait_for_text(page, "#tasks", "Replicate and commit")
    verdict(page, WRONG["entries_sent_once"], 2)
    page.open("about:blank")
    page.open(site + "whole/lab/")
    wait_for_text(page, "#tasks", "Replicate and commit")
    assert each(page, MARKS, "title") == ["passed", "failed", "not checked", "not checked"]


def test_each_step_has_the_logs_beside_it(page):
    verdict(page, WRONG["commit_without_min"], 2)
    steps = check(WRONG["commit_without_min"]).steps
    assert each(page, ".story div > p:first-child") == [step["text"] for step in steps]
    lengths = [len(node["log"]) for step in steps for node in step["nodes"]]
    assert each(page, ".story .slots", "querySelectorAll('.slot').length") == lengths
    assert each(page, ".story .committed", "title")[0] == "Entry 1: no-op of term 1, committed"


def test_story_is_that_of_the_command_and_can_be_replayed(page):
    shown, expected = verdict(page, WRONG["votes_twice"]), check(WRONG["votes_twice"])
    assert shown.startswith(f"{expected.mistake}Rule: {expected.rule}{''.join(expected.hints)}")
    assert each(page, ".story div > p:first-child") == [step["text"] for step in expected.steps]
    assert "SyntaxError" in verdict(page, "(", button="Replay")
    assert "These steps break nothing now" in verdict(page, ONE_PAGE, button="Replay")


def downloaded_story(page, new_page, tmp_path):
    page.run("window.saved = null")
    page.run("URL.createObjectURL = (blob) => (window.saved = blob); HTMLAnchorElement.prototype.click = () => {}")
    click(page, "Download it", "button")
    (tmp_path / "story.html").write_text(page.wait_for("saved?.text()"), "utf-8")
    story = new_page()
    story.open((tmp_path / "story.html").as_uri())
    return story


def test_story_is_downloaded_as_the_simulators_page(page, new_page, tmp_path):
    verdict(page, WRONG["needs_all_votes"])
    story = downloaded_story(page, new_page, tmp_path)
    wait_for_text(story, ".violation", "none is elected")
    assert not re.search("Seed|real time|leader's lease|000 s, step", story.run("document.body.innerText"))
    click(story, "‹ Step", "button")  # noqa: RUF001
    wait_for_text(story, "#memory", "stops for good")


@pytest.mark.parametrize(
    ("code", "error"),
    [
        ("while True: pass", "EndlessLoop"),
        ("self.on_election_timeout()", "RecursionError"),
        ("raise ValueError('<b>text</b>')", "ValueError: <b>text</b>"),
    ],
)
def test_endless_loop_or_exception_names_the_line(page, code, error):
    line = ONE_PAGE.partition(TIMEOUT)[0].count("\n") + 1
    assert f"Line {line}: {error}" in verdict(page, edited(*before(TIMEOUT, code)))
    assert page.run(f"{EDITOR}.getCursorPosition().row") == line - 1


def test_editor_indents_and_lets_the_keyboard_leave(page):
    write(page, "if x:")
    for key, modifiers, indent in (("Enter", 0, 4), ("Tab", 0, 8), ("Tab", SHIFT, 4), ("Escape", 0, 4), ("Tab", 0, 4)):
        page.press(key, modifiers)
        assert page.run(f"{EDITOR}.getValue()") == "if x:\n" + " " * indent
    assert page.run("document.activeElement.id") == "check"


def test_call_that_blocks_is_ended_and_the_next_check_works(page):
    assert "does not return" in verdict(page, edited(*before(TIMEOUT, "sum(range(10**15))")))
    assert verdict(page, WRONG["votes_twice"]).startswith(check(WRONG["votes_twice"]).mistake)


def test_text_survives_a_reload_and_no_link_carries_code(page, site):
    write(page, text := "# größer </textarea>\n")
    assert page.run("location.search + location.hash") == ""
    page.open(site + "whole/lab/?source=1#source=2")
    page.wait_for(f"location.hash && document.body.dataset.state && {EDITOR}.getValue() === {json.dumps(text)}")


def test_second_part_begins_with_the_learners_code_and_can_be_undone(page):
    assert "Your code defines data" in verdict(
        page, clashing := edited(*at_start("self.data = 1")), button="Begin part"
    )
    assert page.run(f"{EDITOR}.getValue()") == clashing
    verdict(page, ONE_PAGE, button="Begin part")
    assert page.run(f"{EDITOR}.getValue()") == extended(ONE_PAGE)
    assert len(each(page, MARKS)) == 7
    assert each(page, "#tasks > :not([hidden]) b") == ["Serve reads from a lease."]
    page.run(f"{EDITOR}.undo()")
    assert each(page, "#tasks > :not([hidden]) b") == ["Serve reads that are never stale."]


def test_later_stage_gets_its_own_mark(page):
    assert verdict(page, part2.SOLUTION, 6).endswith("4 (reads), 6 (sessions).")
    assert each(page, MARKS, "title") == [*["passed"] * 4, "not checked", "passed", "not checked"]


@pytest.mark.parametrize(("name", "detail"), [("no_margin", "clock"), ("acknowledged_suffix_is_dropped", "data")])
def test_story_of_the_second_part_shows_clocks_and_snapshots(page, new_page, tmp_path, name, detail):
    stage, _ = part2.EXPECTED[name]
    expected = check(part2.WRONG[name], stage)
    assert verdict(page, part2.WRONG[name], stage).startswith(expected.mistake)
    assert each(page, ".story div > p:first-child") == [step["text"] for step in expected.steps]
    nodes = [node for step in expected.steps for node in step["nodes"]]
    assert each(page, ".node-detail") == [node["detail"] for node in nodes]
    assert len(each(page, ".story .discarded")) == sum("offset" in node for node in nodes)
    assert each(page, ".interval-bar", "title") == [
        f"{each['begin_ms']} to {each['end_ms']} ms" for each in expected.intervals
    ]
    assert bool(expected.intervals) == (stage == 5)
    story = downloaded_story(page, new_page, tmp_path)
    wait_for_text(story, ".violation", expected.mistake)
    assert story.run("document.body.innerText").count(expected.rule) == 1
    click(story, "Node 1", "button")
    wait_for_text(story, "#memory", f"{detail}: ")
    assert story.errors == []


def test_failed_download_is_explained(browser, site):
    page = browser.page()
    page.open(site + "incomplete/lab/")
    wait_for_text(page, "#verdict", "status 404")
    page.close()
