"""Turns a story into a recording for the page that replays the simulator's runs (web/page/replay.js)."""

from typing import Any, Final

from raftkv.lab.cluster import Message
from raftkv.lab.interface import LEADER
from raftkv.lab.properties import State, Violation
from raftkv.lab.story import Story, conclusion

_TRAFFIC: Final = {
    "request_vote": "vote",
    "vote_reply": "vote reply",
    "append_entries": "entries",
    "append_reply": "reply",
    "install_snapshot": "snapshot",
    "snapshot_reply": "reply",
}


def recording(story: Story, violation: Violation | None) -> dict[str, Any] | None:
    """Return the recording, or None if the story has no step. Each step takes a second."""
    if not (scenes := story.scenes(violation).values()):
        return None
    frames: list[Any] = []
    entries = {}
    shown: dict[int, State] = {}
    stopped: set[int] = set()
    shown_details: dict[int, str] = {}
    for number, (step, text, _, states, message, *_, details) in enumerate(scenes, 1):
        changes = {
            id: _record(state, details.get(id))
            for id, state in states.items()
            if id not in stopped and (state != shown.get(id) or details.get(id) != shown_details.get(id))
        }
        if step.kind == "stop":
            stopped.add(step.node)
            changes[step.node] = _record(states[step.node], details.get(step.node), "stopped")
        for state in states.values():
            for index, (term, command) in enumerate(state.log):
                entries[f"{index}/{term}"] = f"{index} of term {term}: {command or 'no-op'}"
        kind = step.kind if step.kind in ("crash", "stop") else "fault"
        events = [[step.node, kind, states[step.node].term if step.node else 0, step.peer, {"text": text}]]
        if step.kind == "crash":
            events.append([step.node, "start", states[step.node].term, 0, {}])
        for id, state in states.items():
            if (state.role == LEADER) != (id in shown and shown[id].role == LEADER):
                events.append([id, "leader" if state.role == LEADER else "step down", state.term, 0, {}])
        frames.append([number, number, changes, events, [_traffic(message)] if message else []])
        shown = states
        shown_details = details
    # The page shows an event in several places. Only its banner adds the rule, which may be long.
    mistake, separator, rule = conclusion(violation).partition("\nRule: ") if violation else ("", "", "")
    if violation:
        frames[-1][3].append([0, "violation", 0, 0, {"text": mistake}])
    title = f"A story of the lab, stage {story.stage}: {story.stage_name()}"
    timing = "Each step" if story.program.is_part2 else "The lab has no clock, so each step"
    return {
        "title": title,
        "is_untimed": True,
        "rule": separator + rule,
        "notes": "\n".join([*story.interval_lines(), *story.hints(violation)]).strip(),
        "plan": f"Node 1 is S1, and so on. {timing} is shown for a second.",
        "trace": "\n".join(each.text for each in scenes),
        "entries": entries,
        "steps": frames,
    }


def _traffic(message: Message) -> list[object]:
    entries = 0 if message.reply else len(getattr(message.request, "entries", ()))
    is_refusal = message.reply is not None and not message.reply[1]
    return [message.sender, message.recipient, _TRAFFIC[message.kind], entries, is_refusal]


def _record(node: State, detail: str | None, state: str = "up") -> dict[str, Any]:
    log = node.log
    last = len(node.log) - 1
    commit = node.commit
    first = node.offset + 1
    terms = [(log[at].term, at) for at in range(first, last + 1) if at == first or log[at].term != log[at - 1].term]
    vote = node.vote if isinstance(node.vote, int) else 0
    member = {
        "id": node.id, "address": f"S{node.id}", "state": state, "error": "", "role": node.role, "membership": "voter",
        "leader": 0, "votes": [], "term": node.term, "voted_for": vote, "serving": True, "lease_duration": 0,
        "lease_wait": 0, "election_timeout": 2, "peers": {}, "wiped": [], "cut_from": [],
        "log": {
            "first": first, "last": last, "durable": last, "committed": commit, "applied": commit,
            "snapshot": node.offset, "terms": terms,
        },
    }  # fmt: skip
    memory = {"role": node.role, "current_term": node.term, "voted_for": vote or "None", "commit_index": commit}
    if detail:
        name, _, value = detail.partition(" ")
        memory[name] = value
    return {"member": member, "algorithm": memory}
