"""Mutants of failover: a hung member says so, and a client leaves a member that has failed, but not a slow one."""

from tests.harness.mutants.mutant import Mutant, Patch

_MODULES = {
    "Supervisor": "client/pipeline/supervisor.py",
    "Connection": "client/pipeline/connection.py",
    "Driver": "client/pipeline/driver.py",
    "Search": "client/discovery/search.py",
    "ConnectionRace": "client/discovery/race.py",
    "TimeoutBackoff": "client/discovery/race.py",
    "watch_address": "client/discovery/routes.py",
    "DiskMonitor": "server/node/monitors/disk_monitor.py",
    "Intake": "core/replica/intake.py",
    "_leads": "client/discovery/search.py",
    "race_streams": "client/watches/stream.py",
    "RemoteWatchHub": "client/watches/hub.py",
}
_RULES = "tests/modules/client/failover/test_rules.py"
_PAUSE = "tests/modules/core/replica/test_write_pause.py"
_ONLY_SLOW = "tests/modules/client/failover/test_faults.py::test_member_or_link_that_is_only_slow_is_not_abandoned"


def _patch(place: str, old: str, new: str) -> Patch:
    return Patch(_MODULES[place.partition(".")[0]], place, old, new)


def _mutant(name: str, place: str, old: str, new: str, test: str = _RULES) -> Mutant:
    return Mutant(f"failover: {name}", (_patch(place, old, new),), (test,))


_OF_DISK_MONITOR = {
    "a suspended process blames its disk": ("tick", "_LONGEST_TICK_S", "math.inf"),
    "consecutive writes add up to a stall": ("tick", "_Write(number)", "_Write(number, self._write.seconds)"),
    "a long apply is a stall": ("tick", "elif number:", "else:"),
    "a member stays hung when its disk returns": ("_end_stall", "self.is_hung = ", ""),
    "a hung member names a leader": ("status", " leader_id=0,", ""),
    "a deposed leader relays to no successor": ("latest_leader_id", "self._write.successor_id or ", ""),
    "a member is hung although nothing is committed": ("_shows_progress", "> own_index", ">= own_index"),
    "a follower is hung by its own acknowledgement": ("_shows_progress", "peer.term == own.term", "False"),
    "the last of several slow members is hung": ("_shows_progress", "_SLOWER_THAN_PEER", "0"),
    "a peer without a sync time counts as fast": ("_shows_progress", " or self._storage.sync_times.latest_s", ""),
}

FAILOVER = [
    *(
        _mutant(name, f"DiskMonitor.{method}", old, new, "tests/modules/server/node/monitors/test_disk_monitor.py")
        for name, (method, old, new) in _OF_DISK_MONITOR.items()
    ),
    _mutant("a deposed leader's ping is ignored", "Supervisor.receive", "reply.status.disk.is_deposed", "False"),
    _mutant(
        "a deposed leader is not suspected",
        "Supervisor.receive",
        "self._search.suspect(connection.leader)  #",
        "pass  #",
    ),
    _mutant("a deposed leader wins a race", "_leads", " and not reply.disk.is_deposed", ""),
    _mutant("a sync follows a stall at once", "Intake.blocks", "self.paused_until or ", "", _PAUSE),
    _mutant("a leader's own entries starve held writes", "Intake._may_end_pause", " or syncs_anyway", "", _PAUSE),
    Mutant(
        "failover: any success at a balancer's address vouches for a connection",
        (
            _patch("Supervisor.on_response", "[leader.address, leader.id]", "[leader.address, 0]"),
            _patch("Supervisor._check_late", "(leader.address, leader.id)", "(leader.address, 0)"),
        ),
        (_RULES,),
    ),
    _mutant(
        "a watch waits longer each time that it lands on a partitioned member",
        *("RemoteWatchHub._accept_member", "if self._skips_left and", "if False and"),
    ),
    _mutant(
        "only the candidates of a race identify their member",
        *("Supervisor._connect", "leader.may_be_balanced and not session.suspects_size_limit", "False"),
    ),
    _mutant(
        "a connection stays although it has reached a former leader",
        *("Supervisor._check_late", "connection.is_misrouted or ", ""),
    ),
    _mutant(
        "a connection stays although another member leads",
        *("Supervisor._check_late", " or self._search.leader not in (None, leader)", ""),
    ),
    _mutant("a silent connection stays", "Supervisor._check_late", "elif is_dead or ", "elif "),
    _mutant(
        "a former leader's status postpones the next status call for seconds",
        *("Supervisor._check_late", "min(4 * leader.response_s, _SILENCE_S)", "_SILENCE_S"),
    ),
    _mutant("no race follows a hang", "Supervisor._give_up", "self._has_hung = True", "pass"),
    _mutant("no race helps a search that is stuck", "Supervisor._route_for_race", " or is_search_stuck", ""),
    _mutant("each reconnection needs a search", "Supervisor._activate", "= _ROUTE_RETRIES", "= 0"),
    _mutant("one candidate's refusal begins a search", "Supervisor.on_end", "self._search.trusted(now)", "False"),
    _mutant("a success leaves the timeout long", "Supervisor.on_response", "self._backoff.reset()", "pass"),
    _mutant("the losers of a race stay open", "Driver._update_streams", "connection.stream.cancel()", "pass"),
    _mutant("a race opens a single connection", "ConnectionRace.on_open", "now + self._head_start_s", "now + 3600"),
    _mutant("a race keeps all its connections", "Supervisor._run_race", "[:-MAX_CANDIDATES]", "[:0]"),
    _mutant("a race of watches keeps all its connections", "race_streams", "== MAX_CANDIDATES", "< 0"),
    _mutant("a former leader wins a race", "Search.follow_status", " or reply.term < self._leader_term", ""),
    _mutant(
        "a search follows the former leader that a balancer has chosen",
        *("Search._take_status", " and not may_find_better", ""),
    ),
    _mutant("a proxy's response to a ping counts", "Connection.ping", "self.leader.route is Route.DIRECT", "True"),
    _mutant("a slow leader counts as silent", "Driver._supervise", "(now, is_silent)", "(now, True)", _ONLY_SLOW),
    _mutant(
        "a link that carries bytes counts as silent",
        *("Connection.ping", " and self._progress == before", "", "tests/stack/test_proxy_rules.py"),
    ),
    _mutant("silence does not lengthen the next timeout", "TimeoutBackoff.on_silence", "2 * self.factor", "1"),
    _mutant("watches avoid the address that calls use", "watch_address", " or each.address == in_use", ""),
    _mutant("watches do not race", "RemoteWatchHub._connect", "(is_retry or member.is_shared)", "False"),
    _mutant("watches never settle for a slow member", "RemoteWatchHub._accept_member", "self._skips_left -= 1", "pass"),
    _mutant("races go on without a leader", "Supervisor._route_for_race", "< self._search.asked_at", "< NEVER"),
    _mutant(
        "a relayed status of a new leader is ignored", "Search._record_status", "self.identity is not None", "False"
    ),
]
