"""The replay of a simulated run, in a real browser."""

import pytest

from tests.harness.simulation.plan import draw
from tests.harness.simulation.recording import Recording
from tests.harness.simulation.simulation import Simulation
from tests.support.long_tests import long_test

pytestmark = long_test

MARKED = "document.querySelector('#memory mark').textContent"


@pytest.fixture(scope="module")
def recording():
    """The beginning of a run: an election, and some writes."""
    recording = Recording()
    simulation = Simulation(draw(7), recording.write)
    recording.begin(simulation)
    for member in simulation.plan.founding_members:
        simulation.members[member].start()
    simulation.world.run(0.6)
    assert any(member.replica and member.status().serving for member in simulation.members.values())
    return recording


@pytest.fixture
def replay(recording, new_page, tmp_path):
    path = tmp_path / "simulation.html"
    path.write_text(recording.page(), encoding="utf-8")
    page = new_page()
    page.open(path.as_uri())
    return page


def press(page, label):
    page.run(f"""document.querySelector('#replay button[aria-label="{label}"]').click()""")


def headline(page):
    return page.run("document.getElementById('headline').textContent")


def test_reader_can_step_back_and_forth_in_time(replay):
    assert headline(replay) == "No node leads"
    replay.run("raft.replay.go(Infinity)")
    leading = headline(replay)
    assert "leads in term" in leading

    press(replay, "Previous step")
    assert replay.run("raft.replay.step() === raft.replay.steps.length - 2")
    replay.run("raft.replay.go(0)")
    assert headline(replay) == "No node leads"
    for _ in range(40):
        press(replay, "Next event")
        if "leads" in replay.run("document.querySelector('#explanation h2').textContent"):
            break
    assert headline(replay) == leading
    assert "raftkv/core/raft/elections.py" in replay.run("document.getElementById('explanation').textContent")
    replay.wait_for("document.getElementById('memory').textContent.includes('role: Candidate → Leader')")


def test_play_button_runs_the_replay_to_its_end(replay):
    replay.run("document.querySelector('#replay select').value = 10")
    replay.run("document.querySelector('#replay select').dispatchEvent(new Event('change'))")
    replay.run("document.querySelector('#replay .play').click()")
    replay.wait_for("raft.replay.step() === raft.replay.steps.length - 1")
    assert "leads in term" in headline(replay)
    replay.wait_for("document.querySelector('#replay .play').textContent === 'Play'")


def test_memory_of_the_selected_member_is_shown(replay):
    replay.run("raft.replay.go(Infinity)")
    leader = replay.run("raft.leader().id")
    replay.run(f"raft.select({{member: {leader}}})")
    replay.wait_for(f"document.getElementById('memory').textContent.includes('Memory of node {leader}')")
    text = replay.run("document.getElementById('memory').textContent")
    assert "role: Leader" in text
    assert "next_index: " in text
    assert "NO-OP" in text, "its log has the entries' contents"


def test_page_begins_at_the_violation(recording, new_page, tmp_path):
    recording._simulation.world.tell("VIOLATION", "two members <b>lead</b> term 1")
    path = tmp_path / "simulation.html"
    path.write_text(recording.page(), encoding="utf-8")
    page = new_page(width=360)
    page.open(path.as_uri())
    assert "two members <b>lead</b> term 1" in page.run("document.querySelector('#explanation h2').textContent")
    assert page.run("raft.replay.step() === raft.replay.steps.length - 1")
    page.wait_for(f"{MARKED}.includes('VIOLATION')")
    page.wait_for_frame()
    assert page.run("document.documentElement.scrollWidth <= innerWidth")
