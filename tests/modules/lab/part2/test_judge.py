"""The judge of the stages 5 to 7. `python -m tests.modules.lab.measure NAME` repeats a sample."""

import json
import re

import pytest

from raftkv.lab.part2.skeleton import extended
from raftkv.lab.verdict import check, parse_story
from raftkv.server.web.paper import code_of
from tests.modules.lab.part2.samples import CORRECT, EXPECTED, MATCHES, SAVES, SOLUTION, WRONG
from tests.modules.lab.samples import LEARNING, ONE_PAGE, STYLES, before, edited
from tests.support.long_tests import long_test, merge_test, slow_test

MANUAL = (LEARNING / "lab-part-2.md").read_text("utf-8")
SOLUTION_PAGE = (LEARNING / "lab-part-2-solution.md").read_text("utf-8")
SLOW = (
    *("voters_refuse", "lease_starts_at_the_reply", "new_leader_does_not_wait", "restart_forgets_the_promise"),
    *("no_margin", "vote_carries_a_clock_reading", "retry_is_applied_twice", "only_the_leader_filters"),
    *("filters_only_on_arrival", "retry_gets_another_result", "responds_by_index", "suffix_begins_too_late"),
    *(
        "restart_promises_only_after_a_vote",
        "old_snapshot_is_loaded",
        "conflicting_suffix_is_kept",
        "acknowledged_suffix_is_dropped",
        "snapshot_is_not_saved",
    ),
)
TIERS = {"solution": merge_test} | dict.fromkeys(SLOW, slow_test)


def by_tier(samples):
    return [pytest.param(name, marks=TIERS.get(name, long_test)) for name in samples]


@pytest.mark.parametrize("name", by_tier(CORRECT))
def test_correct_solution_passes(name):
    verdict = check(CORRECT[name])
    assert verdict.text.endswith("5 (leader leases), 6 (sessions), 7 (snapshots)."), verdict.text
    assert name not in ("solution", "voters_refuse") or verdict.hints == []


@pytest.mark.parametrize("name", by_tier(WRONG))
def test_mistake_gets_a_short_story_that_a_correct_solution_survives(name):
    stage, rule = EXPECTED[name]
    verdict = check(WRONG[name], stage)
    assert not verdict.has_passed
    assert re.search(rf"\(({rule}), sections? ", verdict.rule), verdict.text
    assert len(verdict.steps) <= 25
    story = parse_story(verdict.story)
    assert check(WRONG[name], replay=story) == verdict._replace(passed_stages=0)
    assert check(SOLUTION, replay=story).has_passed


@slow_test
@pytest.mark.parametrize(
    ("stage", "mistake"),
    [
        (5, "never answers a read within on_read"),
        (6, "applies the write w1 a second time"),
        (7, "applied entries in its log"),
    ],
)
def test_stage_fails_a_solution_that_avoids_its_subject(stage, mistake):
    source = edited(*before("self.log.append(Entry(", "if self.role != LEADER: return"))
    verdict = check(extended(source), stage)
    assert (verdict.passed_stages, verdict.failed_stage) == (4, stage)
    assert mistake in verdict.mistake


@slow_test
@pytest.mark.parametrize(("name", "is_named"), [("read_before_the_no_op", True), ("no_margin", False)])
def test_stale_read_names_a_missing_no_op_only_if_it_is_missing(name, is_named):
    mistake = check(WRONG[name], 5).mistake
    assert "which was committed before the read" in mistake
    assert ("has not yet committed an entry of its own term" in mistake) == is_named


def stale_read(source, steps, size=3):
    """Replay steps of stage 5, each given as `kind node peer`, or as `wait ms`."""
    parsed = [
        [kind, 0, 0, int(rest[0]), None] if kind == "wait" else [kind, *map(int, [*rest, 0][:2]), 0, None]
        for kind, *rest in map(str.split, steps.split(","))
    ]
    return check(source, replay=parse_story(json.dumps({"format": 1, "stage": 5, "size": size, "steps": parsed})))


ELECTS_S1 = "wait 3000, election_timeout 1, request_vote 2 1, vote_reply 1 2, append_entries 2 1"
ELECTS_S3 = "election_timeout 3, request_vote 2 3, vote_reply 3 2"
COMMITS_ON_S3 = "write 3, append_entries 2 3, append_reply 3 2"


