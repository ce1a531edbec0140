"""Tries all orders of moves, breadth first, or random ones. Either way a violation comes with a short list of moves."""

import io
import logging
import pickle
import random
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import permutations
from types import FunctionType

from raftkv.common.protocol.cluster_ids import origin_of
from raftkv.core.state import copy_on_write_dict
from raftkv.server.peers import registry
from raftkv.server.peers.bootstrap import cluster_identity
from tests.harness.explorer import checks, moves
from tests.harness.explorer.site import FOUNDERS, Machine, Site
from tests.harness.simulation.world import Violation, replaced

PROGRAMS = ("etcd", "node", "etcd-tls", "node-tls", "node-majority")
"""`raftkv-etcd` and `raftkv-node`, each also with TLS that refuses the hosts that have no member, and `raftkv-node`
with FOUNDING = majority."""
_RESTORED = ("start a b c", "stop a b c", "restore a", "restore b", "restore c")
_RECOVERED = ("stop a b c", "set-aside a", "set-aside c", "recover b", "add a", "start a", "add c", "start c")
_THIRD_GENERATION = (*_RESTORED, *_RECOVERED, "stop a b c", "put-back a", "put-back c")
BEGINNINGS = {
    "new": (3, ()),
    "unmet": (3, ("start a", "stop a", "start b", "stop b", "start c", "stop c")),
    "running": (3, ("start a b c",)),
    "replaced": (3, ("start a b c", "remove c", "wipe c", "add c", "start c")),
    "forced": (3, ("start a b c", "stop a b c", "force a")),
    "restored": (3, _RESTORED),
    "stopped": (3, ("start a b c", "stop a b c")),
    "forced-and-grown": (3, ("start a b c", "wipe b", "wipe c", "force a", "add b", "start b", "add c", "start c")),
    "restored-twice": (3, (*_RESTORED, "stop a b c", "new-restore", "restore a", "restore b")),
    "grown": (5, ("start a b c", "add d", "start d", "add e", "start e")),
    "recovered": (3, ("start a b c", "stop a b c", "wipe a", "set-aside c", "recover b")),
    "third-generation": (3, _THIRD_GENERATION),
    "replaced-elsewhere": (4, ("start a b c", "stop a b c", "replace-original d")),
}
"""Name -> the number of machines, and the moves after which a search begins."""


@dataclass(frozen=True)
class Setting:
    program: str
    """One of PROGRAMS."""
    size: int
    seed: int = 0

    def play(self, moves_made: Sequence[str], recovers: bool = False) -> Site:
        """Raises Violation, or ValueError if a move is not possible."""
        founding = "majority" if self.program.endswith("-majority") else "auto"
        site = Site(self.program.startswith("etcd"), self.size, self.seed, self.program.endswith("-tls"), founding)
        for move in moves_made:
            if move not in moves.possible(site, cuts_links=True):
                raise ValueError(f"the move {move!r} is not possible there")
            _step(site, move)
        if recovers:
            checks.recover(site)
        return site


class Found(Exception):
    def __init__(self, setting: Setting, moves_made: Sequence[str], violation: Violation) -> None:
        self.moves, self.violation = tuple(moves_made), str(violation)
        options = f"--program {setting.program} --machines {setting.size} --seed {setting.seed}"
        super().__init__(
            f"check {violation}\nreplay with: scripts/explore.py {options} --replay '{', '.join(moves_made)}'"
        )


@contextmanager
def quietly() -> Iterator[None]:
    log = logging.Logger("explorer", logging.CRITICAL)
    # With so few keys, most of the time would go into making and copying the 256 parts of each store.
    one_part = (copy_on_write_dict, "PARTS", 1), (copy_on_write_dict, "_in_slots", lambda parts: parts * 4096)
    with replaced([(cluster_identity, "log", log), (registry, "log", log), *one_part]):
        yield


def _step(site: Site, move: str) -> None:
    checks.step(site, move)
    if site.backup is None and site.leaders:
        directory = site.leaders[0].machine.directory
        site.backup = directory.state(), directory.configuration


def explore(
    program: str,
    beginning: str,
    depth: int,
    verbs: Sequence[str] = (),
    recover: Callable[[Site], None] = checks.recover,
    report: Callable[[str], None] = lambda _: None,
) -> int:
    """Try all lists of up to `depth` moves, with these `verbs` or with all. Returns the number of situations. Raises
    Found, with a shortest list. `recover` is check 3."""
    size, first = BEGINNINGS[beginning]
    setting, path = Setting(program, size), first
    try:
        site = setting.play(first)
        seen, level = {situation(site)}, [(first, _frozen(site))]
        recover(site)
        for length in range(1, depth + 1):
            parents, level = level, []
            for made, parent in parents:
                for move in list(moves.possible(pickle.loads(parent))):
                    if verbs and move.split()[0] not in verbs:
                        continue
                    path, site = (*made, move), pickle.loads(parent)
                    _step(site, move)
                    if (key := situation(site)) not in seen:
                        seen.add(key)
                        level += [(path, _frozen(site))] if length < depth else []
                        recover(site)
            report(f"{program}, {beginning}: {len(seen)} situations within {length} moves")
    except Violation as violation:
        raise Found(setting, path, violation) from violation
    return len(seen)


