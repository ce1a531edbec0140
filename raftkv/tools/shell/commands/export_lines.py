"""The format of EXPORT and IMPORT: one JSON object for each key. `help EXPORT` describes the fields."""

import json
from base64 import b64decode, b64encode
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, BinaryIO, Final, NamedTuple

from raftkv.common.protocol.operations import MAX_TTL_S
from raftkv.common.protocol.queue_keys import FAILED, IN_QUEUES, JOBS, split_key
from raftkv.common.system.text_file import has_foreign_bytes, read_lines
from raftkv.tools.console.words import UsageError, to_bytes

_BASE64: Final = "_base64"
_FIELDS: Final = {"key", "key" + _BASE64, "value", "value" + _BASE64, "ttl", "deadline", "created"}
_SHORT_LINE: Final = 1 << 20
_to_json: Final = json.JSONEncoder(ensure_ascii=False).encode


class ExportedKey(NamedTuple):
    key: bytes
    value: bytes
    created: int = 0
    """The revision at which the key was created, or 0. A line has it only for a job, whose order depends on it."""
    ttl: int | None = None
    """The seconds that the key had left at the export."""
    deadline: float | None = None
    """When the key expires, in seconds since the epoch. It may be up to a second early, since a cluster reports only
    whole seconds."""


def encode_line(exported: ExportedKey) -> bytes:
    """Return the key's line, without a line end. `json.dumps` would take about twice as long."""
    key, value, created, ttl, deadline = exported
    fields = f"{_field('key', key)}, {_field('value', value)}"
    if ttl is not None:
        fields += f', "ttl": {ttl}'
    if deadline is not None:
        time = datetime.fromtimestamp(deadline, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
        fields += f', "deadline": "{time}"'
    if key.find(IN_QUEUES) >= 0 and split_key(key)[1] in (JOBS, FAILED):
        fields += f', "created": {created}'
    return f"{{{fields}}}".encode()


def _field(name: str, data: bytes) -> str:
    """Return a JSON field with the data as text, or in Base64 if it is not UTF-8.

    Unlike `--json`, this avoids lone surrogates: tools such as jq replace them, which would change the data.
    """
    try:
        return f'"{name}": {_to_json(data.decode())}'
    except UnicodeDecodeError:
        return f'"{name}{_BASE64}": "{b64encode(data).decode()}"'


def parse_lines(source: BinaryIO, progress: Callable[[int], None]) -> dict[bytes, ExportedKey]:
    """Parse the lines of an export. If a key occurs twice, the last line wins. Raises UsageError or NotText."""
    keys = {}
    for number, line in enumerate(read_lines(source, lambda text: text.lstrip()[:1] in ("", "{")), 1):
        progress(number)
        if has_foreign_bytes(line):
            if line.lstrip().startswith("{"):
                raise UsageError(f"line {number} is not in UTF-8: save the file in that encoding")
            raise _not_json(number)
        try:
            if len(line) > _SHORT_LINE and not _is_mostly_strings(line):
                raise ValueError("it has too many values for a line of EXPORT")
            if line.strip():
                exported = _key_of(json.loads(line))
                keys[exported.key] = exported
        except json.JSONDecodeError, RecursionError:
            raise _not_json(number) from None
        except ValueError as error:
            raise UsageError(f"line {number}: {error}") from None
    return keys


def _not_json(number: int) -> UsageError:
    advice = ": give the output of EXPORT, and convert a backup with EXPORT --backup" if number == 1 else ""
    return UsageError(f"line {number} is not JSON in UTF-8{advice}")


def _is_mostly_strings(line: str) -> bool:
    """Whether a long line has a few strings, and little else. Other JSON may take 20 times its size once it is parsed.
    Raises JSONDecodeError."""
    decode = json.JSONDecoder().raw_decode
    position = others = 0
    for _ in range(2 * len(_FIELDS) + 1):
        if (start := line.find('"', position)) < 0:
            return others + len(line) - position <= _SHORT_LINE
        others += start - position
        position = decode(line, start)[1]
    return False


def _key_of(fields: Any) -> ExportedKey:
    if not isinstance(fields, dict) or not fields.keys() <= _FIELDS:
        raise ValueError(f"expected an object with no other fields than {', '.join(sorted(_FIELDS))}")
    key = _bytes_in(fields, "key")
    ttl = fields.get("ttl")
    created = fields.get("created", 0)
    if not key:
        raise ValueError("the key is empty")
    if ttl is not None and not (type(ttl) is int and 0 < ttl <= MAX_TTL_S):
        raise ValueError(f"ttl is not a whole number of seconds from 1 to {MAX_TTL_S}")
    if type(created) is not int:
        raise ValueError("created is not a whole number")
    return ExportedKey(key, _bytes_in(fields, "value"), created, ttl, _deadline_in(fields))


def _bytes_in(fields: dict[str, Any], name: str) -> bytes:
    text, encoded = fields.get(name), fields.get(name + _BASE64)
    if encoded is None and isinstance(text, str):
        return to_bytes(text)
    if text is None and isinstance(encoded, str):
        return b64decode(encoded, validate=True)
    raise ValueError(f"expected a string in either {name} or {name}{_BASE64}")


def _deadline_in(fields: dict[str, Any]) -> float | None:
    if (text := fields.get("deadline")) is None:
        return None
    if isinstance(text, str):
        with suppress(ValueError):
            deadline = datetime.fromisoformat(text)
            if deadline.tzinfo is not None:
                return deadline.timestamp()
    raise ValueError("deadline is not a time with its zone, as in 2027-01-31T12:00:00Z")
