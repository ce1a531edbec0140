"""Mutants of users and roles: writes that no one has allowed, and tokens that do not end."""

from tests.harness.mutants.mutant import Mutant, Patch

_MACHINE = "core/state/machine.py"
_CHANGES = "core/state/etcd/auth_changes.py"
_RIGHTS = "core/state/auth/rights.py"
_TOKENS = "server/services/auth/tokens.py"
_TEST_CHANGES = "tests/modules/core/state/etcd/test_auth_changes.py"
_TEST_RIGHTS = "tests/modules/core/state/auth/test_rights.py"
_TEST_TOKENS = "tests/modules/server/api/auth/test_tokens.py"


def _mutant(name: str, module: str, place: str, old: str, new: str, test: str) -> Mutant:
    return Mutant(name, (Patch(module, place, old, new),), (test,))


USERS = [
    _mutant(
        "a write is applied although its user has lost the right meanwhile",
        *(_MACHINE, "StateMachine._apply_operations", "revision < self.auth.restricted_at", "revision == UNCHECKED"),
        _TEST_CHANGES,
    ),
    _mutant(
        "a write that was not checked is applied while authentication is enabled",
        *(_MACHINE, "StateMachine._apply_operations", "and auth_revision == UNCHECKED:", "and False:"),
        _TEST_CHANGES,
    ),
    _mutant(
        "root can be deleted while authentication is enabled",
        *(_CHANGES, "_delete_user", "if auth.enabled and request.name == ROOT:", "if False:"),
        _TEST_CHANGES,
    ),
    _mutant(
        "a narrower permission does not stop writes that the wider one allowed",
        *(
            _CHANGES,
            "_grant_permission",
            "return _restricted(auth, roles=roles) if",
            "return _changed(auth, roles=roles) if",
        ),
        _TEST_CHANGES,
    ),
    _mutant(
        "a user may read a key between two granted ranges",
        *(_RIGHTS, "_Ranges.__init__", "self._ends[-1] < begin", "self._ends[-1] + bytes(1) < begin"),
        _TEST_RIGHTS,
    ),
    _mutant(
        "a token outlives the user's password",
        *(_TOKENS, "_sign", "auth.users[user].password", 'b""'),
        _TEST_TOKENS,
    ),
    _mutant(
        "a change of any user extends the life of all tokens",
        *(_TOKENS, "Tokens.user_of", "made_at if known is None else known.last_use", "now"),
        _TEST_TOKENS,
    ),
]
