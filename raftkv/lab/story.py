"""Replays a run as a story: each step with the resulting state, and then the rule that was broken."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from raftkv.lab.cluster import ELECTIONS, STAGES, Cluster, Message, Step
from raftkv.lab.interface import FOLLOWER, LEADER
from raftkv.lab.leftovers import Leftovers
from raftkv.lab.notation import own_attributes, show_reply, show_request, show_state, show_value
from raftkv.lab.program import Program
from raftkv.lab.properties import State, Violation, names
from raftkv.server.web import rules
from raftkv.server.web.rules import Rule

RULES: Final = rules.RULES | {
    "Progress": Rule(
        "2, 5.2, 5.3",
        "A majority that can communicate elects a leader. The leader retries until each follower has its entries and "
        "its commit index, also if no further write comes.",
    ),
    "Progress of reads": Rule(
        "8",
        "A leader answers each read unless it is deposed. It commits a no-op instead of waiting for a write, and "
        "repeats heartbeats that were lost.",
    ),
    "Restart": Rule("5.3", "A node starts with a commit index of 0: its saved entries may never have been committed."),
    "Stale read": Rule(
        "8",
        "A read sees each write that was committed before it. So a leader first commits an entry of its own term, "
        "and checks that a majority still follows it.",
    ),
    # The second part
    "Leader leases": Rule(
        "diss. 6.4.1",
        "A leader that has committed an entry of its term may serve reads while no other leader can commit. Its lease "
        "begins when it sends a request that a majority acknowledges, and ends before their promises do, even if the "
        "clocks drift apart. A promise outlasts terms and restarts, and the readings of two clocks can't be compared.",
    ),
    "Progress of leases": Rule("diss. 6.4.1", "While its lease lasts, a leader answers reads without any message."),
    "Progress with clocks": Rule(
        "diss. 6.4.1",
        "A promise, or a wait for one, ends within three times lease_duration. Each clock has its own origin, so a "
        "node can use a duration that another node has measured, but not a reading of that node's clock.",
    ),
    "State machine": Rule(
        "5.3", "Each node applies each committed write, in the order of the log. Nothing else changes its data."
    ),
    "Responses": Rule(
        "diss. 6.3",
        "A client gets the result that its own write had when it was first applied. After a change of leader, the "
        "index at which the write was appended may hold another entry.",
    ),
    "Progress of sessions": Rule(
        "diss. 6.3",
        "A leader responds to each write, and again to each retry. A response may be lost, and an entry that was not "
        "committed may be overwritten.",
    ),
    "Sessions in snapshots": Rule(
        "diss. 6.3",
        "The sessions are part of the state machine. A snapshot includes them, so that a node that loads it still "
        "recognizes a retry.",
    ),
    "Snapshots": Rule(
        "7",
        "Each node discards the entries that its snapshot covers. The snapshot has the state machine as it was after "
        "the last of them, and that entry's index and term. A node loads it when it starts.",
    ),
    "Log offset": Rule(
        "7", "After a compaction, log[i] is the entry log_offset + i, and log[0] has the term of the entry log_offset."
    ),
    "Old snapshots": Rule("7", "A snapshot may arrive late or twice. A node never loads one that is behind its state."),
    "Saved snapshots": Rule("7", "A node saves its snapshot together with the log that continues it."),
    "Whole log": Rule("5.3", "A leader keeps a next index for each follower, and sends the entries from there on."),
}
_NOTATION: Final = (
    'A message that no step receives is lost. After "->" stands the state that the step leaves.\n'
    "[w1:1 -:2] is a log from index 1 on: the write w1 of term 1, and a no-op of term 2.\n"
    '"last 3:2" and "prev 3:2" mean index 3, term 2.'
)
_EVENTS: Final = {
    "election_timeout": "times out",
    "heartbeat_timeout": "is due to send heartbeats",
    "crash": "crashes, and starts again",
    "stop": "stops for good",
}
_OF_TIMERS: Final = ("Followers 2", "Leaders 1")
"""The rules about timers. A timer may run out at any moment, so a departure from them can't explain a violation of
another rule."""
_OF_SPEED: Final = ("Skipping a term", "Whole log")
"""The rules that only save messages. Their hints appear in the verdict of a solution that passes."""
_LAST_STEPS: Final = 5
MAX_PRINTED: Final = 10


class Scene(NamedTuple):
    step: Step
    text: str
    printed: list[str]
    states: dict[int, State]
    """The states of all nodes after the step."""
    message: Message | None
    sent: list[Message]
    hints: dict[str, tuple[str, int]]
    """The text of each hint -> the rule, and the node's id."""
    attributes: dict[str, str]
    """The solution's own attributes on the step's node, after the step."""
    details: dict[int, str]
    """What the stage shows of each node besides its state: a name, a space and a value."""


