"""Encodes users and roles for a snapshot, as JSON. docs/maintaining/formats.md has the format."""

import json

from raftkv.common.protocol.json_fields import number, text
from raftkv.core.state.auth.auth import Auth, AuthRole, User


def encode_auth(auth: Auth) -> bytes:
    users = {name: [user.password.decode("latin-1"), sorted(user.roles)] for name, user in sorted(auth.users.items())}
    roles = {
        name: [[key.hex(), end.hex(), permission] for (key, end), permission in sorted(role.permissions.items())]
        for name, role in sorted(auth.roles.items())
    }
    return json.dumps([auth.enabled, auth.revision, auth.token_key.hex(), users, roles, auth.restricted_at]).encode()


def decode_auth(data: bytes) -> Auth:
    """Decode the result of `encode_auth`. Raises one of json_fields.MALFORMED for invalid data."""
    enabled, revision, token_key, users, roles, restricted_at = json.loads(data)
    return Auth(
        bool(enabled),
        number(revision),
        bytes.fromhex(token_key),
        {
            name: User(password.encode("latin-1"), frozenset(map(text, granted)))
            for name, (password, granted) in users.items()
        },
        {
            name: AuthRole({(bytes.fromhex(key), bytes.fromhex(end)): number(kind) for key, end, kind in permissions})
            for name, permissions in roles.items()
        },
        number(restricted_at),
    )
