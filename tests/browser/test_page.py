"""The page in a real browser, with made-up states of a cluster."""

import json
from itertools import combinations, pairwise

import pytest

from raftkv.server.web.document import document
from raftkv.server.web.observed import EVENT_KINDS
from tests.browser.conftest import accept
from tests.harness.browser.controls import click
from tests.harness.browser.moments import event, log, member, moment, traffic
from tests.support.long_tests import long_test, slow_test
from tests.support.processes import ROOT

pytestmark = slow_test

HEADLINE = "document.getElementById('headline').textContent"
EXPLANATION = "document.getElementById('explanation').textContent"
ACCEPT_50_MOMENTS = """((first) => {
    for (let n = first; n < first + 50; n++) {
        const time = 20 + n;
        const events = ["candidate", "leader"].map((kind, k) => (
            {...base.events[0], number: 10 + 2 * n + k, time, kind, term: n, member: 1 + n %% 3}));
        const members = base.members.map((member) => (
            {...member, term: n, log: {...member.log, last: time, terms: [[n, time - 5]]}}));
        raft.accept({...base, time, members, events: n %% 5 ? [] : events});
    }
})(%d)"""
AXE = ROOT / ".venv-clients/node_modules/axe-core/axe.min.js"


def three(**changes):
    return [member(n, term=7, leader=3, **changes) for n in (1, 2, 3)]


def after_an_election():
    """Something of all that the page can show."""
    terms = [(5, 1), (6, 7), (7, 11)]
    members = [
        member(1, 7, 3, log=log(18, terms, 16, snapshot=4, first=5)),
        member(2, 7, 3, log=log(15, terms, 15, applied=14), cut_from=[4]),
        member(3, 7, 3, log=log(18, terms, 16)),
        member(4, 8, 0, role="candidate", votes=[4], cut_from=[2], log=log(18, terms, 16)),
        member(5, 5, 1, state="unreachable", error="no response"),
    ]
    events = [event(1, "leader", 3, 10, 7), event(2, "vote", 1, 19, 7, 3), event(3, "no vote", 2, 19, 8, 4)]
    return moment(20, members, events, [traffic(3, 1, "heartbeat")])


def test_page_shows_members_logs_and_events(show):
    page = show(after_an_election())
    assert page.run(HEADLINE) == "Node 3 leads in term 7"
    assert page.run("document.querySelector('.node.leader').innerText").split() == ["Node", "3", "term", "7", "leader"]
    assert "Node 2 refuses its vote to node 4" in page.run("document.getElementById('events').innerText")
    assert "Entries 1 to 18, committed to 16, applied to 16" in page.run("document.querySelector('table').textContent")


def test_page_shows_a_change_of_leader(show):
    page = show(moment(1, three()))
    accept(page, moment(2, [member(1, 7, 3), member(2, 8, 0, role="candidate"), member(3, 7, 3, state="stopped")]))
    assert page.run(HEADLINE) == "Node 2 asks for votes in term 8"
    accept(page, moment(3, [member(1, 8, 2), member(2, 8, 2), member(3, 7, 3, state="stopped")]))
    assert page.run(HEADLINE) == "Node 2 leads in term 8"
    assert page.run("document.querySelectorAll('.node.leader').length") == 1


def test_page_names_all_candidates_of_the_latest_term_and_their_votes(show):
    candidates = [member(one, 8, 0, role="candidate", votes=[one], cut_from=[4 - one]) for one in (1, 3)]
    page = show(moment(1, [*candidates, member(2, 7, 0, role="candidate")]))
    assert page.run(HEADLINE) == "Nodes 1 and 3 ask for votes in term 8"
    assert page.run("document.querySelector('.node .note').textContent") == "1 vote"


def test_timeline_explains_the_marks_that_it_has(show):
    page = show(moment(3, three(), [event(1, "candidate", 1, 1), event(2, "crash", 2, 2)]))
    legend = page.run("[...document.querySelectorAll('#timeline .legend li')].map((line) => line.textContent)")
    assert legend == ["?asks for a vote", "▼stops"]


@pytest.mark.parametrize("events", [[], [event(1, "leader", 3, 1, 7)]], ids=["election unknown", "election long ago"])
def test_timeline_keeps_the_bar_of_a_leader_that_stops_after_a_long_time(show, events):
    after = [member(1, 8, 1), member(2, 8, 1), member(3, 7, 3, state="stopped")]
    change = [event(2, "crash", 3, 1000, 7), event(3, "leader", 1, 1002, 8)]
    page = show(moment(2, three(), events), moment(999, three()), moment(1005, after, change))
    bars = "[...document.querySelectorAll('#timeline .span')].map((bar) => [bar.title, bar.offsetLeft === 0])"
    assert page.run(bars) == [["term 8", False], ["term 7", True]]