class Paragraph(NamedTuple):
    """A numbered step of a story, for the command's text and for the page."""

    scene: Scene
    follows_gap: bool
    """Whether steps before it are left out."""
    remarks: list[str]
    changes: list[str]
    """The attributes that have changed since the story last showed this node, as `name = value`."""


class Interval(NamedTuple):
    """A period that explains a mistake. It begins and ends in true time, counted from the story's first step."""

    node: int
    begin_ms: int
    end_ms: int
    own_ms: int
    """The interval's length by the node's clock."""
    text: str
    marks: Sequence[tuple[int, str]] = ()
    """What the node does meanwhile, and when."""


class Story(Cluster):
    def __init__(self, program: Program, stage: int, size: int) -> None:
        super().__init__(program, stage, size)
        self._scenes: list[Scene] = []
        self._delivered: set[tuple[str, int, int, int]] = set()
        self._leftovers = defaultdict[int, Leftovers](Leftovers)
        self._first_attributes: dict[int, dict[str, str]] = {}
        self.intervals: list[Interval] = []

    def start(self) -> None:
        super().start()
        self._first_attributes = {id: self._attributes(id) for id in self.ids}

    def take(self, step: Step) -> None:
        text = self._cause(step)
        known = len(self.sent)
        message = self.message(step) if step.peer else None
        printed = self.program.printed = []
        self.promises.hints.clear()
        state_before = self.states.get(step.node)
        attributes_before = self._attributes(step.node)
        try:
            super().take(step)
            if message and not message.reply and not any(each.reply for each in self.sent[known:]):
                text += ", does not reply"
        finally:
            self.program.printed = None
            attributes = self._attributes(step.node)
            text += "".join(f", says {show_reply(each.reply)}" for each in self.sent[known:] if each.reply)
            if step.calls_handler:
                text += self._outcome(step.node)
                self._hint_at_leftovers(step)
                state = self.states[step.node]
                if message and message.reply and message.request.term < state.term and state.role != FOLLOWER:
                    self._hint_at_old_reply(message, (state, attributes) != (state_before, attributes_before))
            hints = {hint: (rule, step.node) for hint, rule in self.promises.hints.items()}
            sent = self.sent[known:]
            states = dict(self.states)
            printed = printed[:MAX_PRINTED]
            self._scenes.append(Scene(step, text, printed, states, message, sent, hints, attributes, self._details()))

    def stage_name(self) -> str:
        return STAGES[self.stage]

    def heading(self) -> str:
        return f"Stage {self.stage} ({self.stage_name()}), with the nodes S1 to S{len(self.ids)}.\n{_NOTATION}"

    def _outcome(self, id: int) -> str:
        effects = self.effects(id)
        text = ", resets its timer" * (effects.has_reset_timer and self.stage == ELECTIONS)
        return text + "".join(f", answers read {read}" for read, _ in effects.answered[:MAX_PRINTED])

    def _details(self) -> dict[int, str]:
        return {}

    def _attributes(self, id: int) -> dict[str, str]:
        return {name: show_value(value) for name, value in own_attributes(self.nodes[id])} if id else {}

    def _hint_at_leftovers(self, step: Step) -> None:
        node = self.nodes[step.node]  # `states` is not updated if the handler has raised
        if step.kind == "crash":
            self._leftovers.pop(step.node, None)
        elif getattr(node, "role", None) == LEADER and (kept := self._leftovers[step.node].observe_leader(node)):
            self.promises.hint("Leader's state", f"A node leads again, and has kept {', '.join(kept)} from before.")

    def _hint_at_old_reply(self, message: Message, has_changed: bool) -> None:
        if has_changed or self.effects(message.recipient).answered:
            self.promises.hint("Terms", "A node acts on the reply to a request that it sent in an earlier term.")

    def _cause(self, step: Step) -> str:
        if step.kind == "heal":
            return "The faults end: from here on, each new message between running nodes arrives"
        if step.kind == "write":
            return f"S{step.node} gets the write w{len(self.properties.writes) + 1}"
        if step.kind == "read":
            return f"S{step.node} gets read {len(self.properties.reads)}"
        if not step.peer:
            return f"S{step.node} {_EVENTS[step.kind]}"
        message = self.message(step)
        how = " again" if message[:4] in self._delivered else " late" * bool(self.delivery(message).age)
        self._delivered.add(message[:4])
        reply = f"{show_reply(message.reply)} to " if message.reply else ""
        cut = ", whose further entries are lost" * (message != self.message(step._replace(limit=None)))
        return f"S{step.node} gets{how} from S{step.peer} {reply}{show_request(message.request)}{cut}"

    def scenes(self, violation: Violation | None) -> dict[int, Scene]:
        """Return the scenes that the story shows, by their positions.

        Of the many scenes after "heal", it keeps the last election, the last client request, those with hints, and the
        end.
        """
        scenes = self._scenes if self.stage == ELECTIONS else [*_with_short_elections(self._scenes)]
        healed = next((at + 1 for at, each in enumerate(scenes) if each.step.kind == "heal"), len(scenes))
        later = range(healed, len(scenes))
        elected = [at for at in later if _leaders(scenes[at]) - _leaders(scenes[at - 1])]
        clients = [at for at in later if scenes[at].step.kind in ("write", "read", "retry")]
        end = later[-_LAST_STEPS:]
        if violation and violation.rule.startswith("Progress"):  # one round of a stall is enough
            end = range(max(at for at in later if not scenes[at].step.peer), len(scenes))[:_LAST_STEPS]
        distinct = {scenes[at].text: at for at in end}
        hinted = {hint: at for at in reversed(later) for hint in scenes[at].hints}
        told = {*range(healed), *elected[-1:], *clients[-1:], *hinted.values(), *distinct.values()}
        return {at: scenes[at] for at in sorted(told)}

    def paragraphs(self, violation: Violation | None) -> Iterator[Paragraph]:
        scenes = self.scenes(violation)
        shown = dict(self._first_attributes)
        shows_losses = violation is not None and violation.rule.startswith("Progress")
        for at, scene in scenes.items():
            shows_losses &= scene.step.kind != "heal"
            remarks = [f"prints: {line:.300}" for line in scene.printed] + self._losses(scene) * shows_losses
            before = shown.get(scene.step.node, {})
            changes = [f"{name} = {text:.300}" for name, text in scene.attributes.items() if text != before.get(name)]
            shown[scene.step.node] = scene.attributes
            yield Paragraph(scene, at > 0 and at - 1 not in scenes, remarks, changes)

    def hints(self, violation: Violation | None) -> list[str]:
        """Return the hints of the steps that are shown, except those that cannot have contributed to the violation."""
        if violation is None or violation.rule in _OF_TIMERS:
            unrelated: tuple[str, ...] = ()
        elif violation.rule == "Entries of earlier terms":
            unrelated = (*_OF_TIMERS, "Leader's state")
        else:
            unrelated = _OF_TIMERS
        hints = {
            hint: f"Hint for S{id} in step {number}: {hint} ({cite(rule)})"
            for number, scene in enumerate(self.scenes(violation).values(), 1)
            for hint, (rule, id) in scene.hints.items()
            if rule not in (*unrelated, *_OF_SPEED)
        }
        return [*hints.values()]

    def lines(self, violation: Violation | None) -> Iterator[str]:
        if not self._scenes:
            return
        yield f"{self.heading()}\n"
        for number, (scene, follows_gap, remarks, changes) in enumerate(self.paragraphs(violation), 1):
            if follows_gap:
                yield "     ..."
            yield f"{number:3}. {scene.text}"
            yield from (f"       {remark}" for remark in remarks)
            if scene.step.calls_handler:
                yield f"       -> {_show_node(scene.states[scene.step.node], scene.details)}"
            if changes:
                yield f"          {'; '.join(changes)}"
        yield "\nAt the end:"
        for id, state in self.states.items():
            yield f"  S{id}: {'stopped as ' * (id in self.stopped)}{_show_node(state, self._details())}"
        yield ""
        yield from self.interval_lines()

    def interval_lines(self) -> Iterator[str]:
        if self.intervals:
            yield "The intervals on which the lease rests, in true time since the first step:"
            yield from map(_show_interval, self.intervals)
            yield ""

    def _losses(self, scene: Scene) -> list[str]:
        """Describe the scene's lost AppendEntries and replies.

        A stall often begins with a lost message that is never sent again.
        """
        lost: dict[str, set[int]] = {}
        for each in scene.sent:
            if "vote" not in each.kind and each[:4] not in self._delivered:
                lost.setdefault("the reply" if each.reply else show_request(each.request), set()).add(each.recipient)
        return [f"       lost: {text} to {names(sorted(ids))}" for text, ids in lost.items()][:MAX_PRINTED]


