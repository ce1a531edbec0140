"""The names of members, and the URLs at which they serve clients; and the schemes of their peer URLs.

Both are payloads of SETTINGS entries. No result of an operation depends on them.
"""

import json
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple

from raftkv.common.protocol.json_fields import MALFORMED, number, text
from raftkv.core.raft.configuration import MalformedConfiguration, decode_configuration

_MEMBER_PREFIX: Final = b"\0member "
_SCHEMES_PREFIX: Final = b"\0schemes "


class Profile(NamedTuple):
    name: str = ""
    """Empty if the member has no name."""
    client_urls: tuple[str, ...] = ()
    """A URL without a host (`http://:2379`) means the host in the member's address. Empty: clients use that address."""
    address: str = ""
    """The member's address when it announced this profile. A copy of a cluster has other addresses, and must not send
    its clients to the original."""


DEFAULT_PROFILE: Final = Profile()
Profiles = Mapping[int, Profile]
Schemes = Mapping[int, str]
"""Member -> http or https. Only a cluster whose members have had different schemes records them."""


def profiles_to_json(profiles: Profiles) -> list[Any]:
    return [[member, *profile] for member, profile in sorted(profiles.items())]


def profiles_from_json(rows: Any) -> Profiles:
    """Decode the result of `profiles_to_json`. Raises one of MALFORMED for invalid data."""
    return {
        number(member): Profile(_unicode(name), tuple(map(_unicode, urls)), _unicode(address))
        for member, name, urls, address in rows
    }


def _unicode(value: object) -> str:
    """Return the value as text, and raise if it has a lone surrogate. JSON allows these, but protobuf does not."""
    return text(value).encode().decode()


def encode_profile(member: int, profile: Profile) -> bytes:
    return _MEMBER_PREFIX + json.dumps(profiles_to_json({member: profile})).encode()


def without_removed(profiles: Profiles, payload: bytes) -> Profiles:
    """Drop the profiles of the members that a CONFIGURATION entry removes, so that a later member with the same id does
    not inherit a name."""
    try:
        members = decode_configuration(payload).members
    except MalformedConfiguration:
        return profiles
    return {member: profile for member, profile in profiles.items() if member in members}


def schemes_from_json(rows: Any) -> Schemes:
    """Decode a list of [member, scheme] pairs. Raises one of MALFORMED for invalid data."""
    return {number(member): "http" if scheme == "http" else "https" for member, scheme in rows}


def encode_schemes(schemes: Schemes) -> bytes:
    return _SCHEMES_PREFIX + json.dumps(sorted(schemes.items())).encode()


def with_announced(profiles: Profiles, schemes: Schemes, payload: bytes) -> tuple[Profiles, Schemes]:
    """The profiles and the schemes after a SETTINGS entry, which may have another kind of payload."""
    with suppress(*MALFORMED):
        if payload.startswith(_MEMBER_PREFIX):
            profiles = {**profiles, **profiles_from_json(json.loads(payload.removeprefix(_MEMBER_PREFIX)))}
        elif payload.startswith(_SCHEMES_PREFIX):
            schemes = {**schemes, **schemes_from_json(json.loads(payload.removeprefix(_SCHEMES_PREFIX)))}
    return profiles, schemes
