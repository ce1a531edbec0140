"""The lab's editor on the site."""

import json
import re
import shutil

import pytest

from raftkv.lab.verdict import check
from scripts.lab_site import lab_files
from scripts.playground_site import runtime_files
from tests.browser.controls import click, wait_for_text
from tests.browser.playground import static_server
from tests.lab.samples import ONE_PAGE, WRONG, before, edited
from tests.support.long_tests import long_test

pytestmark = [long_test, pytest.mark.timeout(900)]
TIMEOUT = "self.role = CANDIDATE"
CONTROL, SHIFT = 2, 8


@pytest.fixture(scope="module")
def site(browser, tmp_path_factory):
    if not shutil.which("npm"):
        pytest.skip("npm is not installed")
    directory = tmp_path_factory.mktemp("site")
    for folder, files in (("playground", runtime_files()), ("lab", lab_files())):
        for name, content in files.items():
            for root in ["whole"] + ["incomplete"] * (not name.endswith(".wasm")):
                (directory / root / folder / name).parent.mkdir(parents=True, exist_ok=True)
                (directory / root / folder / name).write_bytes(content)
    with static_server(directory) as (address, _):
        yield address


@pytest.fixture(scope="module")
def page(browser, site):
    page = browser.page(width=1366, height=700)
    page.open(site + "whole/lab/")
    yield page
    page.close()
    assert page.errors == []


def write(page, text):
    page.run("source.focus(); source.select()")
    page.call("Input.insertText", text=text)


def verdict(page, text, stage=1, button="Check"):
    write(page, text)
    page.run(f"stage.value = {stage}")
    click(page, button, "button")
    page.wait_for("document.body.dataset.state !== 'busy'", 600)
    return page.run("verdict.textContent").removesuffix("\n")


def test_skeleton_is_checked_from_the_keyboard(page):
    write(page, page.run("source.defaultValue"))
    page.press("Enter", CONTROL)
    page.wait_for("document.body.dataset.state === 'failed'", 600)
    wait_for_text(page, "#verdict", "none is elected")


def test_correct_solution_passes_all_stages(page):
    assert verdict(page, ONE_PAGE, 4).endswith("3 (crashes), 4 (reads).")


def test_story_is_that_of_the_command_and_can_be_replayed(page):
    assert verdict(page, WRONG["votes_twice"]) == check(WRONG["votes_twice"]).text
    assert "SyntaxError" in verdict(page, "(", button="Replay")
    assert "These steps break nothing now" in verdict(page, ONE_PAGE, button="Replay")


def test_story_is_downloaded_as_the_simulators_page(page, new_page, tmp_path):
    verdict(page, WRONG["needs_all_votes"])
    page.run("URL.createObjectURL = (blob) => (window.saved = blob); HTMLAnchorElement.prototype.click = () => {}")
    click(page, "Download it", "button")
    (tmp_path / "story.html").write_text(page.wait_for("saved.text()"), "utf-8")
    story = new_page()
    story.open((tmp_path / "story.html").as_uri())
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
    assert page.run("source.value.slice(0, source.selectionStart)").endswith(code)


def test_editor_indents_and_lets_the_keyboard_leave(page):
    write(page, "if x:")
    for key, modifiers, indent in (("Enter", 0, 4), ("Tab", 0, 8), ("Tab", SHIFT, 4), ("Escape", 0, 4), ("Tab", 0, 4)):
        page.press(key, modifiers)
        assert page.run("source.value") == "if x:\n" + " " * indent
    assert page.run("[document.activeElement === source, numbers.textContent]") == [False, "1\n2"]


def test_call_that_blocks_is_ended_and_the_next_check_works(page):
    assert "does not return" in verdict(page, edited(*before(TIMEOUT, "sum(range(10**15))")))
    assert verdict(page, WRONG["votes_twice"]) == check(WRONG["votes_twice"]).text


def test_text_survives_a_reload_and_no_link_carries_code(page, site):
    write(page, text := "# größer </textarea>\n")
    assert page.run("location.search + location.hash") == ""
    page.open(site + "whole/lab/?source=1#source=2")
    page.wait_for(f"location.hash && source.value === {json.dumps(text)}")


def test_failed_download_is_explained(browser, site):
    page = browser.page()
    page.open(site + "incomplete/lab/")
    wait_for_text(page, "#verdict", "status 404")
    page.close()
