"""The rules of Raft that a learner can switch off, each as an edit of the real source (see edited_code.py)."""

from importlib import resources
from typing import Final, NamedTuple, TypedDict


class Excerpt(TypedDict):
    file: str
    line: int
    parts: tuple[str, str, str, str]
    """The text before the edit, what it removes, what it inserts, and the text after it."""


class Edit(NamedTuple):
    module: str
    """The module's name below `raftkv`."""
    removed: str
    inserted: str = ""

    def apply(self, source: str) -> str:
        if source.count(self.removed) != 1:
            raise LookupError(f"{self.module} does not have `{self.removed}` exactly once")
        return source.replace(self.removed, self.inserted)

    def excerpt(self) -> Excerpt:
        """The edited line, between its two neighbours."""
        above, below = (text.split("\n") for text in source_of(self.module).split(self.removed))
        before, after = above[-2:], below[:2]
        indent = min(len(line) - len(line.lstrip()) for line in (*before, after[1]) if line)
        parts = "\n".join(line[indent:] for line in before), self.removed, self.inserted
        file = f"raftkv/{self.module.replace('.', '/')}.py"
        return Excerpt(file=file, line=len(above), parts=(*parts, f"{after[0]}\n{after[1][indent:]}"))


class Switch(NamedTuple):
    title: str
    section: str
    edits: tuple[Edit, ...]


SWITCHES: Final = {
    "one-vote": Switch(
        "One vote in a term, kept on disk",
        "5.2",
        (Edit("core.raft.elections", "member.voted_for in (0, request.sender) and "),),
    ),
    "up-to-date": Switch(
        "Vote only for an up-to-date log",
        "5.4.1",
        (Edit("core.raft.elections", "request.last >= member.log.last and "),),
    ),
    "consistency": Switch(
        "The consistency check of AppendEntries",
        "5.3",
        # A log can't have gaps, so the follower still refuses entries that begin beyond its end.
        (
            Edit(
                "core.raft.replication",
                "not member.log.holds(request.prev)",
                "request.prev.index > member.log.last_index",
            ),
        ),
    ),
    "current-term": Switch(
        "Commit only entries of the current term by counting",
        "5.4.2",
        (Edit("core.raft.replication", " and log.term(index) == member.hard_state.term"),),
    ),
    "lease": Switch(
        "A lease ends",
        "diss. 6.4.1",
        (
            Edit("core.replica.replica", " and clock() < lease.until"),
            Edit("core.replica.replica", " and lease.is_valid(clock(), self.wall_time())"),
            Edit("core.raft.reads", " and member.lease.is_valid(member.now, member.wall_time)"),
        ),
    ),
}
"""The switches by name. Links contain these names."""


def source_of(module: str) -> str:
    """Return a module's source. It is read from the file, because a compiled module does not know its source."""
    return (resources.files("raftkv") / f"{module.replace('.', '/')}.py").read_text("utf-8")