def _show_node(state: State, details: dict[int, str]) -> str:
    return f"{show_state(state)}, {details[state.id]}" if state.id in details else show_state(state)


def _show_interval(interval: Interval) -> str:
    id, begin_ms, end_ms, own_ms, text, marks = interval
    events = "".join(f"\n        at {at_ms} ms, it {event}" for at_ms, event in marks)
    return f"  S{id}: {begin_ms} to {end_ms} ms ({own_ms} ms by its clock), {text}{events}"


def cite(rule: str) -> str:
    section = RULES[rule].section
    if section.startswith("diss. "):
        return f"{rule}, section {section.removeprefix('diss. ')} of the dissertation"
    return f"{rule}, section{'s' * (',' in section)} {section} of the paper"


def quote_rule(rule: str) -> str:
    return f"{RULES[rule].text} ({cite(rule)})"


def conclusion(violation: Violation) -> str:
    if violation.rule == "Python":
        return violation.text
    return f"Mistake: {violation.text}\nRule: {quote_rule(violation.rule)}"


def _with_short_elections(scenes: list[Scene]) -> Iterator[Scene]:
    """Yield the scenes, with each uneventful election merged into a single scene."""
    at = 0
    while at < len(scenes):
        scene = scenes[at]
        at += 1
        if scene.step.kind == "election_timeout" and (
            votes := _plain_votes(scene, scenes[at : min(at + 8, len(scenes) - 1)])
        ):
            at += len(votes)
            voters = sorted({each.step.node for each in votes} - {scene.step.node})
            text = f"{scene.text}, and is elected with the vote{'s' * (len(voters) > 1)} of {names(voters)}"
            hints = {hint: where for each in (scene, *votes) for hint, where in each.hints.items()}
            scene = votes[-1]._replace(step=scene.step, text=text, printed=scene.printed, message=None, hints=hints)
        yield scene


def _plain_votes(timeout: Scene, later: list[Scene]) -> list[Scene]:
    """Return the scenes up to the candidate's victory if they only request and deliver its votes; otherwise none."""
    id = timeout.step.node
    granted = set()
    for count, (step, _, printed, states, *_) in enumerate(later, 1):
        if printed or step.age:
            break
        voter = states.get(step.node)
        if voter and step == Step("request_vote", voter.id, id) and (voter.term, voter.vote) == (states[id].term, id):
            granted.add(voter.id)
        elif step[:2] == ("vote_reply", id) and step.peer in granted:
            granted.remove(step.peer)
        else:
            break
        if states[id].role == LEADER:
            return later[:count]
    return []


def _leaders(scene: Scene) -> set[int]:
    return {id for id, state in scene.states.items() if state.role == LEADER}
