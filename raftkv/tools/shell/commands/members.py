"""The actions of the command MEMBER."""

import sys
from contextlib import suppress

from raftkv.client.administration import ClusterMember
from raftkv.client.client import Client, NotApplied
from raftkv.client.internal import add_new_member
from raftkv.tools.console.words import UsageError, shown, to_text


def add_member(client: Client, word: bytes) -> str:
    id, address = _id_and_address("ADD", word)
    try:
        # If the id is already a member's, the leader decides whether ADD moves that member or is only repeated.
        add_new_member(client, id, address)
    except NotApplied as error:
        if error.code != "FAILED_PRECONDITION" or _find(client, id) is None:
            raise
        client.add_member(id, address)
        note = f"{str(error).partition('; ')[0]}, so MEMBER ADD has moved it to {address}"
        with suppress(OSError):
            print(f"({note}; for a new member, undo that with MEMBER MOVE, and use a free id)", file=sys.stderr)
    return "OK"


def preview_addition(client: Client, word: bytes) -> str:
    id, address = _id_and_address("ADD", word)
    if (member := _find(client, id)) is None or (present := member.member_address or member.address) == address:
        return ""
    return f"Member {id} exists already ({present}). This adds no member, but moves that one to {address}"


def move_member(client: Client, word: bytes) -> str:
    id, address = _id_and_address("MOVE", word)
    if _find(client, id) is None:
        raise NotApplied(f"there is no member {id}; nothing was done", "FAILED_PRECONDITION")
    client.add_member(id, address)
    return "OK"


def remove_member(client: Client, word: bytes) -> str:
    client.remove_member(_member_id(to_text(word)))
    return "OK"


def _find(client: Client, id: int) -> ClusterMember | None:
    return next((member for member in client.members() if member.id == id), None)


def _id_and_address(command: str, word: bytes) -> tuple[int, str]:
    id, separator, address = to_text(word).partition("=")
    if not separator:
        raise UsageError(f"expected MEMBER {command} id=address")
    return _member_id(id), address


def _member_id(text: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) < 20):
        raise UsageError(f"{shown(text)} is not a member's id: an id is a whole number from 1 on")
    return int(text)
