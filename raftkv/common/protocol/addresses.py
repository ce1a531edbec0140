"""Parses and compares the addresses of members, and parses the list of members on a command line."""

import re
import socket
from collections.abc import Mapping, Sequence
from ipaddress import IPv6Address, ip_address
from itertools import chain
from typing import Final

RANGE: Final = re.compile(r"\{(0|[1-9][0-9]{0,5})\.\.(0|[1-9][0-9]{0,5})\}")
"""Several addresses in one word, as in `kv-{0..2}.kv:50051`. Some shells expand it before the program sees it."""
_MAX_IN_RANGE: Final = 100


class AddressError(ValueError):
    """An address or a list of members is invalid. The message is one line, for the user who typed the address."""


def canonical(address: str) -> str:
    """The canonical spelling of an address: `vm:1` for `VM.:1`, `[::1]:1` for `[0::1]:1`, `127.0.0.1:1` for
    `localhost:1`. Use it only to compare addresses: files, messages and output keep them as they were typed. Text that
    is not an address is returned unchanged."""
    host, separator, port = address.rpartition(":")
    if not separator:
        return address
    try:
        if host.startswith("["):
            return f"[{IPv6Address(host[1:-1])}]:{port}"
        name = host.encode("idna").decode().lower().removesuffix(".")
    except ValueError:
        return address
    try:
        return f"{socket.inet_ntoa(socket.inet_aton('127.0.0.1' if name == 'localhost' else name))}:{port}"
    except OSError:
        return f"{name}:{port}"


def are_same(some: Mapping[int, str], others: Mapping[int, str]) -> bool:
    """Whether two lists have the same members at the same addresses."""
    return {m: canonical(address) for m, address in some.items()} == {m: canonical(a) for m, a in others.items()}


def known_spelling(address: str, known: Mapping[int, str]) -> str:
    """Return the address as it is spelled in `known`, or unchanged if it is not there. Membership changes need this,
    because raft/configuration.py compares addresses as text."""
    return next((text for text in known.values() if canonical(text) == canonical(address)), address)


def parse_members(words: Sequence[str]) -> dict[int, str]:
    """Parse the members on a command line: the address of each member, by id.

    The k-th word is `host:port` of member k, or `id=host:port`. An IPv6 host stands in brackets. A word with a range
    (`RANGE`) stands for several words. Raises AddressError.
    """
    members: dict[int, str] = {}
    found: set[str] = set()
    for position, word in enumerate(chain.from_iterable(map(_expand, words)), start=1):
        left, separator, right = word.rpartition("=")
        member_id = _parse_member_id(left, word) if separator else position
        if member_id in members:
            raise AddressError(f"member {member_id} is given twice: as {members[member_id]} and as {right}")
        check_address(right)
        if canonical(right) in found:
            raise AddressError(f"address {right} is given twice: each member needs one of its own")
        found.add(canonical(right))
        members[member_id] = right
    if not members:
        raise AddressError("no member's address is given")
    return members


def check_address(address: str, needs_host: bool = True) -> None:
    """Raises AddressError if the text is not `<host>:<port>`. Without `needs_host`, `:<port>` is valid too: a node can
    listen there."""
    match = re.fullmatch(r"(\[[\w:.%-]+\]|(?:[\w.-]|[^\x00-\x7f\s])*):(0|[1-9][0-9]*)", address)
    if match is None or (needs_host and not match[1]):
        raise AddressError(
            f"{address!r} is not of the form <host>:<port>, as in 127.0.0.1:50051 or [::1]:50051{_correction(address)}"
        )
    if len(match[2]) > 5 or not 1 <= int(match[2]) <= 65535:
        raise AddressError(f"{address!r}: a port lies between 1 and 65535")
    try:
        if match[1].startswith("["):
            IPv6Address(match[1][1:-1])
        else:
            match[1].encode("idna")  # `socket` would do this later, and raise the same UnicodeError
    except UnicodeError:
        raise AddressError(
            f"{address!r}: a part of the host is empty or longer than 63 bytes, or has characters "
            "that no host name can have"
        ) from None
    except ValueError as error:
        raise AddressError(f"{address!r}: not an IPv6 address ({error})") from None


def _expand(word: str) -> list[str]:
    match = RANGE.search(word)
    if match is None:
        return [word]
    numbers = range(int(match[1]), int(match[2]) + 1)
    if not 0 < len(numbers) <= _MAX_IN_RANGE:
        raise AddressError(f"{word!r}: {match[0]} must stand for 1 to {_MAX_IN_RANGE} numbers, as {{0..2}} does")
    return [f"{word[: match.start()]}{number}{word[match.end() :]}" for number in numbers]


def check_reachable(members: Mapping[int, str]) -> None:
    """Refuse wildcard addresses such as 0.0.0.0, to which other members can't connect. Raises AddressError."""
    for member, address in members.items():
        if is_wildcard(address):
            raise AddressError(
                f"{address} means every address of a machine, so other machines can't connect to it: give the "
                f"address at which the others reach member {member}, as in 10.0.0.{min(member, 254)}:50051; "
                "to listen on every address, start that member with --listen :<port>"
            )


def is_wildcard(address: str) -> bool:
    """Whether the host of the address is 0.0.0.0 or [::], in any spelling."""
    host = canonical(address).rpartition(":")[0].strip("[]")
    return host in ("0.0.0.0", "::")


def is_numeric(address: str) -> bool:
    """Whether the host of the address is an IP address, and so means the same on all machines."""
    try:
        ip_address(canonical(address).rpartition(":")[0].strip("[]"))
    except ValueError:
        return False
    return True


def is_loopback(address: str) -> bool:
    """Whether the address can be reached only from its own machine. A host name is not resolved."""
    try:
        return ip_address(canonical(address).rpartition(":")[0].strip("[]")).is_loopback
    except ValueError:
        return False


def _parse_member_id(text: str, word: str) -> int:
    if not re.fullmatch(r"[0-9]{1,19}", text) or not 0 < int(text) < 2**63:
        raise AddressError(f"{word!r} is not <id>=<address> with an id from 1 on")
    return int(text)


def _correction(address: str) -> str:
    """Return advice to append to the error for an address in another program's syntax, such as a URL; empty if there is
    none."""
    if "://" in address:
        return f"; leave out {address.partition('://')[0]}://"
    if "," in address:
        return "; give the addresses separately, not joined by a comma"
    id, separator, rest = address.partition("@")
    return f"; a member's id is given as in {id}={rest}" if separator else ""
