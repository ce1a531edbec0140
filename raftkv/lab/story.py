"""Plays a run again, and tells it: each step with the state that it leaves, and then the rule that was broken."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from raftkv.lab.cluster import ELECTIONS, STAGES, Cluster, Message, Step
from raftkv.lab.interface import LEADER, Entry, Reply, Request, RequestVote
from raftkv.lab.program import Program
from raftkv.lab.properties import State, Violation, names
from raftkv.view import rules
from raftkv.view.rules import Rule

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
_LEADS_AGAIN: Final = "A node leads again. What it knew of its followers, and replies of its earlier terms, are void."
_LAST_STEPS: Final = 5
_MAX_PRINTED: Final = 10


class Scene(NamedTuple):
    step: Step
    text: str
    printed: list[str]
    states: dict[int, State]
    """After the step."""
    message: Message | None
    sent: list[Message]
    hints: dict[str, tuple[str, int]]
    """Text -> the rule, and the node."""


class Story(Cluster):
    def __init__(self, program: Program, stage: int, size: int) -> None:
        super().__init__(program, stage, size)
        self._scenes: list[Scene] = []
        self._delivered: set[tuple[str, int, int, int]] = set()

    def take(self, step: Step) -> None:
        text, known = self._cause(step), len(self.sent)
        message = self.message(step) if step.peer else None
        printed = self.program.printed = []
        self.promises.hints.clear()
        led = [term for term, id in self.properties.leaders.items() if id == step.node]
        try:
            super().take(step)
        finally:
            self.program.printed = None
            text += "".join(f", says {_reply(each.reply)}" for each in self.sent[known:] if each.reply)
            if step.kind not in ("heal", "stop"):
                effects = self.effects(step.node)
                text += ", resets its timer" * (effects.has_reset_timer and self.stage == ELECTIONS)
                text += "".join(f", answers read {read}" for read, _ in effects.answered[:_MAX_PRINTED])
                role = getattr(self.nodes[step.node], "role", None)  # `states` misses a handler that has raised
                if led and role == LEADER and self.states[step.node].term not in led:
                    self.promises.hint("Leader's state", _LEADS_AGAIN)
            hints = {hint: (rule, step.node) for hint, rule in self.promises.hints.items()}
            scene = Scene(step, text, printed[:_MAX_PRINTED], dict(self.states), message, self.sent[known:], hints)
            self._scenes.append(scene)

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
        reply = f"{_reply(message.reply)} to " if message.reply else ""
        cut = ", whose further entries are lost" * (message != self.message(step._replace(limit=None)))
        return f"S{step.node} gets{how} from S{step.peer} {reply}{_request(message.request)}{cut}"

    def scenes(self, violation: Violation | None) -> dict[int, Scene]:
        """Those worth telling, by position. Of the many after "heal": the leader, its last client, hints, the end."""
        scenes = self._scenes if self.stage == ELECTIONS else [*_with_short_elections(self._scenes)]
        healed = next((at + 1 for at, each in enumerate(scenes) if each.step.kind == "heal"), len(scenes))
        later = range(healed, len(scenes))
        elected = [at for at in later if _leaders(scenes[at]) - _leaders(scenes[at - 1])]
        clients = [at for at in later if scenes[at].step.kind in ("write", "read")]
        end = later[-_LAST_STEPS:]
        if violation and violation.rule.startswith("Progress"):  # the last round stands for all
            end = range(max(at for at in later if not scenes[at].step.peer), len(scenes))[:_LAST_STEPS]
        distinct = {scenes[at].text: at for at in end}
        hinted = {hint: at for at in reversed(later) for hint in scenes[at].hints if hint != _LEADS_AGAIN}
        told = {*range(healed), *elected[-1:], *clients[-1:], *hinted.values(), *distinct.values()}
        return {at: scenes[at] for at in sorted(told)}

    def lines(self, violation: Violation | None) -> Iterator[str]:
        if not (scenes := self.scenes(violation)):
            return
        yield f"Stage {self.stage} ({STAGES[self.stage]}), with the nodes S1 to S{len(self.ids)}.\n{_NOTATION}\n"
        is_stall = violation is not None and violation.rule.startswith("Progress")
        hints = {}
        for number, (at, scene) in enumerate(scenes.items(), 1):
            if at and at - 1 not in scenes:
                yield "     ..."
            yield f"{number:3}. {scene.text}"
            yield from (f"       prints: {line:.300}" for line in scene.printed)
            is_stall &= scene.step.kind != "heal"
            if is_stall:
                yield from self._losses(scene)
            for hint, (rule, id) in scene.hints.items():
                if violation or hint != _LEADS_AGAIN:
                    hints[hint] = f"Hint for S{id} in step {number}: {hint} ({cite(rule)})"
            if scene.step.kind not in ("heal", "stop"):
                yield f"       -> {_state(scene.states[scene.step.node])}"
        yield "\nAt the end:"
        yield from (
            f"  S{id}: {'stopped as ' * (id in self.stopped)}{_state(each)}" for id, each in self.states.items()
        )
        yield ""
        yield from hints.values()

    def _losses(self, scene: Scene) -> list[str]:
        """A stall often begins with a message that is lost and never repeated."""
        lost: dict[str, set[int]] = {}
        for each in scene.sent:
            if "append" in each.kind and each[:4] not in self._delivered:
                lost.setdefault("the reply" if each.reply else _request(each.request), set()).add(each.recipient)
        return [f"       lost: {text} to {names(sorted(ids))}" for text, ids in lost.items()][:_MAX_PRINTED]


def cite(rule: str) -> str:
    section = RULES[rule].section
    return f"{rule}, section{'s' * (',' in section)} {section} of the paper"


def conclusion(violation: Violation) -> str:
    if violation.rule == "Python":
        return violation.text
    return f"Mistake: {violation.text}\nRule: {RULES[violation.rule].text} ({cite(violation.rule)})"


def _with_short_elections(scenes: list[Scene]) -> Iterator[Scene]:
    """Tells an election in which nothing else happens as one step."""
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
            scene = scene._replace(text=text, states=votes[-1].states, sent=votes[-1].sent, hints=hints)
        yield scene


def _plain_votes(timeout: Scene, later: list[Scene]) -> list[Scene]:
    """The scenes up to the candidate's win, if they only grant it votes and bring it these; otherwise none."""
    id, granted = timeout.step.node, set()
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


def _entries(entries: Sequence[Entry]) -> str:
    return "[" + " ".join(f"{entry.command or '-'}:{entry.term}" for entry in entries) + "]"


def _state(state: State) -> str:
    vote = "no vote" if state.vote is None else f"voted for S{state.vote}"
    return f"{state.role}, term {state.term}, {vote}, log {_entries(state.log[1:])}, commit {state.commit}"


def _note(message: Request | Reply) -> str:
    return f", note {note}" if (note := getattr(message, "note", 0)) else ""


def _request(request: Request) -> str:
    if isinstance(request, RequestVote):
        return f"RequestVote(term {request.term}, last {request.last_log_index}:{request.last_log_term})"
    term, prev, prev_term, entries, commit, _ = request
    return f"AppendEntries(term {term}, prev {prev}:{prev_term}, {_entries(entries)}, commit {commit}{_note(request)})"


def _reply(reply: Reply) -> str:
    return f"{'yes' if reply[1] else 'no'} (term {reply.term}{_note(reply)})"
