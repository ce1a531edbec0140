"""Explains the events that the cluster's web page shows: which rules of the Raft paper apply, and which code follows
them."""

import ast
from functools import cache
from itertools import product
from pathlib import Path
from typing import Final, NamedTuple, TypedDict

from raftkv.server.web.rules import RULES, Rule

_PACKAGE: Final = Path(__file__).resolve().parents[2]


class _Explained(NamedTuple):
    rules: tuple[str, ...]
    """The names of the rules that apply, the most important one first."""
    functions: tuple[str, ...] = ()
    """The functions that carry out the event, as paths within their group; empty if none does, as for a crash."""


EVENTS: Final = {
    "timeout": _Explained(("Followers 2", "Pre-vote", "Random timeouts"), ("raft.elections.start_pre_vote",)),
    "candidate": _Explained(("Candidates 1", "Terms"), ("raft.elections.start_election",)),
    "vote": _Explained(("RequestVote 2", "Up-to-date logs"), ("raft.elections.handle_request_vote",)),
    "no vote": _Explained(
        ("RequestVote 2", "RequestVote 1", "Disruptive candidates"),
        ("raft.elections.handle_request_vote", "raft.elections.is_disruptive", "raft.elections._respond_to_pre_vote"),
    ),
    "leader": _Explained(
        ("Candidates 2", "Election Safety", "Leaders 1", "No-op", "Leader's state"),
        ("raft.elections.count_vote", "raft.elections._become_leader"),
    ),
    "term": _Explained(("All servers 2",), ("raft.core.Raft._settle_term", "raft.member.Member.become_follower")),
    "step down": _Explained(
        ("All servers 2", "CheckQuorum", "Removed leader"),
        ("raft.member.Member.become_follower", "raft.core.Raft._tick_leader"),
    ),
    "serving": _Explained(("Leaders 4", "No-op", "Entries of earlier terms"), ("raft.replication.commit_by_quorum",)),
    "rejection": _Explained(
        ("AppendEntries 2", "Skipping a term", "Leaders 3"),
        ("raft.replication.handle_append_entries", "raft.log.Log.holds", "raft.log.Log.conflict"),
    ),
    "truncation": _Explained(
        ("AppendEntries 3", "State Machine Safety"), ("raft.log.Log.merge", "raft.log.Log._replace")
    ),
    "snapshot saved": _Explained(("Snapshots",), ("replica.snapshots.Snapshots.saved",)),
    "snapshot sent": _Explained(("Snapshots for followers",), ("raft.replication._send_snapshot",)),
    "snapshot installed": _Explained(
        ("InstallSnapshot 7 and 8", "InstallSnapshot 6"),
        ("raft.replication.handle_install_snapshot", "raft.log.Log.begin_install"),
    ),
    "transfer": _Explained(
        ("Leadership transfer",), ("raft.transfer.begin_transfer", "raft.transfer.continue_transfer")
    ),
    "configuration": _Explained(
        ("Latest configuration", "Learners", "Membership changes"),
        ("raft.configuration.Configurations.append", "raft.configuration_change.change_configuration"),
    ),
    "start": _Explained(("Persistent state", "Followers 1"), ("raft.member.Member.__init__",)),
    "crash": _Explained(("Persistent state", "Crashed followers", "Followers 2")),
    "wipe": _Explained(("Persistent state", "Majorities overlap"), ("raft.incarnations.review_incarnations",)),
    "stop": _Explained(("Persistent state", "Crashed followers", "Followers 2")),
    "pause": _Explained(("Followers 2", "Leases", "ReadIndex")),
    "resume": _Explained(("All servers 2", "CheckQuorum", "Leases")),
    "cut": _Explained(("CheckQuorum", "Majorities overlap", "Pre-vote")),
    "heal": _Explained(("All servers 2", "Leaders 3", "Disruptive candidates")),
    "write": _Explained(("Leaders 2", "Leaders 4", "Sessions"), ("raft.core.Raft.propose",)),
    "read": _Explained(("ReadIndex", "Leases"), ("raft.reads.accept_read", "raft.reads.release_reads")),
    "client": _Explained(("Sessions", "ReadIndex")),
    "fault": _Explained(("Persistent state", "Crashed followers")),
    "violation": _Explained(("Election Safety", "Log Matching", "Leader Completeness", "State Machine Safety")),
}
"""Kind of event (`EVENT_KINDS` in observed.py) -> the rules and functions that explain it."""


class SourceExcerpt(TypedDict):
    file: str
    """Its path below the top of the repository."""
    line: int
    text: str


class Explanations(TypedDict):
    """What the page shows when an event is chosen."""

    rules: dict[str, Rule]
    """The rules by name. In JSON, each value is a list."""
    code: dict[str, SourceExcerpt]
    """The source code, by the function's name."""
    events: dict[str, _Explained]
    """The explanations by kind of event. In JSON, each value is a list of two lists."""


@cache
def explanations() -> Explanations:
    functions = sorted({function for event in EVENTS.values() for function in event.functions})
    return {"rules": RULES, "code": {function: code_of(function) for function in functions}, "events": EVENTS}


def code_of(function: str) -> SourceExcerpt:
    """The source of a function or class, such as `raft.log.Log.merge`. It is read from the file, because a compiled
    module does not know its source. Raises LookupError."""
    file, names = _module_of(function)
    source = file.read_text(encoding="utf-8")
    node: ast.AST = ast.parse(source)
    for name in names:
        node = next((child for child in ast.iter_child_nodes(node) if getattr(child, "name", "") == name), ast.Pass())
    if not isinstance(node, ast.FunctionDef | ast.ClassDef):
        raise LookupError(f"{file} has no {'.'.join(names)}")
    first = min([node.lineno, *(decorator.lineno for decorator in node.decorator_list)])
    lines = source.splitlines()[first - 1 : node.end_lineno]
    text = "\n".join(line[node.col_offset :] for line in lines)
    return {"file": f"raftkv/{file.relative_to(_PACKAGE).as_posix()}", "line": first, "text": text}


def _module_of(function: str) -> tuple[Path, list[str]]:
    """The file that defines a function, and the function's qualified name in that file, split at the dots."""
    names = function.split(".")
    for group, count in product(("core", "server", ""), range(len(names), 0, -1)):
        file = _PACKAGE.joinpath(group, *names[:count]).with_suffix(".py")
        if file.is_file():
            return file, names[count:]
    raise LookupError(f"there is no module of {function}")
