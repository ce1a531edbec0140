"""Mutants of the checks of what a caller may do."""

from tests.harness.mutants.mutant import Mutant, Patch

_GUARD = "server/api/authenticator.py"
_AUTHORIZE = "server/services/auth/authorize.py"
_STREAMS = "server/api/native/stream_requests.py"
_REQUESTS = "server/services/requests/leader_only.py"
_USES = "server/services/auth/permissions.py"
_WATCHES = "server/api/etcd/checked_watch_stream.py"
_USERS = "server/services/users/service.py"
_PASSWORDS = "server/services/users/passwords.py"
_TEST_PASSWORDS = "tests/modules/server/api/auth/test_setting_passwords.py"
_TEST_GUARD = "tests/modules/server/api/auth/test_authenticator.py"
_TEST_RANDOM = "tests/modules/server/api/auth/test_random_requests.py"
_TEST_RIGHTS = "tests/modules/server/api/auth/test_rights.py"
_TEST_EVERY_CALL = "tests/modules/server/api/auth/test_every_call.py"


def _mutant(name: str, module: str, place: str, old: str, new: str, test: str) -> Mutant:
    return Mutant(name, (Patch(module, place, old, new),), (test,))


ACCESS = [
    _mutant(
        "a lagging follower changes the members for a user who has lost the role root",
        *(
            "server/api/etcd/cluster.py",
            "ClusterService._catch_up",
            "Authorization(caller, [Administer()]).check()",
            "pass",
        ),
        "tests/modules/server/api/auth/test_switching.py",
    ),
    _mutant(
        "a read of etcd's API that began without a user gets a response after users have to log in",
        *("server/services/requests/proposer.py", "_guarded", "if is_unchecked and", "if False and"),
        _TEST_GUARD,
    ),
    _mutant(
        "a call that began without a user goes on after users have to log in",
        *("server/services/auth/callers.py", "Caller.renewed", "raise denied(AUTH_ENABLED)", "pass"),
        _TEST_GUARD,
    ),
    _mutant(
        "a lease is revoked with a key that was attached between the check and the digest",
        *(
            "server/services/leases/service.py",
            "LeaseService.revoke",
            "caller.require(permissions_of(request))",
            "pass",
        ),
        _TEST_GUARD,
    ),
    _mutant(
        "a batch revokes a lease with a key that was attached after the check",
        *("server/services/auth/batches.py", "authorize_batch", "with_digest(operation, caller)", "operation"),
        _TEST_GUARD,
    ),
    _mutant(
        "a native read shows a value that was written after its user had lost the right",
        *(
            _REQUESTS,
            "_if_still_allowed",
            "except RpcError:\n    found = NOT_READ",
            "except RpcError:\n    pass",
        ),
        _TEST_GUARD,
    ),
    _mutant(
        "a read of one key under the lease shows a value that was written after its user had lost the right",
        *(_REQUESTS, "LeaderOnly.read_keys", " or not caller.is_unchecked", ""),
        _TEST_GUARD,
    ),
    _mutant(
        "a read of one key under the lease needs no right",
        *(_REQUESTS, "LeaderOnly.read_keys", "caller.rights.may_read(key)", "True"),
        _TEST_GUARD,
    ),
    _mutant(
        "a list shows keys that were written after its user had lost the right",
        *(_REQUESTS, "LeaderOnly.list_keys", "authorization.check()", "pass"),
        _TEST_GUARD,
    ),
    _mutant(
        "a transaction needs no rights for its second branch",
        *(_USES, "permissions_of", "(*request.success, *request.failure)", "request.success"),
        _TEST_RANDOM,
    ),
    _mutant(
        "a put returns the old value to a user who may only write",
        *(_USES, "permissions_of", "yield ReadKeys(request.key)", "pass"),
        _TEST_RANDOM,
    ),
    _mutant(
        "a client may send requests that only members may send",
        *(_STREAMS, "StreamRequests._take", "raise denied(PERMISSION_DENIED)", "pass"),
        _TEST_EVERY_CALL,
    ),
    _mutant(
        "a write overtakes one that was checked before rights changed",
        *("server/services/requests/write_order.py", "WriteOrder.admit", "and self._open_writes:", "and False:"),
        _TEST_GUARD,
    ),
    _mutant(
        "a read shows what was written after its user had lost the right",
        *(_AUTHORIZE, "_AuthorizedCall._on_outcome", "elif self._authorization.is_read:", "elif False:"),
        _TEST_GUARD,
    ),
    _mutant(
        "a write fails because rights have changed since it was checked",
        *(_AUTHORIZE, "_AuthorizedCall._on_outcome", "outcome.kind is OLD_AUTH_REVISION and", "False and"),
        _TEST_GUARD,
    ),
    _mutant(
        "a call goes on if its user loses the right while it begins",
        *(_GUARD, "Authenticator.keep_checking", "check()  # only after", "pass  # only after"),
        _TEST_GUARD,
    ),
    _mutant(
        "a user can use the session of another one",
        *("server/services/requests/session_ids.py", "SessionIds.__init__", 'b"session" + user.encode()', 'b"session"'),
        "tests/modules/server/api/auth/test_session_ids.py",
    ),
    _mutant(
        "a read that began without a user gets a response after users have to log in",
        *(_REQUESTS, "_require_no_login", "caller.needs_login", "False"),
        _TEST_GUARD,
    ),
    _mutant(
        "a change of password ignores the hash in the request",
        *(_USERS, "UserService._split_off_secret", "if request.hashedPassword:", "if False:"),
        _TEST_PASSWORDS,
    ),
    _mutant(
        "a user that is added without a password gets the empty one",
        *(_PASSWORDS, "Passwords.hash", "if _is_empty(given)", "if False"),
        _TEST_PASSWORDS,
    ),
    _mutant(
        "the empty password logs in",
        *(_PASSWORDS, "Passwords._matches", " and not _is_empty(given)", ""),
        _TEST_PASSWORDS,
    ),
    _mutant(
        "a cached login outlasts the change of the password",
        *(_PASSWORDS, "Passwords.check", 'hashed or b"", ', ""),
        "tests/modules/server/api/auth/test_passwords.py",
    ),
    _mutant(
        "any bytes are stored as the hash of a password",
        *(_PASSWORDS, "decode_hash", "if _HASH.fullmatch(hashed)", "if hashed"),
        _TEST_PASSWORDS,
    ),
    _mutant(
        "a token in use expires at the other members",
        *("server/services/server.py", "Server.__init__", "self._token_exchange.tick, ", ""),
        "tests/modules/server/api/auth/test_token_exchange.py",
    ),
    _mutant(
        "members keep a token valid for ever by reporting it to each other",
        *("server/services/auth/tokens.py", "Tokens.add_uses", "now - age", "now"),
        "tests/modules/server/api/auth/test_tokens.py",
    ),
    _mutant(
        "any user learns which tokens are in use",
        *(
            "server/api/native/cluster_calls.py",
            "ClusterCalls._token_uses",
            " or not self._server.callers.is_member(call)",
            "",
        ),
        "tests/modules/server/api/auth/test_token_exchange.py",
    ),
    _mutant(
        "a page of any site logs in with the browser's certificate",
        *("server/api/http/session.py", "HttpCaller.__init__", 'b"origin" in self._headers', "False"),
        "tests/modules/server/api/auth/test_certificates.py",
    ),
    _mutant(
        "a watch goes on after its user has lost the right",
        *(_WATCHES, "CheckedWatchStream._check", "self.end_watch(watcher, _print(denied))", "pass"),
        _TEST_RIGHTS,
    ),
    Mutant(
        "the page shows the cluster's data without a login",
        (
            Patch(
                "server/api/http/observation.py",
                "Observation._admit",
                "self._callers.identify(HttpCaller(request))",
                "self._callers.unchecked",
            ),
        ),
        ("tests/modules/server/api/http/test_observation.py::test_data_need_a_user_and_tls_where_clients_do",),
    ),
]
