"""The commands USER, ROLE and AUTH, for users and their rights."""

__lazy_modules__ = ["getpass", "raftkv.client.users"]

import re
import sys
from collections.abc import Sequence
from getpass import getpass
from typing import Final, get_args

from raftkv.client.arguments import NO_END, range_of_prefix
from raftkv.client.client import Client
from raftkv.client.users import Permission, Rights
from raftkv.tools.console import words
from raftkv.tools.console.startup import leave_ctrl_c
from raftkv.tools.console.streams import is_terminal
from raftkv.tools.console.words import UsageError, shown, to_text
from raftkv.tools.shell.responses import NameLines, Value

_OTHER_NAMES: Final = {
    **{"PASSWD": "PASSWORD", "DELETE": "REMOVE", "DEL": "REMOVE", "GET": "LIST"},
    **{"GRANT-ROLE": "GRANT", "REVOKE-ROLE": "REVOKE", "GRANT-PERMISSION": "ALLOW", "REVOKE-PERMISSION": "FORBID"},
    **{"ENABLE": "ON", "DISABLE": "OFF"},
}
"""Other names of the actions. All except DEL are etcdctl's."""


def user(client: Client, action: bytes = b"", *given: bytes, no_password: bool = False) -> Value:
    users = client.users
    match _name_of(action), [*map(to_text, given)]:
        case "ADD", [word] if no_password and ":" not in word:
            users.add(word, no_password=True)
        case _ if no_password:
            raise UsageError("--no-password belongs to USER ADD name, without a password")
        case "ADD", [word]:
            name, _, password = word.partition(":")
            users.add(name, password)
        case "PASSWORD", [word]:
            name, _, password = word.partition(":")
            users.set_password(name, password)
        case "GRANT", [name, role]:
            users.grant(name, role)
        case "REVOKE", [name, role]:
            users.revoke(name, role)
        case "REMOVE", [name]:
            users.remove(name)
        case "LIST", []:
            return NameLines(_line(name, *roles) for name, roles in users.all().items())
        case _:
            raise _unknown("USER")
    return "OK"


def role(client: Client, action: bytes = b"", *given: bytes, prefix: bool = False, from_key: bool = False) -> Value:
    users = client.users
    match _name_of(action), given:
        case "ADD", [name]:
            users.add_role(to_text(name))
        case "ALLOW", [name, rights, key, *end] if len(end) < 2:
            for known in get_args(Rights):
                if to_text(rights).lower() == known:
                    users.allow(to_text(name), known, **_range(key, end, prefix, from_key))
                    return "OK"
            raise UsageError(f"expected read, write or readwrite, not {shown(to_text(rights))}")
        case "FORBID", [name, key, *end] if len(end) < 2:
            users.forbid(to_text(name), **_range(key, end, prefix, from_key))
        case "REMOVE", [name]:
            users.remove_role(to_text(name))
        case "LIST", []:
            roles = users.roles().items()
            return NameLines(
                line for name, rights in roles for line in ([_right(name, each) for each in rights] or [_line(name)])
            )
        case _:
            raise _unknown("ROLE")
    return "OK"


def authentication(client: Client, action: bytes = b"", force: bool = False) -> Value:
    match _name_of(action):
        case "ON":
            client.users.enable(force=force)
        case "OFF":
            client.users.disable(force=force)
        case _ if force:
            raise UsageError("--force belongs to AUTH ON and AUTH OFF")
        case "STATUS":
            return client.users.is_enabled()
        case _:
            raise _unknown("AUTH")
    return "OK"


def _name_of(action: bytes) -> str:
    name = to_text(action).upper()
    return _OTHER_NAMES.get(name, name)


def _range(key: bytes, end: Sequence[bytes], is_prefix: bool, has_no_end: bool) -> dict[str, bytes | None]:
    if len(end) + is_prefix + has_no_end > 1:
        raise UsageError("give only one of end, --prefix and --from-key")
    if is_prefix:
        return {"prefix": key}
    return {"key": key, "end": NO_END if has_no_end else end[0] if end else None}


def _unknown(command: str) -> UsageError:
    return UsageError(f"there is no such action, or it does not take these words: HELP {command} lists the actions")


def _right(role: str, permission: Permission) -> bytes:
    """A right as it is typed after ROLE ALLOW."""
    key, end = map(to_text, (permission.key, permission.end))
    if (permission.key, permission.end) == (b"\0", b"\0"):
        key = ""
        end = "--prefix"
    elif permission.end and range_of_prefix(permission.key) == (permission.key, permission.end):
        end = "--prefix"
    elif permission.end == NO_END:
        end = "--from-key"
    return _line(role, permission.rights, key, *([end] if end else []))


def _line(*given: str) -> bytes:
    return words.to_bytes(" ".join(words.quoted(word) if words.needs_quotes(word) else word for word in given))


# ---- passwords -------------------------------------------------------------------------------------------------------


def has_password(text: str) -> bool:
    """Whether one of the lines may contain a password, so that the text must not get into the prompt's history file."""
    return re.search(r"^[^\w\n]*USER\W.*:", text, re.IGNORECASE | re.MULTILINE) is not None


def add_password(given: tuple[bytes, ...], no_password: bool = False) -> tuple[bytes, ...]:
    """Ask for the password if the words after USER need one and have none. Raises UsageError."""
    if no_password or len(given) != 2 or _name_of(given[0]) not in ("ADD", "PASSWORD") or b":" in given[1]:
        return given
    name = to_text(given[1])
    password = ask_password(f"new password of {name}: ")
    if not password:
        other = ", or add --no-password for a login by certificate" if _name_of(given[0]) == "ADD" else ""
        raise UsageError(f"no password is given for user {name}: in a script, write {name}:password{other}")
    if ask_password("once more: ") != password:
        raise UsageError("you have typed two different passwords")
    return given[0], given[1] + b":" + words.to_bytes(password)


def ask_password(question: str) -> str:
    """Ask on the terminal, which does not show what is typed. Returns an empty text if there is no terminal, or the
    user types nothing. Call this in the main thread only: Ctrl-C raises KeyboardInterrupt only there, and `getpass`
    then makes the terminal show typed text again."""
    if sys.stdin is None or not is_terminal(sys.stdin):
        return ""
    leave_ctrl_c()
    try:
        return getpass(question)
    except EOFError, KeyboardInterrupt:
        print(file=sys.stderr)
        return ""