@pytest.mark.parametrize(
    ("name", "steps", "cause"),
    [
        (
            "lease_starts_at_the_reply",
            f"append_entries 3 1, wait 1200, append_reply 1 2, {ELECTS_S3}, {COMMITS_ON_S3}, wait 100",
            "By its clock, S1 answers 1300 ms after it sent the last request that a majority answered, "
            "and 100 ms after it last heard from a majority.",
        ),
        (
            "new_leader_does_not_wait",
            f"append_entries 3 1, append_reply 1 3, wait 200, {ELECTS_S3}, {COMMITS_ON_S3}",
            "S3 committed the entry 200 ms after it had itself answered S1, by the clock of S3.",
        ),
        (
            "restart_forgets_the_promise",
            f"append_entries 3 1, append_reply 1 2, crash 2, crash 3, wait 200, {ELECTS_S3}, {COMMITS_ON_S3}",
            "S3 committed the entry 200 ms after its voter S2 had answered S1, by the clock of S2. "
            "S2 had restarted in between.",
        ),
        (
            "no_margin",
            f"append_entries 3 1, append_reply 1 3, fast_clock 3, fast_clock 2, {ELECTS_S3}, wait 950, {COMMITS_ON_S3}",
            "By its clock, S1 answers 950 ms after it sent the last request that a majority answered. "
            "S3 committed the entry 1035 ms after it had itself answered S1, by the clock of S3. "
            "That clock has run faster than the clock of S1.",
        ),
    ],
    ids=["late_reply", "no_wait", "restart", "drift"],
)
def test_stale_read_says_which_interval_of_the_lease_was_too_long_or_too_short(name, steps, cause):
    verdict = stale_read(WRONG[name], f"{ELECTS_S1}, {steps}, read 1")
    assert verdict.mistake == f"S1 answers read 0 without entry 3, which was committed before the read. {cause}"


def test_stale_read_lists_the_intervals_of_the_lease():
    steps = f"append_entries 3 1, wait 10, append_reply 1 2, wait 20, crash 2, crash 3, wait 40, {ELECTS_S3}, wait 80"
    verdict = stale_read(WRONG["restart_forgets_the_promise"], f"{ELECTS_S1}, {steps}, {COMMITS_ON_S3}, wait 5, read 1")
    lines = [
        "  S1: 3000 to 3155 ms (155 ms by its clock), from sending the last request that a majority answered",
        "  S1: 3010 to 3155 ms (145 ms by its clock), from last hearing from a majority",
        "  S2: 3000 to 3150 ms (150 ms by its clock), from its last answer that S1 got, until the commit\n"
        "        at 3030 ms, it restarts\n        at 3070 ms, it votes for S3\n",
        "  S3: 3070 to 3150 ms (80 ms by its clock), from its election by S2 and S3, until it commits entry 3",
    ]
    assert [line for line in lines if line not in verdict.text] == []
    assert len(verdict.intervals) == len(lines)


def test_stale_read_does_not_blame_a_vote_that_the_new_leader_never_got():
    steps = [
        "wait 3000, election_timeout 1, request_vote 2 1, vote_reply 1 2, request_vote 3 1, vote_reply 1 3",
        *(f"append_entries {id} 1" for id in (2, 3, 4, 5)),
        "append_reply 1 2, append_reply 1 3, crash 3, crash 4, crash 5, wait 200, election_timeout 5, request_vote 2 5",
        *(f"request_vote {id} 5, vote_reply 5 {id}" for id in (3, 4)),
        "write 5",
        *(f"append_entries {id} 5, append_reply 5 {id}" for id in (3, 4)),
        "read 1",
    ]
    verdict = stale_read(WRONG["restart_forgets_the_promise"], ", ".join(steps), size=5)
    assert verdict.mistake.endswith("its voter S3 had answered S1, by the clock of S3. S3 had restarted in between.")
    assert "from its election by S3, S4 and S5," in verdict.text


def test_stale_read_without_a_majority_says_so():
    source = edited("has_lease and self.term_at(self.commit_index) == self.current_term", "True", source=SOLUTION)
    steps = f"{ELECTS_S1}, append_entries 3 1, wait 3000, {ELECTS_S3}, {COMMITS_ON_S3}, read 1"
    assert stale_read(source, steps).mistake.endswith(
        "No majority has answered the requests that S1 has sent as the leader."
    )


@long_test
@pytest.mark.parametrize("seed", [1, 2, 3])
def test_promise_of_a_node_that_has_never_voted_is_tried_with_other_seeds(seed):
    assert "had restarted in between" in check(WRONG["restart_promises_only_after_a_vote"], 5, seed=seed).mistake


@slow_test
@pytest.mark.parametrize(
    ("name", "is_shared"),
    [
        ("snapshot_shares_the_data", True),
        ("snapshot_shares_the_sessions", True),
        ("data_shares_the_loaded_snapshot", True),
        ("snapshot_lacks_the_sessions", False),
    ],
)
def test_snapshot_that_shares_the_live_data_gets_a_hint_for_its_sender(name, is_shared):
    hints = [hint for hint in check(WRONG[name], 7).hints if "share a dict with the live data" in hint]
    assert [hint.partition(" in step")[0] for hint in hints] == ["Hint for S1"] * is_shared


