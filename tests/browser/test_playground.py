"""The playground's page, from the local command and as the static page of the site."""

import json
import shutil
import threading

import pytest

from raftkv.tools.playground.lessons.course import LESSONS
from scripts.website.playground_site import site_files
from tests.browser.test_page import AXE
from tests.harness.browser.controls import click, wait_for_text
from tests.harness.browser.playground import FAST, STATE_AT_REST, local_command, static_server, take_course
from tests.modules.tools.playground.learner import BROKEN, Learner
from tests.support.long_tests import long_test

pytestmark = [long_test, pytest.mark.timeout(900)]
LAPTOP = {"width": 1366, "height": 640}  # what a browser leaves of a screen of 1366 x 768
OFF_SCREEN = """["#cluster", "#logs", "#replay", "#lessons .main"].filter((part) => {
    const box = document.querySelector(part).getBoundingClientRect();
    return box.top < 0 || box.bottom > innerHeight || box.right > innerWidth;
})"""
CONTROLS = """[...document.querySelectorAll("button, input, select, summary")]
    .filter((each) => each.checkVisibility() && !each.closest("#cluster, #logs, #events"))
    .map((each) => each.textContent)"""


@pytest.fixture(scope="module")
def site_directory(browser, tmp_path_factory):
    """Has the page in a folder, as GitHub Pages does, and once more without Python."""
    if not shutil.which("npm"):
        pytest.skip("npm is not installed")
    directory = tmp_path_factory.mktemp("site")
    for name, content in site_files().items():
        for folder in ["playground"] + ["incomplete"] * (not name.endswith(".wasm")):
            (directory / folder / name).parent.mkdir(parents=True, exist_ok=True)
            (directory / folder / name).write_bytes(content)
    return directory


@pytest.fixture(scope="module")
def site(site_directory):
    with static_server(site_directory) as (address, _):
        yield address


@pytest.fixture(scope="module", params=["local", "site"])
def address(request):
    if request.param == "site":
        yield request.getfixturevalue("site") + "playground/"
    else:
        with local_command() as address:
            yield address


@pytest.fixture(scope="module")
def loaded(browser, address):
    page = browser.page(**LAPTOP)
    page.open(address)
    page.wait_for("document.body.dataset.mode", 300)
    yield page
    page.close()


@pytest.fixture
def page(loaded):
    loaded.emulate(**LAPTOP)
    loaded.run("raft.act({do: 'end'}, {do: 'speed', percent: 100}).then(() => scrollTo(0, 0))")
    yield loaded
    loaded.run("0")
    errors, loaded.errors, loaded.expected_error = loaded.errors, [], ""
    assert errors == []


def copies(content, kind=""):
    """An expression for the number of cells with this content."""
    cells = f"[...document.querySelectorAll('#logs .cell{kind} .content')]"
    return f"{cells}.filter((cell) => cell.textContent === {content!r}).length"


def texts(page, selector):
    found = f"[...document.querySelectorAll({selector!r})].filter((each) => each.checkVisibility())"
    return page.run(f"{found}.map((each) => each.textContent)")


def test_first_screen_says_what_raft_is_for_and_has_three_controls(page):
    wait_for_text(page, "#lessons", "Raft keeps the same data on several machines")
    page.run("document.querySelector('#lessons details').open = false")
    assert page.run(CONTROLS) == ["Begin lesson 1", "Experiment freely", f"All {len(LESSONS)} lessons"]


def test_enter_works_on_a_page_that_has_just_loaded(page, address):
    teacher = Learner()
    teacher.do("begin", lesson=7)
    for end, step in ("", "Step 1"), (f"#run={teacher.link()}", "Step 2"):
        page.open("about:blank")
        page.open(address + end)
        page.wait_for("document.body.dataset.mode", 300)
        page.run(FAST)
        page.press("Enter")
        assert (page.run(STATE_AT_REST), texts(page, "#lessons h3")) == ("ready", [step])


