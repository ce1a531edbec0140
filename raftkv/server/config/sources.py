"""Reads the settings of a node. The environment takes precedence over the file, and the file over the defaults.

The variable of a setting is its key with the prefix RAFTKV_, as in RAFTKV_MAX_SESSIONS. An unknown variable with this
prefix is refused, as an unknown key in the file is, because it is most likely a misspelled setting. But other programs
use the prefix too, and Kubernetes sets variables such as RAFTKV_PORT=tcp://10.0.0.1:50051 in each container for a
service named raftkv: these are ignored.
"""

__lazy_modules__ = ["difflib"]

import configparser
import difflib
import re
import string
from collections.abc import Collection, Mapping
from io import BytesIO
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote, unquote

from raftkv.common.system.text_file import SMALL_FILE_BYTES, NotText, has_foreign_bytes, read_limited, read_lines
from raftkv.server.config import fields
from raftkv.server.config.fields import ConfigError
from raftkv.server.config.node_config import FIELDS, NodeConfig

DEFAULT_FILE: Final = Path("config.ini")
"""The file in the current directory that is read if the user names none."""
PREFIX: Final = "RAFTKV_"
OTHER_VARIABLES: Final = re.compile(
    "PROFILE|ADDRESSES|CACERT|CERT|KEY|USER|PASSWORD(_FILE)?"  # read by the client, `raftkv`
    "|URL"  # the manual's examples for frameworks
    "|(LOCK|ELECTION)(_KEY|_TOKEN)?|LEASE"  # set for programs that LOCK, ELECT and LEASE run
    "|MACHINE_(TIMEOUT|RESTARTS)"  # what `raftkv apply` tells install.sh
    "|COMPILE|OPTIMIZE|BASE_PORT|START_SECONDS|LONG_TESTS|SEED|INTERRUPTS|NEMESIS_.+"  # for builds, scripts and tests
)
"""The variables of other programs than the node, without the prefix."""
ARGUMENTS: Final = frozenset({"ID", "MEMBERS", "JOIN", "CONFIG", "DATA_DIR", "LOG_LEVEL"})
"""The variables that supply missing arguments of `raftkv-node`, without the prefix."""
_QUOTED: Final = re.compile(r"""(?P<key>\s*\w+\s*[=:]\s*)(["'])(?P<value>((?!\2).)*)\2\s*([#;].*)?""")
_OF_KUBERNETES: Final = re.compile(
    r"(\w+_)?(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT_\d+_(TCP|UDP|SCTP)(_PROTO|_PORT|_ADDR)?)=.*|(\w+_)?PORT=\w+://.*"
)


def load_config(path: Path | None = None, environment: Mapping[str, str] | None = None) -> NodeConfig:
    """Read the settings from `environment` (None: no variables) and from the file at `path`. If `path` is None, read
    ./config.ini if it exists.

    Raises ConfigError, whose text names the file, or the variable.
    """
    if path is None and DEFAULT_FILE.exists():
        path = DEFAULT_FILE
    settings: dict[str, Any] = {}
    try:
        if path is not None:
            settings = {key.lower(): _parse(key, written) for key, written in _read(path).items()}
    except ConfigError as e:
        raise ConfigError(f"{path}: {e}") from None
    given = _parse_variables(environment or {})
    try:
        return _config_of(settings | given)
    except ConfigError as e:
        variables = [PREFIX + name.upper() for name in _causes(e, settings, given)]
        raise ConfigError(e.problem if variables else f"{path}: {e}", variables) from None


def _causes(error: ConfigError, settings: dict[str, Any], given: dict[str, Any]) -> list[str]:
    """Return the names of the settings in `given` without which this error would not occur."""
    for name in sorted(given):
        others = {other: value for other, value in given.items() if other != name}
        try:
            _config_of(settings | others)
        except ConfigError as e:
            given = others if e.args == error.args else given
    return sorted(given)


def parse_config(settings: Mapping[str, object]) -> NodeConfig:
    """Check settings that a program gives, with the keys and values of the file. Raises ConfigError."""
    return _config_of({key.lower(): _parse(key, str(value)) for key, value in settings.items()})


def _config_of(settings: dict[str, Any]) -> NodeConfig:
    """Build the configuration from parsed settings.

    If they limit the history's size but set no HISTORY_RETENTION, all revisions that fit into the limit are kept.
    """
    if settings.keys() & {"max_history_bytes", "max_history_revisions"} and "history_retention" not in settings:
        settings = {"min_history_bytes": fields.Derived(fields.TIB), **settings}
    return NodeConfig(**settings)


def list_settings() -> str:
    """A line for each setting: the key, its default, and a few words."""
    return "\n".join(f"  {name.upper():28}{fields.show(f):8} {f.metadata['words']}" for name, f in FIELDS.items())


