"""The program `raftkv cert`, which makes a CA, and certificates for members and users.

Exit status 2: wrong arguments. 1: the command failed, and one line on stderr says why and what to do.
"""

import argparse
import os
import re
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from raftkv.common.system import shell
from raftkv.common.system.text_file import read_limited
from raftkv.tools.certificates import load_ca, new_ca, new_certificate
from raftkv.tools.console.arguments import Parser, path, whole_number
from raftkv.tools.console.program import Failed, exit_status, print_result

_PROGRAM: Final = "raftkv cert"
_CA_NAME: Final = "ca"
_MAX_DAYS: Final = 36500


def main(argv: Sequence[str]) -> int:
    return exit_status(_PROGRAM, lambda: _make(_parser().parse_args(argv)))


def _parser() -> argparse.ArgumentParser:
    parser = Parser(
        prog=_PROGRAM,
        description="Creates TLS certificates, with keys of the curve P-256. It never overwrites a file. A certificate "
        "never expires later than its CA.",
    )
    commands = parser.add_subparsers(required=True, metavar="COMMAND", dest="kind")
    authority = commands.add_parser(
        "authority", help="create the CA (ca.pem and ca.key), which signs all other certificates"
    )
    authority.set_defaults(name=_CA_NAME)
    member = commands.add_parser("member", help="create NAME.pem and NAME.key for a node; no user may have this NAME")
    member.add_argument("name", type=_name, metavar="NAME")
    member.add_argument(
        "hosts", type=_host, nargs="+", metavar="HOST", help="each host name and IP address of the node"
    )
    user = commands.add_parser("user", help="create NAME.pem and NAME.key for a client, which logs in as NAME")
    user.add_argument("name", type=_name, metavar="NAME")
    user.set_defaults(hosts=())
    parser.set_defaults(days=None, dir=Path())
    for command, days in ((parser, "3650 for authority, otherwise 365"), (authority, 3650), (member, 365), (user, 365)):
        command.set_defaults(default_days=days)
        # Without SUPPRESS, a subcommand's default would replace an option that was given before the subcommand.
        add = partial(command.add_argument, default=argparse.SUPPRESS)
        add(
            "--days",
            type=whole_number(1, _MAX_DAYS),
            help=f"number of days for which the certificate is valid (default: {days})",
        )
        add("--dir", type=path, help="the directory for the certificates and keys (default: the current directory)")
    return parser


def _name(text: str) -> str:
    if not text.isprintable() or "/" in text or not 0 < len(text.encode()) <= 64:
        raise argparse.ArgumentTypeError(f"{text!r} is not a name of 1 to 64 bytes without a slash")
    if text == _CA_NAME:
        raise argparse.ArgumentTypeError(f"{text!r} is the name of the CA's files; choose another")
    return text


def _host(text: str) -> str:
    with suppress(ValueError):
        return str(ip_address(text.strip("[]")))
    with suppress(UnicodeError):
        if re.fullmatch(rb"(?![0-9.]+$)(\*\.)?[\w-]+(\.[\w-]+)*", text.removesuffix(".").encode("idna")):
            return text.removesuffix(".")
    raise argparse.ArgumentTypeError(f"{text!r} is not a host name or an IP address, without a port")


def _make(arguments: argparse.Namespace) -> int:
    ca, ca_key = (arguments.dir / f"{_CA_NAME}.{end}" for end in ("pem", "key"))
    cert, key = (arguments.dir / f"{arguments.name}.{end}" for end in ("pem", "key"))
    if arguments.kind == "authority":
        # The name is random, since nodes trust two CAs during a replacement, and tell them apart by their names.
        made = new_ca(f"raftkv authority {os.urandom(4).hex()}", arguments.days or arguments.default_days)
        use = f"nodes and clients need {ca}; keep {ca_key} away from them"
    else:
        try:
            issuer = load_ca(read_limited(ca), read_limited(ca_key))
        except OSError as error:
            raise Failed(f"{error.filename}: {error.strerror}; run `{_PROGRAM} authority`, or give --dir") from None
        except ValueError as error:
            raise Failed(f"{ca} and {ca_key}: {error}; make a new CA in another directory") from None
        made = new_certificate(
            arguments.name, arguments.hosts, min(arguments.days or arguments.default_days, issuer.days_left()), issuer
        )
        use = "a client's options: " + shell.join(["--cacert", str(ca), "--cert", str(cert), "--key", str(key)])
        if arguments.hosts:
            use = f"for {', '.join(arguments.hosts)}\n"
            use += f"the node's settings: TLS_CERT = {cert}, TLS_KEY = {key}, TLS_CA = {ca}"
    _create({key: (made.key_pem(), 0o600), cert: (made.certificate_pem(), 0o644)})
    done = f"made {cert} and {key}, valid until {made.certificate.not_valid_after_utc:%Y-%m-%d}"
    return print_result(f"{done}\n{use}", f"{_PROGRAM}: done, but cannot say so")


def _create(files: Mapping[Path, tuple[bytes, int]]) -> None:
    """Create all files, each with its content and mode, or none."""
    with ExitStack() as undo:
        for name, (content, mode) in files.items():
            try:
                name.parent.mkdir(parents=True, exist_ok=True)
                with open(os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
                    undo.callback(name.unlink)
                    file.write(content)
            except OSError as error:
                advice = "move it away first" if isinstance(error, FileExistsError) else "give another --dir"
                raise Failed(f"{error.filename or name}: {error.strerror}; {advice}") from None
        undo.pop_all()