@pytest.mark.parametrize(
    ("clicked", "step"), [("#lessons .question", "Step 2"), ("#lessons h2", "Step 2"), ("#replay input", "Step 1")]
)
def test_enter_takes_the_step_unless_another_control_has_the_focus(page, clicked, step):
    page.run("raft.act({do: 'begin', lesson: 7})")
    page.run(FAST)
    page.run(f"document.activeElement.blur(); document.querySelector({clicked!r}).focus()")
    page.press("Enter")
    assert (page.run(STATE_AT_REST), texts(page, "#lessons h3")) == ("ready", [step])


def test_keyboard_leads_through_all_lessons_with_and_without_their_rules(page):
    endings, expected, ways_to_lab = [], [], []
    for state in take_course(page):
        assert page.run(OFF_SCREEN) == []
        if state == "over":
            broken = [text.split(" (")[0].rstrip(".") for text in texts(page, "#violations strong")]
            endings.append((*texts(page, "#lessons h2"), broken, bool(texts(page, "#rules del"))))
            assert texts(page, "#controls button") == []
            ways_to_lab += [len(endings) for _ in texts(page, ".to-lab")]
    for number, lesson in enumerate(LESSONS.values(), 1):
        expected.append((f"Lesson {number}: {lesson.title}", [], False))
        if lesson.switch:
            expected.append((f"Lesson {number}: {lesson.title}", BROKEN[lesson.switch], True))
    assert endings == expected
    assert ways_to_lab == [len(expected)]


def test_page_loads_nothing_from_other_hosts_and_has_a_policy(page, address):
    fetched = page.run("performance.getEntriesByType('resource').map((each) => each.name)")
    assert {url[: len(address)] for url in fetched} == {address}
    policy = page.run("document.querySelector('[http-equiv=Content-Security-Policy]').content")
    assert policy.startswith("default-src 'none'; connect-src 'self';")
    assert "'unsafe-" not in policy


def test_step_and_logs_fit_the_screen_of_a_phone_together(page):
    page.emulate(width=390, height=700)
    page.run("raft.act({do: 'begin', lesson: 0})")
    page.wait_for_frame()
    box = "document.querySelector('{}').getBoundingClientRect()".format
    assert 0 < page.run(f"{box('#logs table')}.bottom - {box('#lessons .open')}.top") < 700
    assert page.run("document.documentElement.scrollWidth") == 390
    page.run("raft.act({do: 'explore'})")
    page.wait_for_frame()
    assert page.run("document.documentElement.scrollWidth") == 390


def test_picture_stays_in_view_on_a_phone_during_a_lesson(page):
    page.emulate(width=390, height=600)
    page.run("raft.act({do: 'begin', lesson: 0})")
    page.run(FAST)
    while page.run(STATE_AT_REST) == "ready":
        page.run("document.querySelector('#lessons .main').scrollIntoView({block: 'center'})")
        click(page, "", "#lessons .main")
        page.run("raft.act()")
        assert page.run("document.getElementById('cluster').getBoundingClientRect().top") > -1


def test_slider_moves_by_each_repeat_of_a_key(page):
    page.run("raft.act({do: 'restart'})")
    page.run(FAST)
    page.wait_for("raft.cluster.time > 20")
    page.run("raft.act({do: 'seek', time_ms: 15000})")
    page.wait_for("raft.cluster.time === 15")
    repeat = "new KeyboardEvent('keydown', {key: 'ArrowLeft', repeat: true})"
    page.run(f"for (let n = 0; n < 20; n++) document.querySelector('#replay [type=range]').dispatchEvent({repeat})")
    page.wait_for("raft.cluster.time === 10 && !document.getElementById('notice').textContent")


def reload(page):
    page.run("window.isOld = true")
    page.call("Page.reload")
    page.wait_for("!window.isOld && document.body?.dataset.mode", 300)


def test_reload_keeps_what_was_done_after_opening_a_link(page):
    teacher = Learner()
    teacher.do("restart")
    page.run(f"location.hash = 'run={teacher.link()}'")
    page.wait_for("document.body.dataset.mode === 'free' && !document.getElementById('notice').textContent")
    page.run("document.getElementById('request-value').value = 'owl'")
    click(page, "Write", ".client button")
    page.run("raft.act({do: 'play'})")
    page.wait_for(f"{copies('pet=owl', '.applied')} === 5")
    page.run("raft.act({do: 'freeze'}, {do: 'share'})")
    page.wait_for("!raft.data.downloads || location.href === document.getElementById('link').value")
    time = page.run("raft.cluster.time")
    reload(page)
    page.wait_for(f"raft.cluster.time === {time} && {copies('pet=owl', '.applied')} === 5")
    page.run("raft.act({do: 'end'})")
    page.wait_for("!location.hash")