def test_old_event_is_explained(show):
    page = show(moment(2, three(), [event(1, "leader", 3, 1, 7)]), moment(1000, three()))
    page.run("document.querySelector('#events button').click()")
    assert page.run(EXPLANATION).startswith("Node 3")


def test_labels_and_marks_of_the_timeline_do_not_overlap(show):
    kinds = ["start", "candidate", "leader", "cut", "heal", "pause", "resume", "crash"]
    times = [1, 1.1, 1.2, 1.3, 1.6, 3, 3.05, 8]
    events = [event(n, kind, 1, time) for n, (kind, time) in enumerate(zip(kinds, times, strict=True), 1)]
    page = show(moment(9, three(), events))
    texts = "[...document.querySelectorAll('#timeline .row:first-child :is(.mark, .span-label)')]"
    boxes = sorted(page.run(f"{texts}.map((text) => text.getBoundingClientRect()).map((box) => [box.left, box.right])"))
    assert len(boxes) == 8, "seven marks and the term"
    assert all(one[1] <= other[0] + 0.1 for one, other in pairwise(boxes))


def test_each_sign_has_one_meaning(show):
    events = [event(n, kind, 1, 2 + n / 2, 7, peer=2) for n, kind in enumerate(EVENT_KINDS, 1)]
    page = show(moment(20, three(cut_from=[1]), [*events, event(99, "no vote", 2, 19, 7, 3)]))
    signs = page.run("[...document.querySelectorAll('.links text, .mark')].map((sign) => sign.textContent)")
    assert signs.count("✕") == 1, "the refusal"
    assert set(page.run("[...document.querySelectorAll('.links text.cut')].map((sign) => sign.textContent)")) == {"✂"}
    assert "✂is cut off" in page.run("document.querySelector('#timeline .legend').textContent")


def test_cells_show_index_term_and_content_and_the_legend_has_their_colours(show):
    entries = {"1/4": "no-op", "2/7": "pet=<b>cat</b>"}
    page = show(moment(1, three(log=log(2, [(4, 1), (7, 2)], 1), entries=entries)))
    cells = "[...document.querySelectorAll('tbody tr:first-child .cell')]"
    assert page.run(f"{cells}.map((cell) => [...cell.children].map((part) => part.textContent))") == [
        ["1", "term 4", "no-op"],
        ["2", "term 7", "pet=<b>cat</b>"],
    ]
    legend = page.run("[...document.querySelectorAll('#logs .legend li')].map((line) => line.textContent)")
    assert legend == ["term 4", "term 7", "committed", "not known to be committed"]
    swatches = "[...document.querySelectorAll('.swatch')].map((swatch) => getComputedStyle(swatch).backgroundColor)"
    assert page.run(swatches) == page.run(f"{cells}.map((cell) => getComputedStyle(cell).borderBottomColor)")


def test_member_that_lags_far_turns_the_cells_into_strips(show):
    page = show(moment(1, [member(1, log=log(5000, [(1, 1)])), member(2, log=log(4000, [(1, 1)]))]))
    assert page.run("document.querySelectorAll('.cell').length") == 0
    ends = page.run("[...document.querySelectorAll('.strip .piece')].map((piece) => piece.offsetWidth)")
    assert ends[0] > 2 * ends[1] > 0


def test_message_on_a_cut_connection_ends_in_the_middle(show):
    for cut_from, share in ([], 1), ([3], 0.5):
        page = show()
        page.run("""(() => {
            window.places = [];
            window.frames_ = [];
            performance.now = () => 1e6;
            window.requestAnimationFrame = (draw) => frames_.push(draw);
            document.querySelector("canvas.traffic").getContext("2d").arc = (x, y) => places.push([x, y]);
        })()""")
        accept(page, moment(1, [member(1, cut_from=cut_from), member(2), member(3)], [], [traffic(1, 3, "heartbeat")]))
        way = page.run("""(() => {
            for (let time = 1e6; time < 1e6 + 1000; time += 30) frames_.splice(0).forEach((draw) => draw(time));
            const [from, to] = [raft.circle.position(1), raft.circle.position(3)];
            return Math.max(...places.map(([x]) => (x - from.x) / (to.x - from.x)));
        })()""")
        assert 0.9 * share < way <= share


def test_members_that_leave_the_cluster_leave_the_page(new_page, show):
    page = show(moment(1, three()))
    page.run("raft.kind = 'node'")
    accept(page, moment(2, three()[1:]))
    assert page.run("[document.querySelectorAll('.node').length, document.querySelectorAll('tbody tr').length]") == [
        2,
        2,
    ]


def test_removed_member_is_not_counted_as_a_member(show):
    page = show(moment(1, [*three()[:2], member(3, membership="none")]))
    assert page.run("document.getElementById('summary').textContent") == "2 members · all up"


