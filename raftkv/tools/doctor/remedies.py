"""Writes the commands with which findings end, so that an operator can paste them into a shell."""

__lazy_modules__ = ["raftkv.client.client"]

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from raftkv.client.client import Client
from raftkv.client.internal import cluster_of, settings_of
from raftkv.common.system.shell import can_pass, quote_bytes

_route_options: Final[list[str]] = []
"""Options such as --ssh that every printed command needs. They are global, since ssh tunnels apply to the whole process
and no client knows of them."""


@contextmanager
def commands_with_route(options: Sequence[str]) -> Iterator[None]:
    """Within this block, add options such as --ssh to each command. They must already be quoted for the shell."""
    former = [*_route_options]
    _route_options[:] = options
    try:
        yield
    finally:
        _route_options[:] = former


def with_command(advice: str, client: Client | None, command: str, *names: bytes) -> str:
    """End the advice with a line that runs `command` on the client's cluster, with its login but without a password.

    Applications choose the `names`, so these follow `--`, where they cannot become options. DEL has no options, and
    would take `--` for its key."""
    if not all(map(can_pass, names)):  # a shell would alter the name, and the command would hit another object
        obstacle = "zero byte" if any(b"\0" in name for name in names) else "characters"
        return f"{advice}. Pipe `{command}` and the name into raftkv, since a shell cannot pass the name's {obstacle}."
    connection = [] if client is None else [quote_bytes(os.fsencode(word)) for word in _connection_arguments(client)]
    separator = ["--"] if names and command != "del" else []
    return f"{advice}:\n    " + " ".join(
        ["raftkv", *connection, *_route_options, command, *separator, *map(quote_bytes, names)]
    )


def _connection_arguments(client: Client) -> list[str]:
    access = cluster_of(client).access
    settings = settings_of(client)
    given = access.arguments
    scheme = "https://" if given.get("tls") else ""
    words = [] if access.profile else [scheme + address for address in settings.addresses]
    if settings.profile:
        words += ["--profile", str(settings.profile)]
    for option, name in ("--cacert", "ca"), ("--cert", "cert"), ("--key", "key"):
        if given.get(name) and Path(given[name]).parent != settings.profile:
            words += [option, str(given[name])]
    if given.get("user"):
        words += ["--user", given["user"]]
    if isinstance(given.get("password"), os.PathLike):
        words += ["--password-file", str(given["password"])]
    return words
