"""Observes a cluster by asking each member, and redraws a picture of it on a terminal until the user quits."""

__lazy_modules__ = [
    "raftkv.server.web.observed",
    "raftkv.server.web.observer",
    "raftkv.tools.shell.top.picture",
    "shutil",
]

import os
import re
import shutil
import signal
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from typing import Final, TextIO

from raftkv.client.access.relay import RelayAddress
from raftkv.client.client import Client
from raftkv.client.discovery.routes import ATTEMPTS_PER_MEMBER
from raftkv.client.errors import NotApplied
from raftkv.client.internal import cluster_of
from raftkv.common.protocol.member_call import Done, MemberCall
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.server.web.observed import ObservedCluster
from raftkv.server.web.observer import INTERVAL_S, TIMEOUT_S, Observer
from raftkv.tools.console.startup import signals
from raftkv.tools.console.streams import enable_escape_sequences, is_terminal, open_keyboard
from raftkv.tools.shell.commands.programs import Terminated, caught
from raftkv.tools.shell.top.picture import Screen, draw, leader_of
from raftkv.wire.raft_pb2 import StatusReply, StatusRequest

_QUIT: Final = re.compile(rb"[qQ\x04]|^\x1b*\Z")
"""Matches the keys that quit: q, Ctrl-D, or Escape alone. It also matches an empty input, which means that the terminal
has gone."""
_OTHER_KEYS: Final = re.compile(rb"\x1b[\[O][0-?]*[ -~]")
"""Keys such as arrows, which begin with Escape too."""
_RATE_S: Final = 2.0
"""The time over which the rate of new entries is measured."""
_WIDEST: Final = 1000
"""The width of the picture if the output is not a terminal: large enough to leave out no column and cut off no line."""
_ENTER: Final = "\x1b[?1049h\x1b[?25l"
"""Switches to the terminal's alternate screen, and hides the cursor."""
_LEAVE: Final = "\x1b[?25h\x1b[?1049l"


class ClusterObserver:
    """Observes a cluster until `close` is called."""

    def __init__(self, client: Client, once: bool = False) -> None:
        """With `once`, only one picture is shown. Raises NotApplied if no member has ever responded to the client."""
        rows = client.status()
        self.once = once
        cluster = cluster_of(client)
        self._access = cluster.access
        self._addresses: Mapping[int, str] = {row.id: row.address for row in rows if row.id}
        """The cluster's list of members."""
        self._places = {
            m.address: [known.address, m.address]
            for known in cluster.search.members
            for m in (known.status.members if known.status else ())
            if m.id == known.id
        }
        """A member's listed address -> the addresses to try in turn until the member responds. The first is where the
        client has reached it, for example a forwarded port."""
        self._leader = next((row.id for row in rows if row.role == "leader"), 0)
        self._entry = next((known.address for known in cluster.search.members if not known.error), "")
        """An address at which a member responds."""
        self._hidden = {row.id for row in rows if row.relayed_by or row.seen_by}
        """The members that run, but were not reached directly. While one of them leads, it is asked through another
        member."""
        self._newest = 0, 0
        """The term and the commit index in the response from which `_addresses` was last updated."""
        if not self._addresses:
            reasons = ", ".join(f"{row.address} ({row.error})" for row in rows)
            raise NotApplied(f"no member responds at {reasons}; nothing was read", "UNAVAILABLE")
        self._observer = Observer(lambda: self._addresses, self._ask)
        self.close = self._observer.close

    def observe(self) -> ObservedCluster:
        """Return the first state of the cluster, once each member has responded or failed to."""
        return self._observer.observe(timeout=2 * TIMEOUT_S)

    def _ask(self, member: int, address: str, request: StatusRequest, done: Done) -> Callable[[], object]:
        places = self._places.get(address, [address])
        place = RelayAddress(self._entry) if member == self._leader and member in self._hidden else places[0]
        # Switch to the member's other address for the next call; `ended` switches back if this call succeeds. Switching
        # in `ended` would be too late: a call that hangs is cancelled, and its `ended` may run only after the next call
        # has begun.
        places.reverse()

        def ended(message: bytes, status: RpcError) -> None:
            if status.code is StatusCode.OK:
                places.sort(key=lambda each: each != place)
                self._follow_members(reply := StatusReply.FromString(message))
                # Another member has responded. The address may be a load balancer's, so try it again.
                if reply.id != member and place == self._entry:
                    if len(calls) < ATTEMPTS_PER_MEMBER * len(self._addresses) and not isinstance(place, RelayAddress):
                        begin()
                        return
                    status = RpcError(StatusCode.UNAVAILABLE, "can't be reached from here")
            done(message, status)

        def begin() -> None:
            calls.append(self._access.call(place, "Status", request.SerializeToString(), ended))

        def cancel() -> None:
            for call in calls:
                call.cancel()

        calls: list[MemberCall] = []
        begin()
        return cancel

    def _follow_members(self, reply: StatusReply) -> None:
        """Adopt the list of members in the response, unless it is older than the last one."""
        if (reply.term, reply.commit_index) >= self._newest and reply.members:
            self._newest = (reply.term, reply.commit_index)
            self._leader = reply.leader_id
            self._addresses = {m.id: m.address for m in reply.members}

    # ---- on a terminal -----------------------------------------------------------------------------------------------

    def show(self, out: TextIO) -> None:
        """Redraw the picture until the user ends it. Raises Terminated if SIGTERM or SIGHUP ends it."""
        rate = _Rate()
        with caught(signals("SIGINT", "SIGTERM", "SIGHUP")) as received, _screen(out) as has_quit:
            while not received:
                observed = self._observer.observe()
                size = shutil.get_terminal_size()
                screen = Screen(size.columns, size.lines, *_capabilities(out))
                lines = draw(observed, screen, time.time(), rate.after(observed))
                out.write("\x1b[H" + "\x1b[K\r\n".join(lines) + "\x1b[J")
                out.flush()
                if has_quit(INTERVAL_S):
                    return
        if received[0] != signal.SIGINT:
            raise Terminated(128 + received[0])