def _parse_variables(environment: Mapping[str, str]) -> dict[str, Any]:
    """The settings in the environment, by the name of their field."""
    settings = {}
    for variable, written in environment.items():
        key = variable.removeprefix(PREFIX)
        if key == variable or key in ARGUMENTS or _is_for_another_program(key, written):
            continue
        if key.lower() in FIELDS and key.isupper():
            settings[key.lower()] = fields.parse(variable, FIELDS[key.lower()], written)
        elif not _OF_KUBERNETES.fullmatch(f"{key}={written}"):
            raise ConfigError(f"unknown variable {variable}{_suggestion(key, [*FIELDS, *ARGUMENTS], PREFIX)}")
    return settings


def _is_for_another_program(key: str, written: str) -> bool:
    if key == "LEASE":  # the command LEASE sets an id; any other value is meant for the setting LEASES
        return all(character in string.hexdigits for character in written)
    return bool(OTHER_VARIABLES.fullmatch(key))


def mistake_in(variable: str, written: str) -> str:
    """Return why a node on another machine would refuse or ignore this variable, or an empty text.

    The variable is checked by itself, and files that it names need not exist here.
    """
    key = variable.upper().removeprefix(PREFIX)
    field = FIELDS.get(key.lower())
    if not variable.startswith(PREFIX):
        return f"{variable} has no effect; write {PREFIX}{key}" if field or key in ARGUMENTS else ""
    if OTHER_VARIABLES.fullmatch(key):
        return f"{variable} is no setting of a node{_suggestion(key, FIELDS, PREFIX) or '; delete it'}"
    is_file_there = field and field.metadata["kind"] == "file"
    try:
        _parse_variables({variable: "" if is_file_there else written})
    except ConfigError as e:
        return str(e)
    return ""


def _read(path: Path) -> dict[str, str]:
    """The keys and values of the file's section [DEFAULT], as text."""
    parser = configparser.ConfigParser(interpolation=None, inline_comment_prefixes=("#", ";"))
    parser.optionxform = str.upper  # type: ignore[assignment, method-assign]
    try:
        lines = list(read_lines(BytesIO(read_limited(path, SMALL_FILE_BYTES))))
        for number, line in enumerate(lines, 1):
            if "\0" in line:
                raise ConfigError(
                    f"line {number} is in UTF-16, unlike the file's beginning, as after PowerShell's >>: delete the "
                    "appended text, and add it in an editor"
                )
            if has_foreign_bytes(re.sub(r"(^|\s)[#;].*", "", line)):  # comments may have any bytes
                raise ConfigError(f"line {number} is not in UTF-8: save the file in that encoding")
        # The added line shifts the line numbers in the parser's errors by one.
        parser.read_string("\n".join(["[DEFAULT]", *map(_prepared, lines)]))
    except OSError as e:
        raise ConfigError(f"cannot be read: {e.strerror}") from None
    except NotText as e:
        raise ConfigError(str(e)) from None
    except configparser.DuplicateOptionError as e:
        raise ConfigError(f"{e.option} is given twice, the second time in line {(e.lineno or 1) - 1}") from None
    except configparser.ParsingError as e:
        raise ConfigError(f"line {e.errors[0][0] - 1} is not of the form KEY = value") from None
    except configparser.Error as e:
        raise ConfigError(" ".join(str(e).split())) from None
    if parser.sections():
        advice = "every key belongs to [DEFAULT]; if this is another program's file, pass the node's file with --config"
        raise ConfigError(f"unknown section [{parser.sections()[0]}]: {advice}")
    return {key: _unquoted(written) for key, written in parser.defaults().items()}


def _prepared(line: str) -> str:
    """Rewrite a line that configparser would misread.

    configparser takes # and ; for the start of a comment even within quotes, so a quoted value is percent-encoded. It
    also accepts [DEFAULT] only in capitals. And it takes an indented line for the rest of the value above, but removing
    the # from a line of the template leaves a space before the key.
    """
    if (start := re.match(r"\s+(\w+)\s*([=:])", line)) and (start[2] == "=" or start[1].lower() in FIELDS):
        line = line.lstrip()
    if quoted := _QUOTED.fullmatch(line):
        return f'{quoted["key"]}"{quote(quoted["value"])}"'
    return re.sub(r"(?i)^\s*\[default\]", "[DEFAULT]", line)


def _unquoted(written: str) -> str:
    return unquote(written[1:-1]) if re.fullmatch(r'"[^"\s]*"', written) else written


def _parse(key: str, written: str) -> Any:
    if key.lower() in FIELDS:
        return fields.parse(key, FIELDS[key.lower()], written)
    raise ConfigError(f"unknown key {key}{_suggestion(key, FIELDS)}")


def _suggestion(key: str, names: Collection[str], prefix: str = "") -> str:
    """The end of a message, with the known key that is most likely meant; empty if there is none like it."""
    near = difflib.get_close_matches(key.upper(), [name.upper() for name in names], n=1, cutoff=0.65)
    return f": do you mean {prefix}{near[0]}?" if near else ""
