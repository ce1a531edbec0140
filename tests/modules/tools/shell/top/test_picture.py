"""The picture that the command TOP draws, on terminals of all sizes."""

import time

import pytest

from raftkv.server.web.observer import unknown_member
from raftkv.tools.shell.top.picture import Screen, draw

WIDE = Screen(120, 40)


def member(id, role="follower", **changes):
    seen = unknown_member(id, f"10.0.0.{id}:50051")
    seen["log"] |= {"last": 90 + id, "committed": 90, "applied": 89}
    return seen | {"state": "up", "role": role, "term": 4, "election": 0.4, "election_timeout": 1.0, **changes}


def event(kind, time, **changes):
    return {"number": 1, "time": time, "member": 1, "kind": kind, "term": 4, "peer": 0, "details": {}, **changes}


def moment(*members, events=()):
    return {"run": "r", "time": 1000.0, "members": members, "events": [*events], "traffic": []}


LEADER = member(
    3,
    "leader",
    serving=True,
    election=None,
    lease=0.2,
    lease_duration=0.4,
    peers={
        "1": {"match": 91, "in_flight": 0, "snapshot": False},
        "2": {"match": 60, "in_flight": 2, "snapshot": False},
    },
)
DEAD = member(2, state="unreachable", error="connection refused")


def test_wide_screen_shows_everything():
    assert draw(moment(member(1), DEAD, LEADER), WIDE, 0.0, rate=812.4) == [
        "member 3 leads term 4; 2 of 3 members respond, 812 entries/s",
        "",
        "id  address         role         term  log  committed  applied  behind  time left",
        " 1  10.0.0.1:50051  follower        4   91         90       89       2  ####...... election in 0.4 s",
        " 2  10.0.0.2:50051  unreachable     4   92         90       89      33  connection refused",
        " 3  10.0.0.3:50051  leader          4   93         90       89          #####..... lease 0.2 s",
    ]


@pytest.mark.parametrize("width", [20, 36, 50, 80, 100])
@pytest.mark.parametrize("height", [5, 8, 24])
def test_picture_fits_the_screen(width, height):
    events = [event("leader", 999.0, details={"votes": [1, 2, 3]})] * 50
    lines = draw(moment(member(1), DEAD, LEADER, events=events), Screen(width, height), 0.0)
    assert len(lines) <= height
    assert max(map(len, lines)) <= width
    assert [word for word in lines[2].split() if word in ("id", "role")] == ["id", "role"]


def test_latest_events_are_shown_with_their_time(monkeypatch):
    monkeypatch.setattr(time, "localtime", time.gmtime)
    events = [event("timeout", 940.0), event("term", 950.0), event("vote", 960.0, peer=3, details={"times": 2})]
    lines = draw(moment(LEADER, events=events), WIDE, 3600.0)
    assert lines[-2:] == [
        "00:59:00  member 1 hears no leader, and asks for pre-votes",
        "00:59:20  member 1 votes for member 3 (times 2)",
    ]


def test_configuration_is_described_by_its_effects():
    change = event("configuration", 940.0, details={"index": 7, "promoted": [4], "bound": [1, 2]})
    line = draw(moment(LEADER, events=[change]), Screen(200, 40), 0.0)[-1]
    assert line.endswith(
        "member 1 appends an entry that promotes member 4 to a voter and lets the cluster detect a lost disk at "
        "members 1, 2 (index 7)"
    )


def test_leader_that_waits_for_an_old_lease_says_so():
    waiting = {**LEADER, "serving": False, "lease_wait": 1.5}
    lines = draw(moment(waiting), WIDE, 0.0)
    assert "does not serve yet" in lines[0]
    assert lines[3].endswith("waits 1.5 s until an old lease ends")


def test_leader_of_the_latest_term_counts():
    deposed = member(1, "leader", term=2)
    assert draw(moment(deposed, LEADER), WIDE, 0.0)[0].startswith("member 3 leads term 4")
    assert draw(moment(member(1)), WIDE, 0.0)[0].startswith("no leader")


def test_colours_come_from_the_palette_of_the_terminal():
    plain, coloured = (draw(moment(DEAD, LEADER), Screen(120, 40, has, True), 0.0) for has in (False, True))
    assert not any("\x1b" in line for line in plain)
    assert coloured[3] == f"\x1b[31m{plain[3]}\x1b[0m"
    assert "█" in plain[4]


def test_remote_texts_cannot_control_the_terminal():
    strange = member(1, state="unreachable", error="\x1b]0;title\x07")
    events = [event("step down", 1.0, details={"reason": "\x1b[2J"})]
    assert not any("\x1b" in line for line in draw(moment(strange, events=events), WIDE, 0.0))
