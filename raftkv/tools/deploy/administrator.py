"""How `raftkv init` and `raftkv app add` log in as root: with the folder of `raftkv setup`, or with the files of
another CA."""

import argparse
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple

from raftkv.client.access.fixtures import FIXTURES
from raftkv.client.access.layout import ADMIN, DESCRIPTION, is_from_setup, tls_files_of
from raftkv.client.access.profile import VARIABLE, choose_target
from raftkv.client.errors import WrongValue
from raftkv.common.rpc.tls.der import issuer_of, parse_pem
from raftkv.common.system.text_file import read_limited
from raftkv.tools.console.arguments import WrongUsage, from_variable, path
from raftkv.tools.console.program import Failed
from raftkv.tools.deploy.folder import locked, read_description

_FILES: Final = {"ca": "cacert", "cert": "cert", "key": "key"}
"""An argument of the client -> its option."""


class Administrator(NamedTuple):
    addresses: list[str]
    options: dict[str, Any]
    """The client's arguments for TLS."""
    folder: Path | None
    """DIR/admin; None if the cluster has no folder of `raftkv setup`."""


def add_administrator(parser: argparse.ArgumentParser) -> None:
    """Add the options that `as_administrator` reads."""
    add = parser.add_argument_group(
        "root's certificate",
        f"Give a profile, or the three files. The variables {VARIABLE}, RAFTKV_CACERT, RAFTKV_CERT and RAFTKV_KEY are "
        "the defaults.",
    ).add_argument
    add(
        "--profile",
        type=path,
        metavar="FOLDER",
        help=f"the folder DIR/{ADMIN} of `raftkv setup`, or one with tls.crt, tls.key and ca.crt",
    )
    add("--cacert", type=path, metavar="FILE", help="the CA of the nodes' certificates")
    add("--cert", type=path, metavar="FILE", help="a certificate with the common name root")
    add("--key", type=path, metavar="FILE", help="its private key")


@contextmanager
def as_administrator(arguments: argparse.Namespace, addresses: str | Sequence[str] | None) -> Iterator[Administrator]:
    """Find the members and root's files, and lock the folder of `raftkv setup` if there is one. Raises Failed and
    WrongUsage."""
    variables = {name: text for name, text in os.environ.items() if text}
    files = {name: getattr(arguments, option) for name, option in _FILES.items()}
    profile = arguments.profile or (None if files["cert"] else from_variable("profile", path, variables))
    if FIXTURES.isolation is not None and profile and not (arguments.profile or addresses):
        raise WrongUsage(f"under pytest's raftkv_isolated, {VARIABLE} may not choose the cluster: give --profile")
    if profile is None:
        files = {name: files[name] or from_variable(option, path, variables) for name, option in _FILES.items()}
        if files["cert"] is None:
            raise WrongUsage(
                f"name the administrator's folder with --profile DIR/{ADMIN}, or in {VARIABLE}; with your own CA, give "
                "--cacert, --cert and --key"
            )
        if not (addresses or variables.keys() & {"RAFTKV_ADDRESSES", "RAFTKV_URL"}):
            raise WrongUsage("give the address of a member, or set RAFTKV_ADDRESSES")
    folder = _folder_of_setup(profile, files["cert"])
    try:
        target = choose_target(addresses or None, {**files, "profile": profile or False})
    except WrongValue as error:
        raise Failed(str(error)) from None
    found = Administrator(target.addresses, target.options, folder)
    if folder is None:
        yield found
        return
    with locked(folder):
        yield found


def _folder_of_setup(profile: Path | None, certificate: Path | None) -> Path | None:
    """Return the profile if it is DIR/admin, and None if root's certificate is of another CA.

    A certificate of `raftkv setup` works only with its folder, since that remembers the cluster and its certificates.
    """
    if profile is not None and os.path.lexists(profile / DESCRIPTION):
        read_description(profile)  # fail before taking the lock
        return profile
    if certificate is None and profile is not None:
        certificate = tls_files_of(profile).cert
        if not os.path.lexists(certificate):
            raise Failed(
                f"{profile} has neither {DESCRIPTION} nor tls.crt; name the folder DIR/{ADMIN} that `raftkv setup DIR` "
                "has written, or one with root's tls.crt, tls.key and ca.crt"
            )
    if certificate is not None and _is_from_setup(certificate):
        raise Failed(
            f"{certificate} is from `raftkv setup`, but {DESCRIPTION} is missing; give the folder that has it, with "
            f"--profile DIR/{ADMIN}"
        )
    return None


def _is_from_setup(certificate: Path) -> bool:
    try:
        return any(is_from_setup(issuer_of(each)) for each in parse_pem(read_limited(certificate)))
    except OSError:
        return False  # the client names the cause
