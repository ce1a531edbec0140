"""Reads the operator's settings: those of one machine, and those that all share. All functions raise Failed."""

import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from raftkv.common.system.text_file import NotText, decoded
from raftkv.server.config.sources import mistake_in
from raftkv.tools.console.program import Failed
from raftkv.tools.deploy.folder import Description, Machine, read_file

COMMON: Final = "common.env"
EMPTY_COMMON: Final = """\
# Settings for all machines, one on each line, as in RAFTKV_LEASES=off.
# They are copied into each node.env, above the machine's own.
"""
EMPTY_COMMON_OF_PODS: Final = """\
# Settings for all pods, one on each line, as in RAFTKV_LEASES=off.
# `raftkv setup` copies them into the manifests, where your own edits take precedence.
"""
PEER_LISTS: Final = ("RAFTKV_MEMBERS", "RAFTKV_JOIN")
"""The settings that list a node's peers. A node has one of them, and needs it only at its start."""
_ASSIGNMENT: Final = re.compile(r"(?m)^[ \t]*(?:export +)?(\w+)[ \t]*=[ \t]*(.*?)[ \t]*$", re.ASCII)


def text_of(content: bytes, name: object = "a file of settings") -> str:
    """Decode the content of the file `name`, and give it Unix line endings."""
    try:
        return decoded(content)
    except NotText as error:
        raise Failed(f"{name} {error}; save it in UTF-8") from None


def with_unix_line_ends(content: bytes) -> bytes:
    """Replace CRLF, which git may have written, by LF. Content that is not UTF-8, such as DER, stays as it is."""
    try:
        return content.decode().replace("\r\n", "\n").encode()
    except UnicodeDecodeError:
        return content


def read_text(path: Path) -> str:
    """Read a file that the operator may have edited, as `text_of` does."""
    return text_of(read_file(path), path)


def effective_lines(content: bytes) -> list[str]:
    """Return the lines of a unit, a manifest or a file of variables, without comments and blank lines."""
    return [line.rstrip() for line in text_of(content).splitlines() if line.strip()[:1] not in ("", "#", ";")]


def assignments(text: str) -> set[tuple[str, str]]:
    """Return the names and unquoted values in a file of variables."""
    return {(key, value.strip("\"'")) for key, value in _ASSIGNMENT.findall(text)}


def common_lines(directory: Path) -> Iterator[str]:
    """Yield the settings of common.env, in the spelling that both systemd and Compose accept."""
    path = directory / COMMON
    for number, line in enumerate(read_text(path).splitlines() if path.is_file() else (), 1):
        if not line.strip() or line.lstrip().startswith(("#", ";")):
            continue
        if not (found := _ASSIGNMENT.fullmatch(line)) or not found[2].expandtabs().isprintable():
            raise Failed(f"{path}: line {number} is no setting; write RAFTKV_KEY=value, in UTF-8")
        if found[1] in ("RAFTKV_ID", "RAFTKV_NAME", *PEER_LISTS):
            raise Failed(f"{path}: {found[1]} differs between the machines; delete line {number}")
        yield f"{found[1]}={found[2]}"


def mistaken_settings(
    directory: Path, cluster: Description, read: Callable[[Path], bytes] = read_file
) -> Iterator[str]:
    """Describe each setting of the machines with an unknown name or an invalid value.

    These are only warnings, since a machine may have another version. `read` returns an up-to-date node.env.
    """

    def mistakes(text: str) -> Iterator[str]:
        for key, value in dict(_ASSIGNMENT.findall(text)).items():
            # Unlike systemd, Compose allows comments after values, and expands variables.
            if cluster.form == "compose":
                value = value.partition(" #")[0].rstrip()
                if "$" in value:
                    continue
            if mistake := mistake_in(key, value.strip("\"'")):
                yield mistake

    common = [*mistakes("\n".join(common_lines(directory)))]
    yield from (f"{directory / COMMON}: {each}" for each in common)
    for path in (directory / machine.name / "node.env" for machine in cluster.members):
        yield from (f"{path}: {each}" for each in mistakes(text_of(read(path), path)) if each not in common)


def missing_settings(directory: Path, cluster: Description, machine: Machine) -> Iterator[str]:
    """Describe each setting that all earlier machines have, but this one lacks.

    This includes a setting that the other machines assign a second time, to override a generated line.
    """

    def counted(each: Machine) -> set[tuple[str, int]]:
        path = directory / each.name / "node.env"
        keys = [key for key, _ in _ASSIGNMENT.findall(read_text(path))] if path.exists() else []
        return {(key, keys[:at].count(key)) for at, key in enumerate(keys) if key not in PEER_LISTS}

    others = [counted(each) for each in cluster.members if each.id < machine.id]
    shared = {key for key, _ in set.intersection(*others) - counted(machine)} if others else set()
    for key in sorted(shared - {line.partition("=")[0] for line in common_lines(directory)}):
        yield f"{machine.name} lacks the {key} that all other machines have. To share it, put it into {COMMON}."
