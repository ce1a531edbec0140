"""Decides which cluster a client uses, and with which TLS files: by its arguments, a profile and the environment.

A profile is a folder with the files `addresses`, `ca.pem`, `client.pem` and `client.key`, and optionally `crl.pem`. A
folder with cert-manager's `ca.crt`, `tls.crt` and `tls.key` is one too, and may lack the addresses.
"""

import os
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final, NamedTuple

from raftkv.client import arguments
from raftkv.client.access.fixtures import FIXTURES
from raftkv.client.access.layout import PROFILE_ADDRESSES, has_layout_of_secret, tls_files_of
from raftkv.client.errors import WrongType, WrongValue
from raftkv.common.protocol.addresses import AddressError, canonical, is_loopback, parse_members
from raftkv.common.system.paths import parse_path
from raftkv.common.system.text_file import SMALL_FILE_BYTES, NotText, decoded, read_limited

VARIABLE: Final = "RAFTKV_PROFILE"
_MAX_ADDRESS_LENGTH: Final = 500
_ADVICE: Final = (
    "name a folder that `raftkv setup` or `raftkv app add` has written, such as DIR/admin or DIR/apps/NAME, or one "
    "with tls.crt, tls.key and ca.crt"
)
_NO_CREDENTIALS: Final = {"profile": False, "tls": False, **dict.fromkeys(["ca", "cert", "key", "user", "password"])}


class Target(NamedTuple):
    addresses: list[str]
    options: dict[str, Any]
    """The client's other arguments. The profile's TLS files have replaced the argument `profile`."""
    profile: Path | None
    is_default: bool
    """Whether the program has named neither addresses nor a profile."""
    follows_profile: bool = False
    """Whether the addresses are those of the profile."""


def choose_target(given: str | Iterable[str] | None, options: dict[str, Any]) -> Target:
    """Return the addresses and options that the client should use. Raises WrongValue and WrongType.

    Arguments override environment variables. Among the arguments, and likewise among the variables, explicit addresses
    and files override those of a profile. RAFTKV_URL is read only if nothing else names a cluster, so that its login
    goes to no other one. Under pytest's option `raftkv_isolated`, a test cluster replaces the variables' cluster, with
    its TLS settings and its login.
    """
    addresses, in_url = ([], {}) if given is None else arguments.checked_addresses(given)
    options = options | in_url
    is_default = not addresses and options["profile"] in (None, False)
    if FIXTURES.isolation is not None and not (addresses or is_default):
        is_default = not _read("profile", options["profile"])[1]  # such a profile gets the variables' cluster
    if is_default:
        addresses, in_variable = arguments.addresses_in_environment()
        options |= in_variable | in_url
        if FIXTURES.isolation is not None:
            if not FIXTURES.isolation.are_exempt(addresses):
                addresses, of_test = arguments.checked_addresses(FIXTURES.isolated_url())
                options |= _NO_CREDENTIALS | of_test
            FIXTURES.chosen_addresses.update(addresses)
    if not (addresses or _has_addresses(options["profile"]) or arguments.addresses_in_environment()[0]):
        addresses, options = _follow_url(options)
    named = options.pop("profile")
    folder = None
    if named is None and os.environ.get(VARIABLE):
        folder, members = _read(VARIABLE, os.environ[VARIABLE])
        if _is_other_local_cluster(addresses, members):
            folder = None
    elif named not in (None, False):
        folder, members = _read("profile", named)
    if folder is None:
        return Target(addresses or [arguments.DEFAULT_ADDRESS], options, None, is_default)
    if not (addresses or members):
        addresses = arguments.addresses_in_environment()[0]
    if not (addresses or members):
        raise WrongValue(f"the profile {folder} has no addresses; give them as an argument, or in RAFTKV_ADDRESSES")
    files = tls_files_of(folder)
    if options["ca"] is None:
        options["ca"] = files.ca
    if options["cert"] is None and options["key"] is None:
        options |= {"cert": files.cert, "key": files.key}
    return Target(addresses or members, options, folder, is_default, not addresses)


def _has_addresses(profile: object) -> bool:
    """Whether the argument `profile` names a cluster, or else the variable that is its default."""
    if profile is None and os.environ.get(VARIABLE):
        return bool(_read(VARIABLE, os.environ[VARIABLE])[1])
    return profile not in (None, False) and bool(_read("profile", profile)[1])


def _follow_url(options: dict[str, Any]) -> tuple[list[str], dict[str, Any]]:
    """Return the addresses of RAFTKV_URL, and the options, to which the URL adds those that are not given."""
    addresses, in_url = arguments.addresses_in_environment("RAFTKV_URL")
    given = {name: value for name, value in options.items() if value}
    for owner, secret in ("user", "password"), ("cert", "key"):
        if owner in given and given[owner] != in_url.get(owner):
            in_url.pop(secret, None)
    return addresses, options | in_url | given


def addresses_in(profile: Path | None) -> list[str]:
    """Return the profile's addresses, or none if they can't be read, as while the profile is being copied."""
    try:
        return [] if profile is None else _read("profile", profile)[1]
    except WrongValue:
        return []


def _is_other_local_cluster(addresses: list[str], members: list[str]) -> bool:
    """Whether the addresses are those of a local cluster other than the profile's, such as that of a test or of
    `raftkv serve`.

    An address on another machine always gets the profile's TLS, even if the profile lacks it: it may be that of a new
    member or a load balancer.
    """
    are_local = bool(addresses) and all(map(is_loopback, addresses))
    return are_local and {*map(canonical, addresses)}.isdisjoint(map(canonical, members))


def _read(source: str, name: object) -> tuple[Path, list[str]]:
    """Return the profile's folder and its addresses."""
    if not isinstance(name, str | os.PathLike):
        raise WrongType(f"{source} must be the path of a folder, not {type(name).__name__}")
    try:
        # Don't resolve symbolic links: Kubernetes renews a mounted Secret by changing a link.
        folder = parse_path(os.fsdecode(name)).absolute()
    except ValueError as error:
        raise WrongValue(f"{source}: {error}") from None
    path = folder / PROFILE_ADDRESSES
    if has_layout_of_secret(folder) and not os.path.lexists(path):
        return folder, []
    try:
        lines = decoded(read_limited(path, SMALL_FILE_BYTES)).split("\n")
        words = [word for line in lines for word in line.partition("#")[0].replace(",", " ").split()]
        if any(len(word) > _MAX_ADDRESS_LENGTH for word in words):  # the parser's error would quote it in full
            raise ValueError("it has a word that is too long for an address; write one host:port on each line")
        addresses = [address for word in words for address in parse_members([word]).values()]
    except OSError as error:
        advice = "let this program's user read the folder" if isinstance(error, PermissionError) else _ADVICE
        raise WrongValue(f"{source}: {path}: {error.strerror}; {advice}") from None
    except (NotText, AddressError, ValueError) as error:
        raise WrongValue(f"{source}: {path}: {error}") from None
    if not addresses:
        raise WrongValue(f"{source}: {path} has no address; write one host:port on each line")
    return folder, addresses
