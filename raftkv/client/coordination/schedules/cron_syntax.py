"""Translates a cron expression as people write it into the syntax of `cronsim`, and explains why one is not valid.

`cronsim` takes any six words for six fields, the first of them for the second. For a pasted line of a crontab, its own
error would therefore name a field that is correct or absent.
"""

import re
from typing import Final

from raftkv.client.errors import WrongValue

_NICKNAMES: Final = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}
_FIVE_FIELDS: Final = 'expected minute, hour, day of month, month and day of week, as in "0 3 * * *"'
SIX_FIELDS: Final = "with six fields, the first gives the second, and the last the day of week"
_NO_COMMAND: Final = "leave it out, since cron calls the function that you pass"
_USE_EVERY: Final = "use client.every for an interval"
_MAX_QUOTED: Final = 60
_WEEKDAYS: Final = re.compile(r"(?:[0-9*?,/#l-]|(?:sun|mon|tues?|wed(?:nes)?|thu(?:rs?)?|fri|sat(?:ur)?)(?:day)?)+")
"""Matches a word that is meant as the field of weekdays, even if that field is not valid."""
_RANGE_TO_SUNDAY: Final = re.compile(r"\b(mon|tue|wed|thu|fri|sat|0?[1-7])-(?:sun|00?)\b")
_LONG_NAME: Final = re.compile(r"[a-z]{4}")
_RANGE: Final = re.compile(r"\b([0-9]{1,2})-([0-9]{1,2})\b")
_QUOTES: Final = "\"'`\u2018\u201c"


def translate(expression: str) -> str:
    """Return the expression in the syntax of `cronsim`. Raises WrongValue for the mistakes that `cronsim` would accept,
    or would report with a wrong cause."""
    words = expression.split()
    if (cause := _find_mistake(words)) is not None:
        raise WrongValue(f"the cron expression {excerpt(expression)} is not valid: {cause}")
    fields = [word.lower() for word in words]
    if len(fields) == 1 and fields[0] in _NICKNAMES:
        return _NICKNAMES[fields[0]]
    if fields:
        fields[-1] = _RANGE_TO_SUNDAY.sub(r"\1-7", fields[-1])
    return " ".join(fields).replace("?", "*")


def refusal(expression: str, reason: str | None) -> WrongValue:
    """Return the error for an expression that `cronsim` has refused, with its reason if it gave one."""
    detail = f" ({reason.lower()})" if reason else ""
    advice = SIX_FIELDS if len(expression.split()) == 6 else _FIVE_FIELDS
    if (hint := _find_wrong_spelling(expression)) is not None:
        advice = f"{hint}; {advice}"
    return WrongValue(f"the cron expression {excerpt(expression)} is not valid{detail}: {advice}")


def excerpt(text: str) -> str:
    """Quote the beginning of a text for a message."""
    return repr(text) if len(text) <= _MAX_QUOTED else f"{text[:_MAX_QUOTED]!r}..."


def _find_wrong_spelling(expression: str) -> str | None:
    """Explain the refusal of an expression whose fields look right to its author."""
    fields = expression.lower().split()
    if len(fields) < 5:
        return None
    if foreign := [character for field in fields for character in field if not character.isascii()]:
        return f"{foreign[0]!r} is not an ASCII character, so type it again"
    if any(_LONG_NAME.search(field) for field in fields[-2:]):
        return 'the name of a day or a month has three letters, as in "mon"'
    # A range of weekdays may end with Sunday as 0, so look at the translation.
    if any(int(first) > int(last) for first, last in _RANGE.findall(translate(expression))):
        return 'a range must ascend, so split one that wraps around, as in "22-23,0-2"'
    return None


def _find_mistake(words: list[str]) -> str | None:
    if not words:
        return None
    if words[0][0] in _QUOTES:
        return "leave out the quotes around it"
    if words[0].lower().startswith("cron("):
        return "leave out cron( ) and the year, which is the last field in AWS, and write weekdays as names"
    if words[0].lower().startswith("rate("):
        return _USE_EVERY
    if len(words) > 5 and words[5].startswith("#"):
        return "leave out the comment that begins with #"
    variable, equals, zone = words[0].partition("=")
    if equals and variable.upper() in ("CRON_TZ", "TZ"):
        name = zone.strip("\"'") or "Europe/Berlin"
        return f"leave out {variable}=, and pass the zone as timezone={excerpt(name)}"
    if words[0].startswith("@"):
        return _find_mistake_after_at(words)
    has_command = len(words) > 5 and not _WEEKDAYS.fullmatch(words[5].lower())
    fields = words[:5] if has_command else words[:6]
    if any(field.endswith(",") for field in fields[: len(words) - 1]) or any(field[0] == "," for field in fields[1:]):
        return 'a space next to a comma splits a field in two; write a list without spaces, as in "9,17"'
    if has_command:
        return f"{excerpt(words[5])} is not a day of week; if it is the command of a crontab line, {_NO_COMMAND}"
    if len(words) > 6:
        return f"it has {len(words)} words, but must have five or six fields, without a year or a command"
    return _find_mistake_in_fields(fields) if len(fields) >= 5 else None


def _find_mistake_after_at(words: list[str]) -> str | None:
    nickname = words[0].lower()
    if nickname == "@every":
        return _USE_EVERY
    if nickname == "@reboot":
        return "@reboot names no time; call the function when your program starts, or use client.run_once"
    if nickname not in _NICKNAMES:
        return f"expected five fields, or one of {', '.join(_NICKNAMES)}"
    if len(words) > 1:
        return f"nothing may follow {nickname}; if {excerpt(words[1])} is the command of a crontab line, {_NO_COMMAND}"
    return None


def _find_mistake_in_fields(fields: list[str]) -> str | None:
    """Recognize the syntax of other schedulers, whose six fields may end with the second or with the year."""
    has_seconds = len(fields) == 6
    if has_seconds and re.search(r"/0*(?:[89]|[1-9][0-9])", fields[5]):
        return f"the day of week has a step above 7; {SIX_FIELDS}"
    *times, day, month, weekday = fields
    if any("?" in field for field in (*times, month)) or any("?" in field and field != "?" for field in (day, weekday)):
        advice = f"there is no field for the year, and {SIX_FIELDS}" if has_seconds else _FIVE_FIELDS
        return f"? stands only for the whole day of month or day of week; {advice}"
    return None
