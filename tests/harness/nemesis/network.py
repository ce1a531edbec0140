"""The interface through which faults change the network between nodes.

A *link* is one direction between two nodes. Each can be cut, slow, thin or lossy on its own, so that every partition is
possible, asymmetric ones included. All traffic between nodes passes through a process of its own, `switch.py` in a
sandbox, otherwise `proxy.py`. The nemesis writes commands to it, one JSON object a line, and waits for the response, so
a fault is in effect when its call returns.

Clients always reach every node, also one that is cut off: that makes stale reads possible.
"""

import itertools
import json
import subprocess
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass
from typing import IO, Any, Final, Protocol

type Pair = tuple[int, int]
"""(from, to): node ids."""


@dataclass(frozen=True, slots=True)
class Link:
    """The state of one direction."""

    cut: bool = False
    delay: float = 0.0
    """Seconds."""
    jitter: float = 0.0
    """The most random delay on top of `delay`, seconds. Packets may overtake each other, but not in a proxy."""
    loss: float = 0.0
    """The share of lost packets. A proxy loses none."""
    rate: float = 0.0
    """Bytes a second, shared by all connections; 0: no limit."""

    def under(self, fault: Link) -> Link:
        """This lasting state with a fault on top of it."""
        return Link(
            cut=self.cut or fault.cut,
            delay=self.delay + fault.delay,
            jitter=self.jitter + fault.jitter,
            loss=max(self.loss, fault.loss),
            rate=fault.rate or self.rate,
        )


WHOLE: Final = Link()
CUT: Final = Link(cut=True)


class Network(Protocol):
    """What connects the nodes."""

    name: str
    loses_packets: bool
    cut: set[Pair]
    """The links that are cut now."""

    def shape(self, pairs: Iterable[Pair], link: Link) -> None:
        """Set the lasting state of these links."""

    def change(self, pairs: Iterable[Pair], link: Link) -> None:
        """Set the fault of these links, on top of their lasting state."""

    def reset(self, pairs: Iterable[Pair]) -> None:
        """Break the TCP connections between these nodes, in both directions."""

    def close(self) -> None: ...


class Keeper:
    """The process through which the traffic passes."""

    def __init__(self, command: Sequence[str], **options: Any) -> None:
        self._process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1, **options
        )
        self.greeting: Any = self._read_response()
        """Its first line."""
        self.cut: set[Pair] = set()

    def shape(self, pairs: Iterable[Pair], link: Link) -> None:
        self._ask({"shape": list(pairs), "link": asdict(link)})

    def change(self, pairs: Iterable[Pair], link: Link) -> None:
        changed = list(pairs)
        (self.cut.update if link.cut else self.cut.difference_update)(changed)
        self._ask({"change": changed, "link": asdict(link)})

    def reset(self, pairs: Iterable[Pair]) -> None:
        self._ask({"reset": list(pairs)})

    def close(self) -> None:
        for pipe in (self._process.stdin, self._process.stdout):
            if pipe is not None:
                pipe.close()
        self._process.kill()
        self._process.wait()

    def _ask(self, command: object) -> None:
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps(command) + "\n")
        self._read_response()

    def _read_response(self) -> Any:
        assert self._process.stdout is not None
        line = self._process.stdout.readline()
        if not line:
            raise RuntimeError(f"the process that keeps the network has ended: {self._process.args!r}")
        return json.loads(line)


class Links:
    """In that process: the state of every link, and the commands that change it."""

    def __init__(self) -> None:
        self._lasting: dict[Pair, Link] = {}
        self._faults: dict[Pair, Link] = {}
        self._links: dict[Pair, Link] = {}
        self._busy_until: dict[Pair, float] = {}

    def __getitem__(self, pair: Pair) -> Link:
        return self._links.get(pair, WHOLE)

    def backlog(self, pair: Pair, now: float) -> float:
        """For how many seconds a thin link is busy with what it has been given."""
        return max(0.0, self._busy_until.get(pair, 0.0) - now)

    def occupy(self, pair: Pair, size: int, now: float) -> float:
        """Give so many bytes to the link. Returns when it has sent the last of them."""
        if not (rate := self[pair].rate):
            return now
        self._busy_until[pair] = now + self.backlog(pair, now) + size / rate
        return self._busy_until[pair]

    def obey(self, line: str) -> list[Pair]:
        """Run a command. Returns the pairs whose connections it resets."""
        command = json.loads(line)
        for kind, states in (("shape", self._lasting), ("change", self._faults)):
            for a, b in command.get(kind, ()):
                states[a, b] = Link(**command["link"])
                self._links[a, b] = self._lasting.get((a, b), WHOLE).under(self._faults.get((a, b), WHOLE))
        return [(a, b) for a, b in command.get("reset", ())]


def say(response: object, stream: IO[str]) -> None:
    """Write the response to a command."""
    stream.write(json.dumps(response) + "\n")
    stream.flush()


def all_pairs(ids: Iterable[int]) -> list[Pair]:
    return list(itertools.permutations(ids, 2))


def between(some: Iterable[int], others: Iterable[int]) -> list[Pair]:
    """The links from each node in `some` to each in `others`."""
    return list(itertools.product(some, others))