def experiment(page):
    """Begin a new cluster, whose time stands still."""
    page.run("raft.act({do: 'restart'}, {do: 'freeze'})")


def act(page, name, **arguments):
    page.run(f"raft.act({json.dumps({'do': name, **arguments})})")
    assert texts(page, ".problem") == []


def run_until(page, condition):
    """Let time pass, message by message, until the condition holds."""
    assert page.run(f"""(async () => {{
        for (let n = 0; n < 400 && !({condition}); n++) await raft.act({{do: "next"}});
        return {condition};
    }})()"""), page.run("document.body.innerText")


def write(page, value):
    act(page, "write", node=1, key="pet", value=value)
    run_until(page, f"raft.leader().keys.includes('pet={value}')")


def remove(page, node):
    act(page, "remove", node=node)
    run_until(page, "document.querySelector('.requests li').className === 'done'")


def roles(page):
    """The nodes' roles, which must be the same in the picture and in the logs."""
    assert texts(page, "#logs .col-node span") == texts(page, "#cluster .role")
    return texts(page, "#cluster .role")


def test_reload_keeps_the_present_moment_and_time_goes_on(page):
    act(page, "restart")
    act(page, "write", node=1, key="pet", value="owl")
    page.wait_for(f"{copies('pet=owl', '.applied')} === 5")
    act(page, "speed", percent=10)
    time = page.run("raft.act({do: 'write', node: 1, key: 'pet', value: 'cat'}).then(() => raft.cluster.time)")
    reload(page)
    page.wait_for(f"raft.cluster.time >= {time} && {copies('pet=cat')} > 0", 20)
    page.wait_for("raft.speed === 0.1", 20)
    assert page.run(copies("pet=owl", ".applied")) == 5


def test_reload_after_going_back_opens_the_end_of_the_run(page):
    experiment(page)
    write(page, "cat")
    earlier = page.run("Math.round(raft.cluster.time * 1000)")
    act(page, "next")
    write(page, "owl")
    end = page.run("Math.round(raft.cluster.time * 1000)")
    for _ in range(2):
        act(page, "seek", time_ms=earlier)
        page.wait_for(f"raft.cluster.time === {earlier / 1000} && {copies('pet=owl')} === 0", 20)
        reload(page)
        page.wait_for(f"raft.cluster.time === {end / 1000} && {copies('pet=owl', '.applied')} === 1", 20)
        assert page.run("[raft.speed, Number(document.querySelector('#replay [type=range]').max)]") == [0, end]


def test_link_that_is_shared_after_going_back_opens_at_its_moment(page, address):
    teacher = Learner()
    teacher.do("restart")
    teacher.wait(10)
    teacher.do("write", node=1, key="pet", value="owl")
    teacher.do("seek", time_ms=8000)
    page.open("about:blank")
    page.open(f"{address}#run={teacher.link()}")
    page.wait_for("raft.cluster.time === 8 && !document.getElementById('notice').textContent", 300)
    assert page.run(f"[raft.speed, {copies('pet=owl')}]") == [0, 0]


def test_static_page_keeps_the_work_if_its_address_changes_during_a_slow_reload(site_directory, new_page):
    may_respond = threading.Event()

    def delay_page(path):
        if path == "/?address-has-changed":
            may_respond.set()
        elif path == "/playground/":
            may_respond.wait(60)

    may_respond.set()
    with static_server(site_directory, delay_page) as (address, _):
        page = new_page()
        page.open(address + "playground/")
        page.wait_for("document.body.dataset.mode", 300)
        experiment(page)
        write(page, "owl")
        page.wait_for("location.hash")
        may_respond.clear()
        page.run("""window.isOld = true;
            const before = location.href;
            location.reload();
            raft.act({do: "write", node: 1, key: "pet", value: "cat"});
            const timer = setInterval(() => {
                if (location.href === before) return;
                clearInterval(timer);
                fetch("/?address-has-changed");
            }, 10)""")
        page.wait_for("!window.isOld && document.body?.dataset.mode", 300)
        assert may_respond.is_set()
        page.wait_for(f"{copies('pet=owl')} > 0 && {copies('pet=cat')} > 0", 20)