def wander(seed: int, length: int = 25) -> None:
    """Make random moves on three to seven machines. Raises Found, with a list of which no move can be left out."""
    rng = random.Random(seed)
    setting = Setting(rng.choice(PROGRAMS), rng.randint(3, 7), seed)
    later = "defg"[: rng.randint(0, setting.size - FOUNDERS)]
    path = ["start a b c", *(f"{verb} {name}" for name in later for verb in ("add", "start"))]
    try:
        site = setting.play(path)
        for _ in range(rng.randint(1, length)):
            choices = list(moves.possible(site, cuts_links=True))
            verb = rng.choice([*dict.fromkeys(move.split()[0] for move in choices), *["start"] * 4])
            path.append(rng.choice([move for move in choices if move.split()[0] == verb] or choices))
            _step(site, path[-1])
        checks.recover(site)
    except Violation as violation:
        raise _shortened(setting, path, violation) from violation


def _shortened(setting: Setting, path: list[str], violation: Violation) -> Found:
    for position in reversed(range(len(path))):
        shorter = path[:position] + path[position + 1 :]
        try:
            setting.play(shorter, recovers=True)
        except Violation as found:
            return _shortened(setting, shorter, found)
        except ValueError:
            pass
    return Found(setting, path, violation)


# ---- situations ------------------------------------------------------------------------------------------------------


def situation(site: Site) -> str:
    """What the next moves depend on. Sites count as equal if they differ only in terms, indexes, timers, random ids, or
    in the names of the founders."""
    clusters = {each.directory.storage.identity.cluster_id for each in site.machines if each.directory}
    order = [*dict.fromkeys(site.acknowledged.values())]
    ranked = sorted(clusters, key=lambda id: (order.index(id) if id in order else len(order), id[8:]))
    described = {machine.name: _describe(site, machine, ranked) for machine in site.machines}
    texts = []
    for names in permutations("abc"):
        renaming = str.maketrans("ABC", "".join(names).upper())
        lines = (
            (name.upper().translate(renaming), own, sorted(text.translate(renaming) for text in of_others))
            for name, (own, of_others) in described.items()
        )
        texts.append(repr(sorted(lines)))
    return f"{min(texts)} {bool(site.restored_id)}"


def _describe(site: Site, machine: Machine, ranked: list[bytes]) -> tuple[str, list[str]]:
    """What holds of the machine itself, and what of its relation to others, whose names are in capitals."""
    own: list[object] = [
        machine.is_existing,
        machine.has_force_flag,
        machine.keeps_command,
        bool(machine.old_directory),
    ]
    others = [f"cut {name.upper()}" for link in site.cut if machine.name in link for name in link]
    if process := machine.process:
        own += [process.raft.is_serving, bool(process.raft.leader_id), process.cluster.action, process.raft.is_removed]
        own += [process.has_known_leader]
    if directory := machine.directory:
        identity, configuration = directory.storage.identity, directory.configuration
        written = {key for key, cluster in site.acknowledged.items() if cluster == identity.cluster_id}
        own += [ranked.index(identity.cluster_id), bool(identity.cluster_id), bool(directory.storage.last_index())]
        own += [written <= directory.writes(), len(identity.members), identity.is_restored, bool(identity.removed_by)]
        own += [directory.had_flag, bool(identity.rivals), bool(directory.superseded), bool(identity.later_members)]
        own += [origin_of(identity.cluster_id) in site.strangers, identity.replaces_original]
        own += [[each in identity.ancestors for each in ranked]]
        others += [f"former {address[0].upper()}" for address in identity.former_peers]
        others += [f"data {identity.members[id][0].upper()}" for id in identity.founders_with_data]
        for id, address in configuration.addresses.items():
            there = next((each.directory for each in site.machines if each.address == address), None)
            theirs = there and there.storage.identity
            fits = theirs and (theirs.member_id == id, theirs.incarnation == configuration.incarnation_of(id))
            kind = id in configuration.voters, id in configuration.held, id in configuration.joined
            others.append(f"{address[0].upper()} {kind} {configuration.is_vacant(id)} {fits}".replace("False", "no"))
    return repr(own), others


# ---- copies of a site ------------------------------------------------------------------------------------------------

_LOCK = type(threading.Lock())
_LAMBDAS: list[FunctionType] = []


def _lambda_at(position: int) -> FunctionType:
    return _LAMBDAS[position]


def _new_lock() -> object:
    return threading.Lock()


class _Pickler(pickle.Pickler):
    def reducer_override(self, item: object) -> object:
        if isinstance(item, _LOCK):
            return _new_lock, ()
        if not isinstance(item, FunctionType) or item.__name__ != "<lambda>":
            return NotImplemented
        assert item.__closure__ is None, f"the copies would share what {item.__qualname__} refers to"
        codes = [each.__code__ for each in _LAMBDAS]
        if item.__code__ not in codes:
            _LAMBDAS.append(item)
            codes.append(item.__code__)
        return _lambda_at, (codes.index(item.__code__),)


def _frozen(site: Site) -> bytes:
    _Pickler(buffer := io.BytesIO()).dump(site)
    return buffer.getvalue()