COMPUTED_SNAPSHOT = """
    @property
    def snapshot(self):
        if self.last_applied <= self.stored.index:
            return self.stored
        return Snapshot(self.last_applied, self.term_at(self.last_applied), (dict(self.data), dict(self.sessions)))

    @snapshot.setter
    def snapshot(self, snapshot):
        self.stored = snapshot
"""


@slow_test
def test_snapshot_that_is_copied_from_the_live_data_at_each_use_gets_no_hint():
    story = parse_story(check(WRONG["snapshot_shares_the_data"], 7).story)
    verdict = check(SOLUTION + COMPUTED_SNAPSHOT, replay=story)
    assert verdict.has_passed, verdict.text
    assert verdict.hints == []


@long_test
@pytest.mark.parametrize("seed", [1, 2, 3])
def test_late_reply_to_a_snapshot_is_tried_with_other_seeds(seed):
    assert "never commits entry" in check(WRONG["reply_counts_for_a_later_snapshot"], 7, seed=seed).mistake


@long_test
@pytest.mark.parametrize("name", STYLES)
def test_solution_of_the_first_part_still_passes_with_the_empty_handlers(name):
    source = STYLES[name]
    if name == "odd":  # it compares a VoteReply with a tuple, which the manual says to change
        source = edited("if reply == (", "if (reply.term, reply.granted) == (", source=source)
    verdict = check(extended(source), 4)
    assert verdict.has_passed, verdict.text


@slow_test
@pytest.mark.parametrize(
    ("source", "hint"),
    [
        (extended(ONE_PAGE), "steps back by one entry at a time"),
        (edited("prev = self.next_index[peer] - 1", "prev = 0", source=SOLUTION), "always sends its whole log"),
    ],
    ids=["one_entry_at_a_time", "whole_log"],
)
def test_slow_replication_passes_with_a_hint(source, hint):
    verdict = check(source, 2)
    assert verdict.has_passed
    [text] = verdict.hints
    assert hint in text


def story_of_a_compaction(source, *last_steps):
    """S1 commits four entries with the help of S2, and so compacts its log. A fifth entry is not committed."""
    election = [("wait", 0, 0, 3000), ("election_timeout", 1, 0, 0), ("request_vote", 2, 1, 0), ("vote_reply", 1, 2, 0)]
    write = ("write", 1, 0, 0)
    steps = [*election, *[write] * 3, ("append_entries", 2, 1, 0), write, ("append_reply", 1, 2, 0), *last_steps]
    story = {"format": 1, "stage": 7, "size": 3, "steps": [[*step, None] for step in steps]}
    return check(source, replay=parse_story(json.dumps(story)))


@pytest.mark.parametrize(
    ("edits", "log"),
    [
        (("self.save_snapshot()", "pass"), "4:1 | [w4:1]"),
        ((SAVES, "self.save_snapshot()", *before("self.log_offset = snapshot.index", "self.save()")), "[w4:1]"),
        (("if self.snapshot.index:", "if self.snapshot.index and self.misspelt:"), "4:1 | [w4:1]"),
    ],
    ids=["no_snapshot", "no_offset", "exception"],
)
def test_story_that_ends_in_a_restart_shows_only_what_was_saved(edits, log):
    verdict = story_of_a_compaction(edited(*edits, source=SOLUTION), ("crash", 1, 0, 0))
    assert not verdict.has_passed
    assert verdict.steps[-1]["text"] == "S1 crashes, and starts again"
    assert f"S1: follower, term 1, voted for S1, log {log}, commit 0, data {{}}" in verdict.text


@pytest.mark.parametrize(
    ("edits", "mistake"),
    [
        (before("command = entry.command", "self.last_applied += 4"), "on_apply changes last_applied"),
        ((MATCHES, "matches = False"), "It ended at entry 5, and now ends at entry 4."),
    ],
    ids=["last_applied", "lost_suffix"],
)
def test_mistake_is_named_and_not_its_consequence(edits, mistake):
    assert mistake in story_of_a_compaction(edited(*edits, source=SOLUTION)).mistake


def test_solution_that_imports_the_real_clock_gets_a_hint():
    [hint] = story_of_a_compaction(f"from time import monotonic\n{SOLUTION}").hints
    assert "self.now()" in hint


def test_page_of_the_solution_shows_the_file():
    assert f"```python\n{SOLUTION}```" in SOLUTION_PAGE
    assert re.findall(r"(?m)^\| (\d\. .*?) \|", SOLUTION_PAGE) == re.findall(r"# (\d\. .*?):", SOLUTION)


@pytest.mark.parametrize("text", [*MANUAL.split("\n## Stage ")[1:], SOLUTION_PAGE], ids=["5", "6", "7", "solution"])
def test_each_stage_links_to_code_of_the_real_node(text):
    links = re.findall(r"\[`(\w+\.[\w.]+)`\]\(\.\./\.\./(.*?)\)", text)
    assert links
    assert [(name, code_of(name)["file"]) for name, _ in links] == links