@pytest.mark.parametrize("change", ["delete saved.percent", "saved.run[0] = 0"], ids=["shape", "format"])
def test_static_page_opens_its_link_if_the_stored_session_is_unreadable(site, new_page, change):
    teacher = Learner()
    teacher.do("begin", lesson=7)
    page = new_page()
    page.open(f"{site}playground/#run={teacher.link()}")
    page.wait_for("document.body.dataset.mode === 'lesson'", 300)
    source = f"""for (const [key, text] of Object.entries(sessionStorage)) {{
        const stored = JSON.parse(text);
        const saved = JSON.parse(stored.saved);
        {change};
        sessionStorage.setItem(key, JSON.stringify({{...stored, saved: JSON.stringify(saved)}}));
        window.isChanged = true;
    }}"""
    page.call("Page.addScriptToEvaluateOnNewDocument", source=source)
    reload(page)
    assert page.run("[window.isChanged, document.body.dataset.mode, sessionStorage.length]") == [True, "lesson", 0]
    assert page.run("location.hash").startswith("#run=")


def test_static_page_that_is_reloaded_while_it_loads_opens_the_new_link(site, new_page):
    teacher = Learner()
    teacher.do("begin", lesson=7)
    page = new_page()
    page.open(site + "playground/")
    page.wait_for("document.body.dataset.mode", 300)
    experiment(page)
    page.open("about:blank")
    stall = page.call("Page.addScriptToEvaluateOnNewDocument", source="window.fetch = () => new Promise(() => {})")
    page.open(f"{site}playground/#run={teacher.link()}")
    page.call("Page.removeScriptToEvaluateOnNewDocument", **stall)
    reload(page)
    assert page.run("document.body.dataset.mode") == "lesson"


def test_link_that_is_opened_wins_over_the_run_of_the_tab(page, address):
    teacher = Learner()
    teacher.do("begin", lesson=7)
    experiment(page)
    page.open("about:blank")
    page.open(f"{address}#run={teacher.link()}")
    page.wait_for("document.body.dataset.mode === 'lesson'", 300)


@pytest.mark.parametrize("fault", ["kill", "pause", "cut", "wipe"])
def test_node_that_does_not_know_of_its_removal_is_shown_as_removed(page, fault):
    experiment(page)
    for node in 5, 4:
        act(page, fault, **{"nodes": [node]} if fault == "cut" else {"node": node})
        remove(page, node)
    act(page, "kill", node=3)
    write(page, "owl")
    assert texts(page, "#summary") == ["3 members · node 3 stopped"]
    assert roles(page) == ["leader", "follower", "stopped", "removed", "removed"]
    act(page, "kill", node=1)
    act(page, "kill", node=2)
    assert roles(page) == ["stopped", "stopped", "stopped", "removed", "removed"]


def test_buttons_that_cannot_work_for_a_node_are_disabled(page):
    experiment(page)
    remove(page, 5)
    act(page, "kill", node=4)
    act(page, "pause", node=3)
    disabled = [texts(page, f'.nodes [aria-label="Node {node}"] :disabled') for node in (2, 3, 4, 5)]
    assert disabled[:3] == [[], ["Time out", "Snapshot"], ["Pause", "Time out", "Snapshot"]]
    assert "Remove" in disabled[3]


def test_logs_and_picture_have_the_same_roles_while_the_members_change(page):
    page.run("raft.act({do: 'begin', lesson: 11}, {do: 'step'}, {do: 'freeze'})")
    assert roles(page) == ["leader", *["follower"] * 4, "learner"]
    assert texts(page, "#summary") == ["6 members · all up"]
    page.run(FAST)
    act(page, "play")
    seen = []
    while page.run(STATE_AT_REST) == "ready":
        seen.append(roles(page))
        act(page, "step")
    assert [(each[0], each[5]) for each in seen[:2]] == [("leader", "learner"), ("leader", "follower")]
    assert (seen[2][0], roles(page)[0]) == ("removed", "removed")
    assert texts(page, "#summary") == ["5 members · all up"]