def test_learner_has_the_same_role_in_picture_and_logs_and_no_election_timer(show):
    page = show(moment(1, [member(1), member(2), member(3, membership="learner")]))
    for roles in ".node .role", ".col-node span":
        found = page.run(f"[...document.querySelectorAll({roles!r})].map((role) => role.textContent)")
        assert found == ["leader", "follower", "learner"]
    timers = "[...document.querySelectorAll('.timer')].map((timer) => timer.style.strokeDashoffset < 1)"
    assert page.run(timers) == [True, True, False]


def test_earlier_entries_end_at_the_snapshot_and_the_button_keeps_the_focus(show):
    page = show(moment(1, three(log=log(1020, [(7, 1001)], first=1001, snapshot=1000))), width=1600)
    page.run("document.querySelector('.pager button').focus()")
    for _ in range(3):
        page.press("Enter")
    assert page.run("document.querySelector('#logs .scale').textContent") == "index 1,000 to 1,011 of 1,020"
    assert page.run("document.querySelectorAll('.strip .in-snapshot').length") == 3
    assert page.run("[document.activeElement.textContent, document.activeElement.ariaDisabled]") == ["Earlier", "true"]


def test_logs_follow_a_growing_log_again_after_one_click(show):
    def grow_to(last):
        accept(page, moment(last, three(log=log(last, [(7, 1)]))))
        return page.run("document.querySelector('#logs .scale').textContent")

    page = show(moment(1, three(log=log(100, [(7, 1)]))), width=1600)
    click(page, "Earlier", "#logs button")
    assert grow_to(500) == "index 77 to 88 of 500"
    click(page, "Latest", "#logs button")
    assert grow_to(900) == "index 889 to 900"


def test_entry_that_binds_the_votes_is_described_by_its_purpose(show):
    page = show(moment(1, three(), [event(1, "configuration", 1, index=4, bound=[1, 2, 3])]))
    text = page.run("document.querySelector('#events .what').textContent")
    assert text == "Node 1 appends an entry that lets the cluster detect a lost disk at nodes 1, 2, 3"


def test_configuration_of_a_node_that_names_no_change_is_described(show):
    page = show(moment(1, three(), [event(1, "configuration", 1, index=4)]))
    assert page.run("document.querySelector('#events .what').textContent") == "Node 1 uses a new configuration"


def test_browser_without_scripts_says_what_is_missing(new_page, tmp_path):
    (tmp_path / "page.html").write_text(document("node"), encoding="utf-8")
    page = new_page()
    page.call("Emulation.setScriptExecutionDisabled", value=True)
    page.open((tmp_path / "page.html").as_uri())
    assert "This page needs JavaScript" in page.run("document.body.innerText")


@pytest.mark.parametrize(("duration", "way"), [(0.5, "under its lease"), (0, "confirmed by a majority")])
def test_details_say_which_way_the_leader_reads(show, duration, way):
    leader = member(1, role="leader", lease_duration=duration, lease_reason="LEASES says so")
    page = show(moment(1, [leader, member(2)], []))
    page.run("raft.select({member: 1})")
    assert f"{way}, since LEASES says so" in page.run("document.getElementById('details').textContent")


def test_text_of_users_is_escaped(show):
    markup = "<img src=x onerror=\"document.title='bad'\"><b>x</b>"
    members = [member(1, address=markup, state="unreachable", error=markup), member(2)]
    page = show(moment(1, members, [event(1, "write", 1, key=markup), event(2, markup, 1, reason=markup)]))
    page.run("raft.select({member: 1}), raft.select({event: 1})")
    page.run("raft.select({event: 2}), raft.select({member: 1})")
    assert page.run("document.querySelectorAll('img, b').length") == 0
    assert markup in page.run("document.getElementById('details').textContent")


@pytest.mark.parametrize("width", [320, 768, 1280])
def test_page_fits_the_width_of_the_window(show, width):
    page = show(after_an_election(), width=width)
    page.run("raft.select({member: 3})")
    assert page.run("document.documentElement.scrollWidth") == width


@pytest.mark.parametrize("width", [320, 1024])
def test_page_has_space_for_nine_members(show, width):
    page = show(moment(1, [member(n, term=70_000, leader=3) for n in range(1, 10)]), width=width)
    assert page.run("document.documentElement.scrollWidth") == width
    labels = "[...document.querySelectorAll('.node .role')].map((role) => role.getBoundingClientRect().toJSON())"
    for one, other in combinations(page.run(labels), 2):
        apart = one["right"] <= other["left"] or other["right"] <= one["left"]
        assert apart or one["bottom"] <= other["top"] or other["bottom"] <= one["top"]


