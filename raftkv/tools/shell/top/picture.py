"""Draws the observed state of a cluster as text: a table of the members, and the latest events below."""

import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from raftkv.server.web.observed import (
    CONFIGURATION_CHANGES,
    EVENT_KINDS,
    ObservedCluster,
    ObservedEvent,
    ObservedMember,
)

_BAR: Final = 10
"""The width of a bar that shows how much time remains."""
_STYLES: Final = {"leader": "1;32", "candidate": "1;35", "pre-candidate": "35", "unreachable": "31", "heading": "2"}
"""ANSI codes (SGR). The colours are those of the terminal's own palette, which suits its background."""
_HIDDEN: Final = "term"
"""Events of this kind are not shown, because they only accompany other events."""


@dataclass(frozen=True, slots=True)
class Screen:
    """What the output can show."""

    width: int
    height: int
    has_colours: bool = False
    has_blocks: bool = False
    """Whether the output's encoding has the block characters, of which the bars consist."""


class _MemberRow(NamedTuple):
    member: ObservedMember
    leader: ObservedMember | None
    has_blocks: bool

    @property
    def is_up(self) -> bool:
        return self.member["state"] == "up"


def _figure(row: _MemberRow, figure: int) -> str:
    """Return the number as text, or an empty text if the member has never responded."""
    return str(figure) if row.is_up or row.member["term"] else ""


def _lag(row: _MemberRow) -> str:
    """How many of the leader's entries are not known to be on the member's disk."""
    if row.leader is None or (progress := row.leader["peers"].get(str(row.member["id"]))) is None:
        return ""
    return str(max(row.leader["log"]["last"] - progress["match"], 0))


def _time_left(row: _MemberRow) -> str:
    member = row.member
    has_blocks = row.has_blocks
    if not row.is_up:
        return _clean(member["error"])
    if member["lease_wait"]:
        return f"waits {member['lease_wait']:.1f} s until an old lease ends"
    if member["lease"] is not None:
        return f"{_bar(member['lease'] / (member['lease_duration'] or 1), has_blocks)} lease {member['lease']:.1f} s"
    if member["election"] is not None:
        share = member["election"] / (member["election_timeout"] or 1)
        return f"{_bar(share, has_blocks)} election in {member['election']:.1f} s"
    return ""


def _bar(share: float, has_blocks: bool) -> str:
    full = round(min(max(share, 0), 1) * _BAR)
    return "█" * full + "░" * (_BAR - full) if has_blocks else "#" * full + "." * (_BAR - full)


class _Column(NamedTuple):
    heading: str
    text: Callable[[_MemberRow], str]
    drop_order: int
    """If the screen is too narrow, the column with the highest number is left out first."""
    is_number: bool = True


_COLUMNS: Final = (
    _Column("id", lambda row: str(row.member["id"]), 0),
    _Column("address", lambda row: _clean(row.member["address"]), 5, is_number=False),
    _Column("role", lambda row: _role(row.member), 0, is_number=False),
    _Column("term", lambda row: _figure(row, row.member["term"]), 1),
    _Column("log", lambda row: _figure(row, row.member["log"]["last"]), 2),
    _Column("committed", lambda row: _figure(row, row.member["log"]["committed"]), 6),
    _Column("applied", lambda row: _figure(row, row.member["log"]["applied"]), 7),
    _Column("behind", _lag, 3),
    _Column("time left", _time_left, 4, is_number=False),
)


def _role(member: ObservedMember) -> str:
    if member["state"] != "up":
        return member["state"]
    return member["role"] if member["membership"] == "voter" else member["membership"].replace("none", "removed")


