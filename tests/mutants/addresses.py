"""Mutants of names, addresses and the limits for each of them."""

from __future__ import annotations

from tests.mutants.mutant import Mutant, Patch

_CONNECTING, _CALLS, _SERVER = "rpc/sockets/connecting.py", "rpc/counting/calls.py", "rpc/server.py"
_BUDGETS, _DISCOVERY = "services/budgets.py", "node/discovery.py"


def _mutant(name: str, module: str, place: str, old: str, new: str, by: str) -> Mutant:
    return Mutant(name, (Patch(module, place, old, new),), (f"tests/{by}.py",))


_NAMES = "rpc/sockets/test_connecting"
_LIMITS = "rpc/sockets/test_accounts"

ADDRESSES = [
    # Names
    _mutant(
        "a client waits for a silent address before it tries the next one",
        _CONNECTING,
        "_race",
        "now >= next_at or ",
        "",
        _NAMES,
    ),
    _mutant(
        "a client connects again and again to an address where a wrong server answers",
        _CONNECTING,
        "_Names.resolve",
        "+ (not is_right)",
        "",
        _NAMES,
    ),
    _mutant(
        "a client connects to another address of a name each time",
        *(_CONNECTING, "_Names.resolve", "if latest in hosts else 0", "if latest in hosts and not is_right else 0"),
        _NAMES,
    ),
    _mutant(
        "a resolver that hangs takes a thread for each attempt",
        *(_CONNECTING, "_Names._give_up", "and self._threads[key] < _MOST_LOOKUPS", ""),
        _NAMES,
    ),
    _mutant(
        "an old answer of the resolver is used for the next connection",
        *(_CONNECTING, "_Names._run", "if self._lookups.get(key) is lookup:", "if False:"),
        _NAMES,
    ),
    # Who is who
    _mutant(
        "a follower sends its clients' requests to another cluster",
        *("peers/membership.py", "Membership.check_cluster", "if named and", "if False and"),
        "node/test_other_clusters",
    ),
    _mutant(
        "a machine that was added later takes the id of a founding member",
        _DISCOVERY,
        "find_id",
        "- int(numbers[1]) + 1",
        "",
        "node/test_discovery",
    ),
    _mutant(
        "a member that was added again founds a cluster",
        *("node/joining.py", "place_of_founder", "if entry is None or entry.joined:", "if entry is None:"),
        "node/test_discovery",
    ),
    # Limits
    _mutant(
        "one address may have any number of connections",
        *(_SERVER, "Server.admit", "len(origin.connections) <= self._max_per_address", "True"),
        _LIMITS,
    ),
    _mutant(
        "an idle connection is not closed for a new one of the same address",
        *(_SERVER, "Server._accept", "self._make_room(1, now, origin.connections)", "pass"),
        _LIMITS,
    ),
    _mutant(
        "members are limited like clients",
        *(_SERVER, "Server.admit", "or (request is not None and self.is_member(connection, request))", ""),
        _LIMITS,
    ),
    _mutant(
        "one address may use up the calls of all clients",
        *(_CALLS, "Calls._count_for_address", "self._counts[account] >= self._share", "False"),
        "rpc/counting/test_calls",
    ),
    _mutant(
        "one address may use up the room for writes",
        *(
            _BUDGETS,
            "RequestBudget.reserve",
            "account.waiting + amount <= self._share or not account.is_limited",
            "True",
        ),
        "services/test_budgets",
    ),
    _mutant(
        "one address may use up the room for answers",
        *(_BUDGETS, "AnswerBudget.is_short_for", "account.unsent >= self._share", "False"),
        "services/test_budgets",
    ),
]