class _Rate:
    """Measures how many entries a second the cluster commits."""

    def __init__(self) -> None:
        self._seen: list[tuple[float, int]] = []

    def after(self, observed: ObservedCluster) -> float | None:
        leader = leader_of(observed)
        if leader is None:
            self._seen.clear()
            return None
        self._seen.append((observed["time"], leader["log"]["committed"]))
        while len(self._seen) > 2 and self._seen[1][0] <= observed["time"] - _RATE_S:
            del self._seen[0]
        (began, first), (ended, last) = self._seen[0], self._seen[-1]
        return max(last - first, 0) / (ended - began) if ended > began else None


def text_of(observed: ObservedCluster) -> str:
    """The picture as text, for `TOP --once` or an output that is not a terminal."""
    if has_terminal := is_terminal(sys.stdout):
        enable_escape_sequences(sys.stdout)
    width = shutil.get_terminal_size().columns if has_terminal else _WIDEST
    screen = Screen(width, 10 + len(observed["members"]) + 10, *(_capabilities(sys.stdout) if has_terminal else ()))
    return "\n".join(draw(observed, screen, time.time()))


def _capabilities(out: TextIO) -> tuple[bool, bool]:
    """Whether the terminal has colours, and whether it can show the block characters with which bars are drawn."""
    has_colours = not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"
    return has_colours, "utf" in (out.encoding or "").lower()


@contextmanager
def _screen(out: TextIO) -> Iterator[Callable[[float], bool]]:
    """Prepare the terminal, and restore it at the end. Yields a function that waits for some seconds, and returns
    whether the user has pressed a key to quit."""
    with ExitStack() as at_end:
        at_end.callback(lambda: (out.write(_LEAVE), out.flush()))
        enable_escape_sequences(out)
        out.write(_ENTER)
        wait_for_keys = open_keyboard(at_end)
        yield lambda seconds: (keys := wait_for_keys(seconds)) is not None and is_quit(keys)


def is_quit(keys: bytes) -> bool:
    """Whether one of the pressed keys ends TOP. On a busy machine, several keys arrive together."""
    others, count = _OTHER_KEYS.subn(b"", keys)
    return bool(_QUIT.search(others)) and not (count and not others)