def draw(observed: ObservedCluster, screen: Screen, now: float, rate: float | None = None) -> list[str]:
    """Return the lines. `now` is when `observed` was taken, in seconds since 1970: the times in `observed` itself are
    on another clock. `rate` is the number of new entries per second."""
    leader = leader_of(observed)
    rows = [_MemberRow(member, leader, screen.has_blocks) for member in observed["members"]]
    lines = [_paint(_headline(observed, leader, rate)[: screen.width], "1", screen), ""]
    lines += _table(rows, screen)
    free_lines = screen.height - len(lines) - 1
    events = [event for event in observed["events"] if event["kind"] != _HIDDEN][-free_lines:] if free_lines > 0 else []
    event_lines = [_event_line(event, now - observed["time"])[: screen.width] for event in events]
    return [*lines, *([""] if event_lines else []), *event_lines][: screen.height]


def leader_of(observed: ObservedCluster) -> ObservedMember | None:
    """The leader; if several members think that they lead, the one of the latest term."""
    leaders = [m for m in observed["members"] if m["state"] == "up" and m["role"] == "leader"]
    return max(leaders, key=lambda member: member["term"], default=None)


def _headline(observed: ObservedCluster, leader: ObservedMember | None, rate: float | None) -> str:
    members = observed["members"]
    responding = sum(member["state"] == "up" for member in members)
    leads = "no leader" if leader is None else f"member {leader['id']} leads term {leader['term']}"
    waits = ", does not serve yet" if leader is not None and not leader["serving"] else ""
    entries = f", {rate:.0f} entries/s" if rate is not None else ""
    return f"{leads}{waits}; {responding} of {len(members)} members respond{entries}"


def _table(rows: Sequence[_MemberRow], screen: Screen) -> Iterator[str]:
    columns = [*_COLUMNS]
    while True:
        cells = [[column.text(row) for column in columns] for row in rows]
        widths = [max(map(len, words)) for words in zip(*cells, [column.heading for column in columns], strict=True)]
        if sum(widths) + 2 * (len(widths) - 1) <= screen.width or len(columns) <= 2:
            break
        columns.remove(max(columns, key=lambda column: column.drop_order))

    def join(words: Sequence[str]) -> str:
        padded = [
            word.rjust(width) if column.is_number else word.ljust(width)
            for word, width, column in zip(words, widths, columns, strict=True)
        ]
        return "  ".join(padded).rstrip()[: screen.width]

    yield _paint(join([column.heading for column in columns]), _STYLES["heading"], screen)
    for row, words in zip(rows, cells, strict=True):
        style = row.member["role"] if row.is_up else "unreachable"
        yield _paint(join(words), _STYLES.get(style, ""), screen)


def _event_line(event: ObservedEvent, offset: float) -> str:
    """Format an event as one line. Adding `offset` to the event's time gives seconds since 1970."""
    when = time.strftime("%H:%M:%S", time.localtime(event["time"] + offset))
    does = EVENT_KINDS.get(event["kind"], event["kind"]).replace("`peer`", f"member {event['peer']}")
    effects = _effects(event)
    if effects:
        does = f"appends an entry that {' and '.join(effects.values())}"
    details = ", ".join(
        str(value) if name == "reason" else f"{name} {' '.join(map(str, value)) if isinstance(value, list) else value}"
        for name, value in event["details"].items()
        if name not in effects
    )
    return _clean(f"{when}  member {event['member']} {does}" + (f" ({details})" if details else ""))


def _effects(event: ObservedEvent) -> dict[str, str]:
    """Describe the effects of a configuration entry, keyed by the kind of change."""
    if event["kind"] != "configuration":
        return {}
    return {
        change: effect.replace("`members`", f"{'member' if len(ids) == 1 else 'members'} {', '.join(map(str, ids))}")
        for change, effect in CONFIGURATION_CHANGES.items()
        if (ids := event["details"].get(change))
    }


def _clean(text: str) -> str:
    """Replace characters that could control the terminal."""
    return "".join(letter if letter.isprintable() else "?" for letter in text)


def _paint(text: str, code: str, screen: Screen) -> str:
    return f"\x1b[{code}m{text}\x1b[0m" if code and screen.has_colours else text
