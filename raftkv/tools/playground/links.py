"""Encodes a run for a link, as JSON that is compressed with zlib and encoded in URL-safe Base64.

zlib's checksum detects a damaged link. A link is untrusted input, so it may hold only numbers and the actions of
actions.py, within limits of size and time.
"""

import base64
import json
import zlib
from typing import Any, Final, NamedTuple

from raftkv.tools.playground.actions import RECORDED, ActionError, parse_action
from raftkv.tools.playground.cluster import MAX_SIZE
from raftkv.tools.playground.lessons.course import LESSONS
from raftkv.tools.playground.lessons.lesson import SIZE
from raftkv.tools.playground.run import Script
from raftkv.tools.playground.switches import SWITCHES
from raftkv.version import __version__

FORMAT: Final = 1
MAX_LETTERS: Final = 16_000
MAX_SEED: Final = (1 << 32) - 1
_MAX_BYTES: Final = 200_000
_MAX_ACTIONS: Final = 1000
_MAX_MS: Final = 3_600_000
_LIMITS: Final = f"a link holds at most an hour, {_MAX_ACTIONS:,} actions and {MAX_LETTERS:,} characters"
_TOO_LARGE: Final = f"this link is too large: {_LIMITS}"
_DAMAGED: Final = "this link is damaged, perhaps because only a part of it was copied; ask for it again"


class SharedRun(NamedTuple):
    script: Script
    time_ms: int
    """The moment that the link shows."""
    version: str
    """The release that made the link."""


def encode_link(script: Script, time_ms: int) -> str:
    """Encode a run up to `time_ms` for a link. Raises ActionError if the run is too long."""
    content = run_to_json(script, time_ms)
    data = json.dumps(content, separators=(",", ":")).encode()
    text = base64.urlsafe_b64encode(zlib.compress(data, 9)).decode().rstrip("=")
    if _is_too_long(content) or len(data) >= _MAX_BYTES or len(text) > MAX_LETTERS:
        raise ActionError(f"this run is too long to share: {_LIMITS}; go back in time, or begin a new cluster")
    return text


def decode_link(text: str) -> SharedRun:
    """Decode and validate a link's text. Raises ActionError."""
    if len(text) > MAX_LETTERS:
        raise ActionError(_TOO_LARGE)
    if "+" in text or "/" in text:  # not URL-safe Base64; Python 3.15 would warn about these
        raise ActionError(_DAMAGED)
    try:
        stream = zlib.decompressobj()
        data = stream.decompress(base64.urlsafe_b64decode(text + "=="), _MAX_BYTES)
        if not stream.eof:
            raise ActionError(_TOO_LARGE if len(data) == _MAX_BYTES else _DAMAGED)
        content = json.loads(data)
        _check_format(content)
        if _is_too_long(content):
            raise ActionError(_TOO_LARGE)
        return run_from_json(content)
    except ValueError, TypeError, RecursionError, zlib.error:
        raise ActionError(_DAMAGED) from None


def _check_format(content: Any) -> None:
    format, *_ = content
    if type(format) is int and format > FORMAT:
        raise ActionError("a later version of raftkv has made this link; open it with that version")


def _is_too_long(content: Any) -> bool:
    *_, time_ms, actions = content
    return bool(time_ms > _MAX_MS or len(actions) > _MAX_ACTIONS)


def run_to_json(script: Script, time_ms: int) -> list[Any]:
    """Return the JSON value of a run up to `time_ms`, however long the run is."""
    actions = [timed for timed in script.actions if timed[0] <= time_ms]
    return [FORMAT, __version__, script.seed, script.size, script.lesson, sorted(script.off), time_ms, actions]


def run_from_json(content: Any) -> SharedRun:
    """The inverse of `run_to_json`. Raises ActionError, or ValueError or TypeError if the value has another shape."""
    format, version, seed, size, lesson, off, time_ms, actions = content
    times = [0, *(at for at, _ in actions), time_ms]
    if not (
        format == FORMAT
        and all(type(number) is int for number in (seed, size, *times))
        and times == sorted(times)
        and 0 <= seed <= MAX_SEED
        and 1 <= size <= MAX_SIZE
        and (lesson is None or (type(lesson) is int and lesson in LESSONS and size == SIZE))
        and {*off} <= SWITCHES.keys()
    ):
        raise ActionError(_DAMAGED)
    try:
        for _, action in actions:
            parse_action(action, RECORDED)
    except ActionError:
        raise ActionError(_DAMAGED) from None
    script = Script(seed, size, lesson, frozenset(off), tuple((at, action) for at, action in actions))
    return SharedRun(script, time_ms, str(version))