def test_page_can_be_used_by_keyboard(show):
    page = show(after_an_election())
    focused = "document.activeElement.textContent.trim()"
    names = []
    while "Node 4" not in names[5:]:
        page.press("Tab")
        names.append(page.run(focused)[:6])
    assert names[:5] == [f"Node {n}" for n in (1, 2, 3, 4, 5)]
    page.press("Enter")
    assert page.run("raft.selection") == {"member": 4}
    page.run("document.querySelector('#events button').focus()")
    page.press("ArrowDown")
    page.press("Enter")
    assert page.run("raft.selection") == {"event": 2}
    page.run("document.querySelector('#explanation button').focus()")
    page.press("Enter")
    assert page.run("document.activeElement.dataset.event") == "2"


def test_setting_for_reduced_motion_stops_animations(show):
    for is_still in False, True:
        page = show(still=is_still)
        page.run("""(() => {
            window.dots = 0;
            const canvas = document.querySelector("canvas.traffic");
            canvas.getContext("2d").arc = () => dots++;
        })()""")
        accept(page, after_an_election())
        if not is_still:
            page.wait_for("dots > 0")  # the first frame may be older than the message
            continue
        page.wait_for_frame()
        assert page.run("dots") == 0


def test_selected_event_is_explained_by_its_rule_and_its_code(show):
    events = [
        event(1, "candidate", 2, term=4),
        event(2, "no vote", 1, term=4, peer=2, reason="the voter has voted for 3"),
    ]
    page = show(moment(1.0, [member(n) for n in (1, 2, 3)], events))

    page.run("document.querySelector('[data-event=\"1\"]').click()")
    explained = page.run(EXPLANATION)
    page.run("document.querySelector('[data-event=\"2\"]').click()")
    refusal = page.run(EXPLANATION)
    page.run("document.querySelector('#explanation button').click()")

    assert "Candidates 1" in explained
    assert "paper, 5.2" in explained
    assert "raftkv/core/raft/elections.py:" in explained
    assert "def start_election(member: Member" in explained
    assert "the voter has voted for 3" in refusal
    assert "RequestVote 2" in refusal
    assert page.run(EXPLANATION) == ""


def test_explanation_of_each_kind_of_event_fits_the_screen_of_a_phone(show):
    events = [event(n, kind, 1, peer=2) for n, kind in enumerate(EVENT_KINDS, 1)]
    page = show(moment(1.0, [member(n) for n in (1, 2, 3)], events), width=360)
    lacking = """raft.cluster.events.filter((event) => {
      raft.select({ event: event.number });
      const rules = document.querySelectorAll("#explanation .rules li").length;
      return !rules || document.documentElement.scrollWidth > innerWidth;
    })"""
    assert page.run(lacking) == []


@long_test
@pytest.mark.parametrize("look", [{"width": 360}, {"dark": True}], ids=["telephone", "dark"])
def test_page_passes_the_accessibility_checks_of_axe(show, look):
    """Names of controls, roles, contrast of texts, order of headings."""
    if not AXE.exists():
        pytest.skip("axe-core is not installed (scripts/install_clients.sh)")
    page = show(after_an_election(), still=True, **look)
    page.run("raft.select({member: 3})")
    page.run(AXE.read_text(encoding="utf-8") + "; 0")
    faults = page.run("axe.run(document, {resultTypes: ['violations']}).then((found) => found.violations)")
    assert [(fault["help"], [node["target"] for node in fault["nodes"]]) for fault in faults] == []


@long_test
@pytest.mark.timeout(300)
def test_page_left_open_for_hours_does_not_grow(show):
    """Elections, messages and entries go on. The page keeps only the latest events."""
    page = show(after_an_election())
    page.run(f"window.base = {json.dumps(after_an_election())}")
    sizes = []
    for last in (400, 1200):
        for first in range(last - (400 if last == 400 else 800), last, 50):
            page.run(ACCEPT_50_MOMENTS % first)
        page.call("HeapProfiler.collectGarbage")
        counters = page.call("Memory.getDOMCounters")
        sizes.append((page.call("Runtime.getHeapUsage")["usedSize"], counters["nodes"], counters["jsEventListeners"]))
    assert sizes[1][1:] == sizes[0][1:]
    assert sizes[1][0] < 1.25 * sizes[0][0], sizes  # one moment has 5 KB, so keeping them would add 4 MB


def test_member_that_has_lost_its_disk_is_shown_without_a_vote(show):
    page = show(moment(1, [{**each, "wiped": [1] if each["role"] == "leader" else []} for each in three()]))
    notes = "[...document.querySelectorAll('.node .note')].map((note) => note.textContent === 'new disk: no vote')"
    assert page.run(notes) == [True, False, False]
    accept(page, moment(2, three()))
    assert page.run(notes) == [False, False, False]
