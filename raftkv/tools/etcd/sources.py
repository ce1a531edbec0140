"""Reads etcd's flags from the command line and the environment, or from the file of `--config-file`."""

__lazy_modules__ = ["yaml"]

import difflib
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import accumulate
from pathlib import Path
from typing import Final

import yaml

from raftkv.common.system.text_file import SMALL_FILE_BYTES, read_limited
from raftkv.common.system.units import parse_whole
from raftkv.tools.console.arguments import WrongUsage
from raftkv.tools.daemon.etcd_flags import NUMBERS, ROWS, SWITCHES, flag_of, plain_name
from raftkv.tools.daemon.initial_cluster import DEFAULT_NAME

_ASKING: Final = ("h", "help", "version")
_TRUTH: Final = {
    **dict.fromkeys(("1", "t", "true", "y", "yes", "on"), "true"),
    **dict.fromkeys(("0", "f", "false", "n", "no", "off"), "false"),
}
_MAX_DEPTH: Final = 100
_SECTIONS: Final = {
    "client-transport-security": "",
    "peer-transport-security": "peer-",
    "socket-options": "socket-",
    "discovery-config": "",
}
"""A section of the file -> the prefix that turns its keys into the names of flags."""
_RENAMED: Final = {
    "allowed-hostname": "client-cert-allowed-hostname",
    "crl-file": "client-crl-file",
    "peer-allowed-cn": "peer-cert-allowed-cn",
    "peer-allowed-hostname": "peer-cert-allowed-hostname",
}
_OF_KUBERNETES: Final = re.compile(r"ETCD_(\w+_)?(SERVICE_HOST|SERVICE_PORT|PORT)(_\w+)?")
"""Variables that Kubernetes sets in each container, for services whose names begin with etcd."""


@dataclass(slots=True)
class Flags:
    values: dict[str, str] = field(default_factory=dict)
    """A flag's name -> its value, which is never empty. A switch's value is "true" or "false"."""
    spellings: dict[str, str] = field(default_factory=dict)
    """Name -> the flag, variable or key that the user has written."""
    warnings: list[str] = field(default_factory=list)

    @property
    def directory(self) -> Path:
        return Path(self.get("data-dir", f"{self.get('name', DEFAULT_NAME)}.etcd"))

    def get(self, name: str, default: str = "") -> str:
        return self.values.get(name, default)

    def items(self, name: str, default: str = "") -> list[str]:
        """The parts of a value that is a list."""
        return self.get(name, default).replace(",", " ").split()

    def is_set(self, name: str) -> bool:
        return name in self.values and not (name in SWITCHES and self.values[name] == "false")

    def spelling(self, name: str) -> str:
        return self.spellings.get(name, f"--{name}")

    def put(self, name: str, value: str, spelling: str) -> None:
        if value and name in SWITCHES:
            if value.lower() not in _TRUTH:
                raise WrongUsage(f"{spelling} must be true or false, not {value!r}")
            value = _TRUTH[value.lower()]
        elif name in NUMBERS:
            with suppress(ValueError):  # the value has a unit, or its error is reported later
                value = str(parse_whole(value))
        self.values.pop(name, None)
        if value:
            self.values[name] = value
            self.spellings[name] = spelling


def read_flags(words: Sequence[str], environment: Mapping[str, str]) -> Flags:
    """Read the flags from the command line, the environment and --config-file. Raises WrongUsage.

    A flag takes precedence over its variable. If the user asks for "help" or the "version", that is the only flag in
    the result.
    """
    given = list(_split(words))
    if asked := [name for name, _, _ in given if name in _ASKING]:
        return Flags({"version" if asked[0] == "version" else "help": "true"})
    flags = Flags()
    unknown = []
    for variable, value in sorted(environment.items()):
        if (name := flag_of(variable)) in ROWS:
            flags.put(name, value, variable)
        elif name and not _OF_KUBERNETES.fullmatch(variable):
            unknown.append(variable)
    for name, value, spelling in given:
        flags.put(name, value, spelling)
    if path := flags.values.pop("config-file", ""):
        return _replace_by_file(flags, path)
    if unknown:
        flags.warnings.append(f"ignores variables that are no flags of etcd: {', '.join(unknown)}")
    return flags