def test_events_say_what_has_happened(page):
    def wait_for_event(text):
        run_until(page, f"document.getElementById('events').textContent.includes({text!r})")

    experiment(page)
    act(page, "wipe", node=5)
    assert texts(page, "#events .what")[:2] == [
        "Node 5 starts with an empty disk",
        "Node 5 loses its disk, with its term, vote and log",
    ]
    wait_for_event("Node 1 appends an entry that suspends the vote of node 5")
    wait_for_event("Node 2 appends an entry that restores the vote of node 5")
    write(page, "cat")
    act(page, "add")
    wait_for_event("Node 2 appends an entry that adds node 6 as a learner")
    wait_for_event("Node 6 appends an entry that promotes node 6 to a voter")
    write(page, "owl")
    remove(page, 4)
    wait_for_event("Node 1 appends an entry that removes node 4")
    act(page, "snapshot", node=2)
    assert texts(page, "#events .what")[0] == "Node 2 saves a snapshot, which replaces old entries"
    assert [text for text in texts(page, "#events .what") if "crash" in text or "configuration" in text] == []
    click(page, "", "#events button")
    assert texts(page, "#explanation .rules strong") == ["Snapshots"]


@pytest.mark.parametrize("width", [1280, 390])
def test_reader_pages_through_a_long_log(page, width):
    def cells():
        return texts(page, "#logs tbody tr:first-child .content")

    page.emulate(width=width)
    experiment(page)
    written = [f"pet={number}" for number in range(15)]
    page.run(
        f"raft.act(...{json.dumps([{'do': 'write', 'node': 1, 'key': 'pet', 'value': f'{n}'} for n in range(15)])})"
    )
    page.wait_for_frame()
    seen = latest = cells()
    click(page, "Earlier", "#logs button")
    while new := [content for content in cells() if content not in seen]:
        seen = new + seen
        click(page, "Earlier", "#logs button")
    assert seen == ["members", "no-op", "sky=blue", "tea=mint", "pet=fox", *written]
    assert page.run("document.documentElement.scrollWidth") == width
    write(page, "owl")
    assert cells() == seen[: len(latest)]
    for _ in seen:
        click(page, "Later", "#logs button")
    write(page, "cat")
    assert cells()[-2:] == ["pet=owl", "pet=cat"]
    click(page, "Earlier", "#logs button")
    experiment(page)
    assert cells()[-1] == "pet=fox"


def test_log_that_a_snapshot_has_replaced_is_described_in_words(page):
    experiment(page)
    act(page, "snapshot", node=1)
    page.run("raft.select({member: 1})")
    words = texts(page, "#logs .col-log .hidden")[0]
    assert words == "Snapshot in place of entries 1 to 5, then no entries, committed to 5, applied to 5"
    assert dict(zip(texts(page, "#details dt"), texts(page, "#details dd"), strict=True))["Entries"] == "none"


def test_screen_reader_gets_no_text_of_a_lesson_after_it(page):
    act(page, "begin", lesson=6)
    assert texts(page, "header p[aria-live]") == texts(page, "#lessons .open p")
    act(page, "explore")
    assert texts(page, "header p[aria-live]") == [""]


def test_choices_of_nodes_last_as_long_as_their_cluster(page):
    choices = "[document.querySelectorAll('.nodes :checked').length, document.getElementById('request-node').value]"
    experiment(page)
    act(page, "next")
    page.run("document.querySelector('.nodes input').click()")
    page.run("Object.assign(document.getElementById('request-node'), {value: 3}).dispatchEvent(new Event('change'))")
    act(page, "seek", time_ms=0)
    assert page.run(choices) == [1, "3"]
    experiment(page)
    assert page.run(choices) == [0, "1"]


