"""Mutants of the client's failover: it leaves a member that has failed, and stays with one that is only slow."""

from __future__ import annotations

from tests.mutants.mutant import Mutant, Patch

_MODULES = {
    "Supervisor": "client/pipeline/supervisor.py",
    "Connection": "client/pipeline/connection.py",
    "Driver": "client/pipeline/driver.py",
    "Search": "client/search.py",
    "ConnectionRace": "client/race.py",
    "TimeoutBackoff": "client/race.py",
    "watch_address": "client/routes.py",
    "RemoteWatchHub": "client/watches/hub.py",
}
_RULES = "tests/client/failover/test_rules.py"
_ONLY_SLOW = "tests/client/failover/test_faults.py::test_member_or_link_that_is_only_slow_is_not_abandoned"


def _patch(place: str, old: str, new: str) -> Patch:
    return Patch(_MODULES[place.partition(".")[0]], place, old, new)


def _mutant(name: str, place: str, old: str, new: str, test: str = _RULES) -> Mutant:
    return Mutant(f"failover: {name}", (_patch(place, old, new),), (test,))


FAILOVER = [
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
        *("Supervisor._open", " or not self._session.suspects_size_limit", ""),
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
    _mutant("a race opens a single connection", "ConnectionRace.poll", "now >= self.next_at", "not self.candidates"),
    _mutant("a former leader wins a race", "Search.follow_status", " or reply.term < self._leader_term", ""),
    _mutant(
        "a search follows the former leader that a balancer has chosen",
        *("Search._take_status", "elif member.is_shared and", "elif False and"),
    ),
    _mutant("a proxy's response to a ping counts", "Connection.ping", "if not self.is_proxied:", "if True:"),
    _mutant("a slow leader counts as silent", "Driver._supervise", "(now, is_silent)", "(now, True)", _ONLY_SLOW),
    _mutant(
        "a link that carries bytes counts as silent",
        *("Connection.ping", " and self._progress == before", "", "tests/stack/test_proxy_rules.py"),
    ),
    _mutant("silence does not lengthen the next timeout", "TimeoutBackoff.on_silence", "2 * self.factor", "1"),
    _mutant("watches avoid the address that calls use", "watch_address", " or each.address == in_use", ""),
    _mutant("watches do not race", "RemoteWatchHub._connect", "(is_retry or member.is_shared)", "False"),
    _mutant("watches never settle for a slow member", "RemoteWatchHub._accept_member", "self._skips_left -= 1", "pass"),
    _mutant("races go on without a leader", "Supervisor._route_for_race", "status_at < self._search.asked_at and ", ""),
    _mutant(
        "a relayed status of a new leader is ignored", "Search.ask", "if is_search and self.id", "if False and self.id"
    ),
]