def _split(words: Sequence[str]) -> Iterator[tuple[str, str, str]]:
    """Yield the name, value and spelling of each flag, by the rules of Go's package `flag`."""
    rest = iter(words)
    for word in rest:
        match = re.fullmatch(r"(--?([^-=][^=]*))(?:=(.*))?", word, re.DOTALL)
        if match is None:
            if word in ("gateway", "grpc-proxy"):
                raise WrongUsage(f"there is no command {word}: let clients connect to the members")
            raise WrongUsage(f"{word!r} is no flag; a switch gets its value as in --flag=false (--help tells more)")
        spelling = match[1]
        name = plain_name(match[2])
        value = match[3]
        if name not in ROWS and name not in _ASKING:
            near = difflib.get_close_matches(name, ROWS, n=1, cutoff=0.8)
            suggestion = f": do you mean --{near[0]}?" if near else ""
            raise WrongUsage(f"unknown flag {spelling}{suggestion} (--help tells more)")
        if value is None:
            value = "true" if name in SWITCHES or name in _ASKING else next(rest, None)
        if value is None:
            raise WrongUsage(f"{spelling} needs a value")
        yield name, value, spelling


def _replace_by_file(others: Flags, path: str) -> Flags:
    flags = _read_file(path)
    ignored = [name for name, value in others.values.items() if value != flags.get(name)]
    for name in ignored:
        if ROWS[name].is_security and (others.is_set(name) or flags.is_set(name)):
            raise WrongUsage(f"{others.spelling(name)} would be ignored, since only {path} counts: move it there")
    if ignored:
        flags.warnings.append(f"only {path} counts, as in etcd, and not: {', '.join(map(others.spelling, ignored))}")
    return flags


def _read_file(path: str) -> Flags:
    # Both loaders leave all values as text. The C loader is preferred: like etcd's parser, which is a port of it, it
    # accepts tabs between words.
    loader = getattr(yaml, "CBaseLoader", yaml.BaseLoader)
    try:
        content = read_limited(Path(path), SMALL_FILE_BYTES)
        # The C loader has no limit on recursion, and would crash. Its parser alone is not recursive.
        steps = (
            isinstance(event, yaml.CollectionStartEvent) - isinstance(event, yaml.CollectionEndEvent)
            for event in yaml.parse(content, loader)
        )
        if any(depth > _MAX_DEPTH for depth in accumulate(steps)):
            raise yaml.YAMLError(f"it has more than {_MAX_DEPTH} levels")
        document, *others = [*filter(None, yaml.load_all(content, loader))] or [{}]
    except OSError as error:
        raise WrongUsage(f"{path}: cannot be read: {error.strerror}") from None
    except (yaml.YAMLError, RecursionError) as error:
        raise WrongUsage(f"{path}: is not valid YAML: {' '.join(str(error).split())}") from None
    if not isinstance(document, dict):
        raise WrongUsage(f"{path}: must have lines such as `name: default`")
    flags = Flags()
    unknown = []
    if others:
        flags.warnings.append(f"only the first document in {path} counts, as in etcd: remove the line --- after it")
    for name, value, key in _entries(document):
        if isinstance(value, list) and all(isinstance(item, str) for item in value):
            value = ",".join(value)
        if value in ("", "~", "null", "Null", "NULL"):
            continue
        if name not in ROWS:
            if "-transport-" in key:  # it may be a misspelled option that requires TLS
                raise WrongUsage(f"{path}: unknown key {key}")
            unknown.append(key)
        elif not isinstance(value, str):
            raise WrongUsage(f"{path}: {key} must be a text or a list of texts")
        else:
            flags.put(name, value, f"{key} in {path}")
    if unknown:
        flags.warnings.append(f"ignores keys in {path} that are no flags of etcd: {', '.join(unknown)}")
    return flags


def _entries(document: Mapping[str, object]) -> Iterator[tuple[str, object, str]]:
    """Yield the name of the flag, the value and the key of each entry, also of those in sections."""
    for key, value in _merged(document).items():
        if key in _SECTIONS and isinstance(value, dict):
            for inner, text in _merged(value).items():
                name = _SECTIONS[key] + inner
                yield _RENAMED.get(name, name), text, f"{key}.{inner}"
        else:
            yield plain_name(key), value, key


def _merged(mapping: Mapping[str, object]) -> dict[str, object]:
    """Resolve YAML's `<<: *anchor`, with which both sections for TLS can share their files."""
    shared = mapping.get("<<")
    if not isinstance(shared, dict):
        return dict(mapping)
    return _merged(shared) | {key: value for key, value in mapping.items() if key != "<<"}