def test_written_value_is_shown_as_text(page):
    value = "<img src=x onerror=alert(1)>"
    click(page, "Experiment freely", "#lessons button")
    page.run(f"document.getElementById('request-value').value = {value!r}")
    click(page, "Write", ".client button")
    wait_for_text(page, ".requests", value)
    page.wait_for(f"{copies(f'pet={value}', '.applied')} === 5")
    assert texts(page, ".applied-keys") == [f"keys: pet={value}, sky=blue, tea=mint"] * 5
    assert page.run("document.querySelector('img') === null")


def test_reader_opens_a_message_drops_it_steps_on_and_goes_back(page):
    page.run("raft.act({do: 'begin', lesson: 6}, {do: 'step'})")
    page.run(STATE_AT_REST)
    click(page, "1 → 2 AppendEntries: pet=cat", "#messages summary")
    fields = dict(zip(texts(page, "#messages dt"), texts(page, "#messages dd strong"), strict=True))
    assert fields.items() >= {"prevLogIndex": "2", "prevLogTerm": "1", "entries": "[pet=cat (term 1)]"}.items()
    click(page, "Drop", "#messages button")
    page.wait_for("document.querySelectorAll('#messages summary').length === 3")
    for count in 2, 3, 4:
        while page.run(copies("pet=cat")) < count:
            click(page, "Next message", "#replay button")
            page.run("raft.act()")
        assert page.run(copies("pet=cat")) == count
    assert page.run("[raft.cluster.members.get(2).log.last, raft.speed]") == [2, 0]
    page.run("document.querySelector('#replay [type=range]').focus()")
    page.press("ArrowLeft")
    page.wait_for(f"{copies('pet=cat')} === 1")


def test_link_gives_the_same_run_in_the_browser_and_in_this_process(page):
    teacher = Learner()
    teacher.play_at_random(seed=5, actions=60)
    page.run(f"location.hash = 'run={teacher.link()}'")
    page.wait_for(f"raft.cluster.time === {teacher.view()['time']}")
    page.wait_for("!document.getElementById('notice').textContent.startsWith('Replaying')")  # actions take no time
    assert page.run("[...raft.cluster.members.values()]") == json.loads(json.dumps(teacher.view()["members"]))
    click(page, "Share", "#replay button")
    link = page.wait_for("document.activeElement.id === 'link' && document.activeElement.value")
    student = Learner()
    student.do("open", link=link.partition("#run=")[2])
    assert student.picture() == teacher.picture()


def test_bad_link_is_explained_and_the_page_goes_on(page):
    page.expected_error = "409"
    for link, problem in ("'eNqLNtRRMtQz'", "This link is damaged"), ("'A'.repeat(1e6)", "This link is too large"):
        page.run(f"location.hash = 'run=' + {link}; 0")
        wait_for_text(page, ".problem", problem)
    page.run("location.hash = ''")
    click(page, "Begin lesson 1", "#lessons button")
    wait_for_text(page, "#lessons h3", "Step 1")


def test_page_passes_the_accessibility_checks_of_axe(page):
    if not AXE.exists():
        pytest.skip("axe-core is not installed (scripts/install_clients.sh)")
    page.run(AXE.read_text(encoding="utf-8") + "; 0")
    page.run(FAST)
    page.run("raft.act({do: 'begin', lesson: 7}, {do: 'switch', rule: 'one-vote', on: false})")
    while page.run(STATE_AT_REST) == "ready":
        page.run("raft.act({do: 'step'})")
    for action in "freeze", "explore":
        page.run(f"raft.act({{do: '{action}'}})")
        faults = page.run("axe.run(document, {resultTypes: ['violations']}).then((found) => found.violations)")
        assert [(fault["help"], [node["target"] for node in fault["nodes"]]) for fault in faults] == []


def test_static_page_shows_its_progress_and_says_if_a_download_fails(browser, site):
    page = browser.page()
    look = """new MutationObserver(() => (window.total ??= document.querySelector("progress")?.max))
        .observe(document, {childList: true, subtree: true})"""
    page.call("Page.addScriptToEvaluateOnNewDocument", source=look)
    page.open(site + "incomplete/")
    wait_for_text(page, "#notice", "could not be loaded (status 404")
    assert page.run("total") > 1_000_000
    page.close()
