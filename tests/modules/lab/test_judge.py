"""The judge accepts each correct Raft, and tells each mistake. `python -m tests.modules.lab.measure NAME` repeats a
sample."""

import re

import pytest

from raftkv.lab.cluster import Step
from raftkv.lab.judge import Run
from raftkv.lab.story import RULES
from raftkv.lab.verdict import check, parse_story
from raftkv.server.web.paper import code_of
from tests.modules.lab.samples import CORRECT, LEARNING, ONE_PAGE, WRONG, at_start, edited
from tests.support.long_tests import long_test, merge_test, slow_test
from tests.support.processes import ROOT

MANUAL = (LEARNING / "lab.md").read_text("utf-8")
SOLUTION_PAGE = (LEARNING / "raft-on-one-page.md").read_text("utf-8")
ELECTION = [Step("election_timeout", 1), Step("request_vote", 2, 1), Step("vote_reply", 1, 2)]
TIERS = {
    **dict.fromkeys(("one_page", "votes_twice", "heartbeat_leaves_timer", "entries_sent_once"), merge_test),
    **dict.fromkeys(("guarded", "figure_8", "old_append_reply", "no_no_op", "old_confirmations"), slow_test),
    **dict.fromkeys(("stale_requests_dropped", "lone_leader_clears_vote", "kept_reads_are_stale"), slow_test),
}


def by_tier(samples):
    return [pytest.param(name, marks=TIERS.get(name, long_test)) for name in samples]


@pytest.mark.parametrize("name", by_tier(CORRECT))
def test_correct_solution_passes(name):
    verdict = check(CORRECT[name])
    assert verdict.has_passed, verdict.text
    assert name != "one_page" or "Hint" not in verdict.text


@pytest.mark.parametrize("name", by_tier(WRONG))
def test_mistake_gets_a_story_that_a_correct_solution_survives(name):
    verdict = check(WRONG[name])
    assert not verdict.has_passed
    assert re.match(r"Rule: .* of the paper|Line \d+: IndexError", verdict.text.splitlines()[-1])
    story = parse_story(verdict.story)
    assert check(WRONG[name], replay=story) == verdict._replace(passed_stages=0)
    assert check(ONE_PAGE, replay=story).has_passed


def test_harmless_departure_is_a_hint():
    verdict = check(CORRECT["timer_reset_by_new_term"], 1)
    assert verdict.has_passed
    assert "Hint: A refused vote resets the timer" in verdict.text
    assert "A hint is no mistake" in verdict.text


def test_stall_shows_the_step_of_its_hint():
    text = check(WRONG["strictly_newer"], replay=Run(1, 3, [Step("heal")])).text
    node, step = re.search(r"Hint for (S\d) in step (\d+): A node refuses its vote", text).groups()
    assert re.search(rf" {step}\. {node} gets .* says no", text)
    assert "S2 gets from S1 RequestVote(term 1," in text


def test_stall_shows_the_requests_that_were_lost():
    text = check(WRONG["entries_sent_once"], replay=Run(2, 3, [*ELECTION, Step("write", 1), Step("heal")])).text
    assert "lost: AppendEntries(term 1, prev 0:0, [-:1 w1:1], commit 0) to S2 and S3" in text


def test_second_term_of_a_leader_gets_a_hint_only_if_it_keeps_state():
    replicated = [Step("append_entries", 2, 1), Step("append_reply", 1, 2)]
    deposed = [Step("election_timeout", 2), Step("request_vote", 1, 2)]
    run = Run(2, 3, [*ELECTION, *replicated, *deposed, *ELECTION, Step("write", 1), Step("heal")])
    assert "in step 6: A node leads again, and has kept match_index" in check(WRONG["old_match_index"], replay=run).text
    assert "Hint" not in check(WRONG["commit_only_with_entries"], replay=run).text
    assert "Hint" not in check(ONE_PAGE, replay=run).text


@slow_test
def test_figure_8_is_named_and_gets_no_hint():
    verdict = check(WRONG["figure_8"])
    assert "This is figure 8" in verdict.mistake
    assert verdict.hints == []


@slow_test
@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("commit_without_min", "(AppendEntries 5,"),
        ("commit_to_log_end", "(AppendEntries 5,"),
        ("never_truncates", "(AppendEntries 3,"),
        ("overwrites_without_truncating", "(AppendEntries 3,"),
        ("old_vote_reply", "a request that it sent in an earlier term"),
        ("reply_not_returned", "on_request_vote returns None"),
    ],
)
def test_story_names_the_cause(name, text):
    assert text in check(WRONG[name]).text


def test_story_shows_own_attributes_where_they_change():
    run = Run(2, 3, [*ELECTION, Step("append_entries", 2, 1), Step("append_reply", 1, 2)])
    text = check(edited(*at_start("self.constant = 1")), replay=run).text
    assert "commit 1\n          next_index = {2: 2, 3: 1}; match_index = {2: 1, 3: 0}\n" in text
    assert "constant" not in text
    assert "lead.peers = {2: Progress(next=1, match=0" in check(CORRECT["guarded"], replay=run).text


def test_page_of_the_solution_shows_the_file():
    assert f"```python\n{ONE_PAGE}```" in SOLUTION_PAGE


def test_commit_at_the_start_breaks_the_rule_of_restarts():
    text = check(WRONG["start_commits_log"], replay=Run(3, 3, [*ELECTION, Step("crash", 1)])).text
    assert "Rule: A node starts with a commit index of 0" in text


@pytest.mark.parametrize(("stage", "replies", "steps"), [(2, [2, 3], 2), (1, [2, 3], 6), (2, [2, 2, 3], 7)])
def test_plain_election_is_one_step_after_the_first_stage(stage, replies, steps):
    votes = [Step("request_vote", 2, 1), Step("request_vote", 3, 1), *(Step("vote_reply", 1, id) for id in replies)]
    text = check(ONE_PAGE, replay=Run(stage, 5, [Step("election_timeout", 1), *votes, Step("write", 1)])).text
    assert f"{steps}. S1 gets the write w1" in text
    assert ("is elected with the votes of S2 and S3" in text) == (steps == 2)


def test_each_rule_that_a_check_names_has_a_text():
    source = "".join(path.read_text("utf-8") for path in (ROOT / "raftkv/lab").rglob("*.py"))
    named = re.findall(r'(?:Violation|hint)\(\s*"(.*?)"', source) + re.findall(r'"([A-Z][\w ]+ \d)"', source)
    assert set(named) - set(RULES) == {"Python"}


@slow_test
def test_manual_shows_a_real_story():
    assert f"```text\n{check(WRONG['vote_not_saved']).text}\n```" in MANUAL


def test_each_part_of_the_solution_links_to_functions_that_exist():
    rows = re.findall(r"(?m)^\| (\d\. .*?) \|.*\| (.*) \|$", SOLUTION_PAGE)
    assert [part for part, _ in rows] == re.findall(r"# (\d\. .*?):", ONE_PAGE)
    for _, cell in rows:
        links = re.findall(r"\[`(raft\..*?)`\]\(\.\./\.\./(.*?)\)", cell)
        assert links
        assert [(function, code_of(function)["file"]) for function, _ in links] == links
