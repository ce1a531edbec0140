"""Parses command-line arguments, for all programs."""

import argparse
import re
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from shlex import quote
from typing import Any, Final, NoReturn

from raftkv.common.system.paths import parse_path
from raftkv.common.system.shell import syntax_advice
from raftkv.common.system.units import parse_seconds
from raftkv.compiling import IS_COMPILED
from raftkv.version import __version__

SET_ADDRESSES: Final = "raftkv set-addresses"
LIKE_AN_ADDRESS: Final = re.compile(r"(https?://)?[^\s/]+:[0-9]+")


class WrongUsage(ValueError):
    """The arguments or environment variables are invalid. The text is one line. The program exits with status 2."""


class Parser(argparse.ArgumentParser):
    """An argument parser that raises WrongUsage where argparse would print the whole usage and exit."""

    def error(self, message: str) -> NoReturn:
        raise WrongUsage(f"{message} ({syntax_advice(sys.argv[1:]) or '--help tells more'})")


class Paragraphs(argparse.HelpFormatter):
    """Wraps each paragraph of a description or an epilog separately. argparse would join them into one."""

    def _fill_text(self, text: str, width: int, indent: str) -> str:
        fill = super()._fill_text
        return "\n\n".join(fill(paragraph, width, indent) for paragraph in text.split("\n\n"))


def program_name() -> str:
    """The name with which the user has started the program `raftkv`."""
    name = Path(sys.argv[0]).name.removesuffix(".exe")
    return "raftkv" if name in ("", "__main__.py") else name


def version() -> str:
    """This program's version. It ends in "(compiled)" if the package has compiled modules (setup.py)."""
    return f"{__version__} (compiled)" if IS_COMPILED else __version__


def member_id(text: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) < 20 and int(text)):
        raise argparse.ArgumentTypeError(f"{text!r} is not a whole number from 1 on")
    return int(text)


def whole_number(low: int, high: int) -> Callable[[str], int]:
    def parse(text: str) -> int:
        if not (text.isascii() and text.isdigit() and len(text) < 20 and low <= int(text) <= high):
            raise argparse.ArgumentTypeError(f"{text!r} is not a whole number from {low} to {high}")
        return int(text)

    return parse


def seconds(text: str) -> float:
    try:
        return parse_seconds(text)
    except ValueError:
        raise argparse.ArgumentTypeError(f"{text!r} is not a time, as in 10 (seconds) or 500ms") from None


def path(text: str) -> Path:
    try:
        return parse_path(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def from_variable(name: str, parse: Callable[[str], Any], environment: Mapping[str, str]) -> Any:
    """The value of an argument's environment variable; None if it is not set. Raises WrongUsage."""
    variable = f"RAFTKV_{name.upper()}"
    try:
        return parse(environment[variable]) if variable in environment else None
    except argparse.ArgumentTypeError as error:
        raise WrongUsage(f"{variable}: {error}") from None


def default_directory(member: int) -> Path:
    """The data directory of a node for which the user names none."""
    return Path("data", f"node-{member}")


def check_is_member(member: int, members: Mapping[int, str]) -> None:
    """Raise WrongUsage unless the id is among the members."""
    if member not in members:
        ids = ", ".join(map(str, sorted(members)))
        raise WrongUsage(f"node {member} is not one of the members that are given ({ids})")


# ---- ssh -------------------------------------------------------------------------------------------------------------


def add_ssh(parser: argparse.ArgumentParser) -> None:
    """Add the options with which a command reaches the members through ssh (deploy/ssh/tunnels.py)."""
    group = parser.add_argument_group(
        "if the machines are reachable only through ssh", "`raftkv apply --help` explains the details."
    )
    group.add_argument("--ssh", action="store_true", help="connect to each member through ssh to its machine")
    group.add_argument(
        "--ssh-user",
        metavar="NAME",
        help="like --ssh, but log in as this user (default: the User in your ssh configuration, or else root)",
    )


def ssh_options(is_on: bool, user: str | None) -> list[str]:
    """Return --ssh or --ssh-user as words of a shell command, or no words if ssh is not used."""
    return ["--ssh-user", quote(user)] if user else ["--ssh"] * is_on


# ---- TLS and users ---------------------------------------------------------------------------------------------------


def add_access(parser: argparse.ArgumentParser) -> None:
    """Add the options for TLS and users. Most have the same names as in etcdctl."""
    variables = "RAFTKV_CACERT, RAFTKV_CERT, RAFTKV_KEY, RAFTKV_USER, RAFTKV_PASSWORD and RAFTKV_PASSWORD_FILE"
    group = parser.add_argument_group("TLS and users", f"Environment variables for these options:\n{variables}.")
    group.add_argument(
        "--profile",
        type=path,
        metavar="FOLDER",
        help="folder with the cluster's addresses and TLS files (default: RAFTKV_PROFILE)",
    )
    group.add_argument("--cacert", type=path, metavar="FILE", help="use TLS, and trust the CAs in this file")
    group.add_argument("--cert", type=path, metavar="FILE", help="the client's certificate")
    group.add_argument("--key", type=path, metavar="FILE", help="the private key of the client's certificate")
    group.add_argument(
        "--user", metavar="NAME[:PASSWORD]", help="log in as this user; prompts for the password if none is given"
    )
    group.add_argument(
        "--password", help="the user's password; other users of this machine can see it, so prefer --password-file"
    )
    group.add_argument(
        "--password-file", type=path, metavar="FILE", help="read the password from the first line of this file"
    )


def access_in(
    arguments: argparse.Namespace, environment: Mapping[str, str], ask: Callable[[str], str]
) -> dict[str, Any]:
    """Return the keyword arguments of `Client` for TLS and users. If a user is given without a password, `ask(user)`
    returns the password. Raises WrongUsage."""
    kinds: dict[str, Callable[[str], Any]] = {"user": str, "password": str}
    kinds |= dict.fromkeys(("cacert", "cert", "key", "password_file"), path)
    not_empty = {variable: text for variable, text in environment.items() if text}
    # --profile overrides the variables for TLS and the user. Only the variables for the password still apply.
    if arguments.profile:
        not_empty = {variable: text for variable, text in not_empty.items() if variable.startswith("RAFTKV_PASSWORD")}
    given = {name: getattr(arguments, name) or from_variable(name, parse, not_empty) for name, parse in kinds.items()}
    access = {"ca": given["cacert"], "cert": given["cert"], "key": given["key"]}
    if arguments.profile:
        access["profile"] = arguments.profile
    if given["user"]:
        user, has_password, password = given["user"].partition(":")
        option = arguments.password or arguments.password_file
        if not has_password or (option and not arguments.user):  # an option has priority over a variable
            password = option
        access |= {"user": user, "password": password or given["password"] or given["password_file"] or ask(user)}
    return access
